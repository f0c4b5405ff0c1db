"""Reads the health check of a Compose file or of an image."""

from collections.abc import Mapping, Sequence
from typing import Any

from sandberth.frameworks.evaluations.plan import HealthCheck
from sandberth.frameworks.evaluations.section import Section

_MAX_PAUSE_SECONDS = 1.0
_DEFAULT_RETRIES = 3
# Docker's defaults, by their keys in a Compose file.
_DEFAULT_SECONDS = {"interval": 30.0, "timeout": 30.0, "start_period": 0.0, "start_interval": 5.0}


def check_of_service(check: Section) -> HealthCheck | None:
    test = check.text_or_list("test")
    is_disabled = check.flag("disable")
    seconds = {key: check.seconds(key, default) for key, default in _DEFAULT_SECONDS.items()}
    retries = check.count("retries", _DEFAULT_RETRIES)
    check.reject_rest()
    words = ["CMD-SHELL", test] if isinstance(test, str) else test or []
    if is_disabled or words[:1] == ["NONE"]:
        return None
    command = _command(words)
    if not command:
        check.reject("test", 'must be a shell command, ["CMD", PROGRAM, ...] or ["CMD-SHELL", COMMAND]')
    return _check(command, seconds, retries)


def check_of_image(config: Mapping[str, Any]) -> HealthCheck | None:
    """Return the check in an image's `Healthcheck`, whose durations are in nanoseconds."""
    command = _command(config.get("Test") or [])
    seconds = {
        key: (config.get(key.title().replace("_", "")) or 0) / 1e9 or default
        for key, default in _DEFAULT_SECONDS.items()
    }
    return _check(command, seconds, config.get("Retries") or _DEFAULT_RETRIES) if command else None


def _command(test: Sequence[str]) -> tuple[str, ...]:
    match test:
        case ["CMD", *command]:
            return tuple(command)
        case ["CMD-SHELL", script]:
            return ("/bin/sh", "-c", script)
        case _:
            return ()


def _check(command: tuple[str, ...], seconds: Mapping[str, float], retries: int) -> HealthCheck:
    timeout = seconds["timeout"]
    # Check more often than Docker does, so that a sample starts sooner, but wait as long in total.
    pause = min(seconds["interval"], seconds["start_interval"], _MAX_PAUSE_SECONDS)
    grace = seconds["start_period"] + timeout if seconds["start_period"] else 0
    return HealthCheck(command, pause, timeout, grace + retries * (seconds["interval"] + timeout))
