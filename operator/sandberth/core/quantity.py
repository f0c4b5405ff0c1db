"""Converts Kubernetes quantities such as "250m", "1.5Gi" and "12e3" to whole numbers and back.

Grammar and rounding (away from zero) follow Kubernetes. Unlike Kubernetes, this does not cap values at 2**63 - 1.

The reference is k8s.io/apimachinery/pkg/api/resource (ParseQuantity, MilliValue, Value, CanonicalizeBytes).
"""

import re
from functools import lru_cache
from typing import Final

_MAX_LENGTH: Final = 64
_MAX_EXPONENT: Final = 64
_GRAMMAR = re.compile(
    r"(?P<sign>[+-]?)(?P<whole>[0-9]*)(?:\.(?P<fraction>[0-9]*))?(?:[eE](?P<exponent>[+-]?[0-9]+)|(?P<suffix>[A-Za-z]*))"
)
_SIZE = re.compile(r"(?P<number>[0-9.]+)\s*(?P<letter>[kmgt]?)(?P<ending>i?b?)", re.IGNORECASE)
_DECIMAL: Final = {"n": -9, "u": -6, "m": -3, "": 0, "k": 3, "M": 6, "G": 9, "T": 12, "P": 15, "E": 18}
_BINARY: Final = {"Ki": 1, "Mi": 2, "Gi": 3, "Ti": 4, "Pi": 5, "Ei": 6}
_DECIMAL_SUFFIXES: Final = ("", "k", "M", "G", "T", "P", "E")
_BINARY_SUFFIXES: Final = ("", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei")


class QuantityError(ValueError):
    def __init__(self, text: str, message: str) -> None:
        super().__init__(f"{text[:_MAX_LENGTH]!r} {message}")
        self.text = text


def cpu_millicores(value: str | float) -> int:
    """Return thousandths of a core, rounded up. Raises QuantityError."""
    return _scaled(_text(value), 3)


def whole_bytes(value: str | float) -> int:
    """Return bytes, rounded up. Raises QuantityError."""
    return _scaled(_text(value), 0)


def size_quantity(text: str) -> str:
    """Rewrite a size such as "2 GB" or "512m" as a quantity, and return other text unchecked.

    512M is decimal, as in Kubernetes. 512m and 512MB are binary, as in docker.
    """
    size = _SIZE.fullmatch(text.strip())
    if size is None:
        return text.strip()
    number, letter, ending = size.groups()  # For "512MiB", these are "512", "M" and "iB".
    if not letter:
        return number
    is_decimal = letter in {"M", "G", "T"} and not ending
    suffix = letter if is_decimal else f"{letter.upper()}i"
    return number + suffix


def count(value: str | float) -> int:
    """Return a number of things (pods, devices), rounded up. Raises QuantityError."""
    return whole_bytes(value)


def format_cpu(millicores: int) -> str:
    """Return the canonical text for an amount of CPU, such as "250m" for 250 and "2" for 2000."""
    if millicores % 1000:
        return f"{millicores}m"
    return _canonical(millicores // 1000, 1000, _DECIMAL_SUFFIXES)


def format_bytes(amount: int) -> str:
    """Return the canonical text for a number of bytes, such as "1Gi" or "1500". Below 1024, suffixes are decimal."""
    if -1024 < amount < 1024:
        return _canonical(amount, 1000, _DECIMAL_SUFFIXES)
    return _canonical(amount, 1024, _BINARY_SUFFIXES)


def cores_text(millicores: int) -> str:
    """Return an amount of CPU in cores, such as "0.25" or "2", so that a reader can compare it with others."""
    return _decimal(millicores, 3)


def bytes_text(amount: int, *, in_unit_of: int | None = None) -> str:
    """Return bytes for a reader, rounded to two decimals but never to zero, such as "23.54Gi".

    The unit is the largest that fits into the amount. Pass the same `in_unit_of` for amounts that are to be compared.
    """
    reference = amount if in_unit_of is None else in_unit_of
    highest_bit = max(0, reference.bit_length() - 1)
    index = min(highest_bit // 10, len(_BINARY_SUFFIXES) - 1)  # Each suffix stands for ten more bits.
    unit = 1024**index
    hundredths = (amount * 100 + unit // 2) // unit
    if hundredths == 0 and amount > 0:
        hundredths = 1
    return _decimal(hundredths, 2) + _BINARY_SUFFIXES[index]


def _decimal(scaled: int, places: int) -> str:
    """Write `scaled / 10**places` exactly, without trailing zeros."""
    whole, fraction = divmod(abs(scaled), 10**places)
    sign = "-" if scaled < 0 else ""
    return f"{sign}{whole}.{fraction:0{places}}".rstrip("0").rstrip(".")


def _text(value: str | float) -> str:
    if isinstance(value, str):
        return value
    if isinstance(value, bool):
        raise QuantityError(str(value), "is a boolean, not a quantity")
    try:
        return str(value)
    except ValueError as error:  # `str` raises ValueError for an integer with thousands of digits.
        raise QuantityError("an integer", f"of more than {_MAX_LENGTH} digits") from error


@lru_cache(maxsize=8192)
def _scaled(text: str, power: int) -> int:
    """Return the quantity times 10**power, rounded away from zero."""
    if len(text) > _MAX_LENGTH:
        raise QuantityError(text, f"is longer than {_MAX_LENGTH} characters")
    match = _GRAMMAR.fullmatch(text)
    if match is None or not (match["whole"] or match["fraction"]):
        raise QuantityError(text, "is not a quantity such as 2, 500m, 1.5Gi or 12e3")
    fraction = match["fraction"] or ""
    number = int(match["whole"] + fraction)
    suffix = match["suffix"] or ""
    power -= len(fraction)
    if match["exponent"] is not None:
        exponent = int(match["exponent"])
        if abs(exponent) > _MAX_EXPONENT:
            raise QuantityError(text, f"has an exponent beyond {_MAX_EXPONENT}")
        power += exponent
    elif suffix in _BINARY:
        number *= 1024 ** _BINARY[suffix]
    elif suffix in _DECIMAL:
        power += _DECIMAL[suffix]
    else:
        raise QuantityError(text, f"has the unknown suffix {suffix!r}; known are n u m k M G T P E, Ki to Ei")
    factor: int = 10 ** abs(power)
    scaled = number * factor if power >= 0 else _divided_rounding_up(number, factor)
    return -scaled if match["sign"] == "-" else scaled


def _divided_rounding_up(number: int, divisor: int) -> int:
    return (number + divisor - 1) // divisor


def _canonical(amount: int, base: int, suffixes: tuple[str, ...]) -> str:
    """Write the amount with the largest suffix that leaves it a whole number."""
    index = 0
    while amount and amount % base == 0 and index + 1 < len(suffixes):
        amount //= base
        index += 1
    return f"{amount}{suffixes[index]}"
