"""Parsers for the options of `sandberth simulate`. Each raises ValueError with the reason for invalid text."""

import re

from sandberth.core.modes import AccountingMode
from sandberth.lab.sim.distributions import Distribution, parse_times

LONGEST_RUN_SECONDS = 7 * 86_400


def times_or_none(text: str) -> Distribution | None:
    return None if text.strip() == "none" else parse_times(text)


def period_or_none(text: str) -> Distribution | None:
    """Parse the interval between node reports. It has a minimum, because 0 would stop virtual time."""
    period = times_or_none(text)
    if period is not None and period.mean < 0.01:
        raise ValueError(f"{text!r} is below 0.01 s")
    return period


def seconds_or_end(text: str) -> float | None:
    return None if text.strip() == "end" else _number(text, 0, LONGEST_RUN_SECONDS)


def rate(text: str) -> tuple[float, bool]:
    """Parse a rate such as "20" or "2/node". Return the number per second and whether it is per node."""
    number, slash, rest = text.strip().partition("/")
    if slash and rest != "node":
        raise ValueError(f"{text!r} is neither a number nor a number/node")
    return _number(number, 0, 1_000_000), bool(slash)


def sizes(text: str) -> tuple[float, ...]:
    """Parse a comma-separated list of CPU sizes."""
    return tuple(_number(part, 0.001, 100_000) for part in text.split(","))


def sample_size(text: str) -> int | None:
    """Parse the number of nodes to compare for each placement, or return None for the text "all"."""
    if text.strip().lower() == "all":
        return None
    if not re.fullmatch(r"[0-9]{1,7}", text.strip()) or not 1 <= int(text) <= 1_000_000:
        raise ValueError(f"{text!r} is neither a whole number from 1 to 1000000 nor all")
    return int(text)


def modes(text: str) -> tuple[AccountingMode, ...]:
    """Parse a comma-separated list of accounting modes, or "all". Duplicates are dropped."""
    if text.strip() == "all":
        return tuple(AccountingMode)
    names = list(dict.fromkeys(part.strip() for part in text.split(",")))
    for name in names:
        if name not in list(AccountingMode):
            raise ValueError(f"{name!r} is not one of {', '.join(AccountingMode)}, all")
    return tuple(AccountingMode(name) for name in names)


def _number(text: str, least: float, most: float) -> float:
    if not re.fullmatch(r"[0-9]*\.?[0-9]+", text.strip()) or not least <= float(text) <= most:
        raise ValueError(f"{text!r} is not a number from {least:g} to {most:g}")
    return float(text)
