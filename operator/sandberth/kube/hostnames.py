"""Spells host names, and matches them against a Sandbox's `allowedHosts`. The module has no I/O."""

import ipaddress
import re
from collections.abc import Collection, Iterable

# The last label starts with a letter, so no spelling of an IP address is a name.
_NAME = re.compile(r"([a-z0-9_-]{1,63}\.)+[a-z][a-z0-9-]{0,62}")
_MAX_NAME_LENGTH = 253
# The CRD has the same limit.
MAX_ALLOWED_HOSTS = 500


def host_name(text: str) -> str | None:
    """Return the one spelling that is matched, resolved and logged, or None if the text is no host name."""
    name = text.lower().removesuffix(".")
    return name if text.isascii() and len(name) <= _MAX_NAME_LENGTH and _NAME.fullmatch(name) else None


def is_listed(name: str, hosts: Collection[str]) -> bool:
    """Return whether a list has the name. `*.example.com` covers any depth, but not example.com itself."""
    wildcards = ("*" + name[index:] for index, character in enumerate(name) if character == ".")
    return name in hosts or "*" in hosts or any(each in hosts for each in wildcards)


def allowed_host(text: str) -> str:
    """Return the stored spelling of one entry of `allowedHosts`, or raise a ValueError that says what to write."""
    entry = _stored_spelling(text)
    if entry is None:
        shown = re.sub(r"[^/]+(?=@)|(?<=\?).+", "...", text)  # A pasted URL may hold a password or a key.
        raise ValueError(f"{shown!r} {_objection(text.strip())}")
    return entry


def allowed_hosts_in(texts: Iterable[str]) -> list[str]:
    """Return a whole list as it is stored, without duplicates. Raises ValueError."""
    entries = list(dict.fromkeys(map(allowed_host, texts)))
    if len(entries) > MAX_ALLOWED_HOSTS:
        raise ValueError(f"{len(entries)} names are more than {MAX_ALLOWED_HOSTS}; *.example.com covers all subdomains")
    return entries


def _stored_spelling(text: str) -> str | None:
    typed = text.strip()
    entry = typed.lower().removesuffix(".")
    is_valid = typed == "*" or host_name(typed.removeprefix("*.")) is not None
    return entry if is_valid and len(entry) <= _MAX_NAME_LENGTH else None


def _objection(typed: str) -> str:  # noqa: PLR0911 - one return for each mistake
    """Say why a text is no entry, and what to write instead."""
    if re.search(r"[\s,;]", typed):
        return "is not one name: give each name as an entry of its own"

    location = typed.split("://", 1)[-1]
    authority = re.split(r"[/?#]", location)[0]
    host = re.sub(r":\d*$", "", authority.rpartition("@")[2])
    if _is_address(authority) or _is_address(host.strip("[]")):
        return "is an address or a range, but only names can be allowed: write the host's name, such as pypi.org"

    name = _stored_spelling(host) or "pypi.org"
    if authority != typed or "@" in authority:
        return f"is a URL: write only the host's name, such as {name}"
    if host != typed:
        return (
            f"has a port: write only the host's name, such as {name}. "
            "Ports other than 80 and 443 need an entry in the gateway's endpoints"
        )
    if typed.startswith(".") and (domain := host_name(typed[1:])):
        return f"starts with a dot: write *.{domain} for the subdomains, and {domain} for the domain itself"
    if not typed.isascii():
        return "is not ASCII: write the name in Punycode, such as xn--bcher-kva.example for bücher.example"
    if re.fullmatch(r"(\*\.)?[\w-]+\.?", typed):
        return "has only one label: write a full name, such as pypi.org or *.debian.org"
    return "is not a host name: write a name such as pypi.org, *.debian.org for all subdomains, or * for all names"


def _is_address(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True
