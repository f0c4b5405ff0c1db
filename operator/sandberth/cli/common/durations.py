"""Parses durations in kubectl's format, such as 20s. Invalid input raises BadParameter."""

import re

import typer

_UNITS = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0, "": 1.0}
_NUMBER = r"[0-9]+(?:\.[0-9]+)?"
_DURATION = re.compile(rf"{_NUMBER}|(?:{_NUMBER}(?:ms|s|m|h))+")
_PART = re.compile(rf"({_NUMBER})([a-z]*)")


def duration_seconds(text: str, *, most_hours: int = 24) -> float:
    """Return the seconds of 500ms, 20s, 1h30m or a plain number. The shortest duration is 100 ms."""
    if not _DURATION.fullmatch(text.strip()):
        raise typer.BadParameter(f"{text!r} is not a duration such as 20s, 500ms or 1h30m")
    seconds = sum(float(number) * _UNITS[unit] for number, unit in _PART.findall(text))
    if not 0.1 <= seconds <= most_hours * _UNITS["h"]:
        raise typer.BadParameter(f"{text} is not between 100ms and {most_hours}h")
    return seconds
