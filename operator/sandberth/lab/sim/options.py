"""Parsers for the options of `sandberth simulate`. Each raises ValueError with the reason for invalid text."""

import re
from enum import StrEnum
from typing import NamedTuple

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.quantity import QuantityError, format_bytes, size_quantity, whole_bytes
from sandberth.lab.sim.distributions import Distribution, parse_times

MAX_RUN_SECONDS = 7 * 86_400


class MemorySize(NamedTuple):
    reserved_bytes: int
    limit_bytes: int

    def __str__(self) -> str:
        return "-".join(map(format_bytes, dict.fromkeys(self)))


class CpuWorkload(StrEnum):
    MIXED = "mixed"
    ONE_NAMESPACE = "one-namespace"
    HIDDEN_LOAD = "hidden-load"
    WAVES = "waves"
    BACKLOG = "backlog"
    LOOK_ALIKE = "look-alike"
    FIRST_BURST = "first-burst"
    SHORT_IDLE = "short-idle"


def times_or_none(text: str) -> Distribution | None:
    return None if text.strip() == "none" else parse_times(text)


def period_or_none(text: str) -> Distribution | None:
    """Parse the interval between node reports. It has a minimum, because 0 would stop virtual time."""
    period = times_or_none(text)
    if period is not None and period.mean < 0.01:
        raise ValueError(f"{text!r} is below 0.01 s")
    return period


def seconds_or_end(text: str) -> float | None:
    return None if text.strip() == "end" else _number(text, 0, MAX_RUN_SECONDS)


def rate(text: str) -> tuple[float, bool]:
    """Parse a rate such as "20" or "2/node". Return the number per second and whether it is per node."""
    number, slash, rest = text.strip().partition("/")
    if slash and rest != "node":
        raise ValueError(f"{text!r} is neither a number nor a number/node")
    return _number(number, 0, 1_000_000), bool(slash)


def sizes(text: str) -> tuple[float, ...]:
    """Parse a comma-separated list of CPU sizes."""
    return tuple(_number(part, 0.001, 100_000) for part in text.split(","))


def factor(text: str) -> float:
    return _number(text, 0.001, 1000)


def memory_bytes(text: str) -> int:
    try:
        amount = whole_bytes(size_quantity(text))
    except QuantityError:
        amount = 0
    if amount < 2**20:
        raise ValueError(f"{text!r} is not a size of at least 1Mi, such as 512Mi or 2Gi")
    return amount


def memory_sizes(text: str) -> tuple[MemorySize, ...]:
    """Parse a list such as "2Gi,512Mi-4Gi", in which an entry is one size, or the reserved memory and the limit."""
    found = []
    for part in text.split(","):
        first, dash, second = part.partition("-")
        reserved = memory_bytes(first)
        limit = memory_bytes(second if dash else first)
        if limit < reserved:
            raise ValueError(f"{part!r} has a limit below its reserved memory; put the smaller size first")
        found.append(MemorySize(reserved, limit))
    return tuple(found)


def sample_size(text: str) -> int | None:
    """Parse the number of nodes to compare for each placement, or return None for the text "all"."""
    if text.strip().lower() == "all":
        return None
    if not re.fullmatch(r"[0-9]{1,7}", text.strip()) or not 1 <= int(text) <= 1_000_000:
        raise ValueError(f"{text!r} is neither a whole number from 1 to 1000000 nor all")
    return int(text)


def modes(text: str) -> tuple[AccountingMode, ...]:
    return _members(text, AccountingMode)


def cpu_workloads(text: str) -> tuple[CpuWorkload, ...]:
    return _members(text, CpuWorkload)


def _members[E: StrEnum](text: str, choices: type[E]) -> tuple[E, ...]:
    """Parse a comma-separated list of names, or "all". Duplicates are dropped."""
    if text.strip() == "all":
        return tuple(choices)
    names = list(dict.fromkeys(part.strip() for part in text.split(",")))
    for name in names:
        if name not in list(choices):
            raise ValueError(f"{name!r} is not one of {', '.join(choices)}, all")
    return tuple(choices(name) for name in names)


def _number(text: str, least: float, most: float) -> float:
    if not re.fullmatch(r"[0-9]*\.?[0-9]+", text.strip()) or not least <= float(text) <= most:
        raise ValueError(f"{text!r} is not a number from {least:g} to {most:g}")
    return float(text)
