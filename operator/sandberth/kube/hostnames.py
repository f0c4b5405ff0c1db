"""Spells host names, and matches them against a Sandbox's `allowedHosts`. The module has no I/O."""

import re
from collections.abc import Collection

# The last label starts with a letter, so no spelling of an IP address is a name.
_NAME = re.compile(r"([a-z0-9_-]{1,63}\.)+[a-z][a-z0-9-]{0,62}")
_MAX_NAME_LENGTH = 253


def host_name(text: str) -> str | None:
    """Return the one spelling that is matched, resolved and logged, or None if the text is no host name."""
    name = text.lower().removesuffix(".")
    return name if text.isascii() and len(name) <= _MAX_NAME_LENGTH and _NAME.fullmatch(name) else None


def is_listed(name: str, hosts: Collection[str]) -> bool:
    """Return whether a list has the name. `*.example.com` covers any depth, but not example.com itself."""
    labels = name.split(".")
    return name in hosts or any(".".join(["*", *labels[start:]]) in hosts for start in range(1, len(labels) + 1))
