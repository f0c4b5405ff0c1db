"""Parses sizes, variables, ports and copy arguments as docker and kubectl do. Invalid input raises BadParameter."""

import re
from collections.abc import Iterable, Mapping
from typing import NamedTuple

import typer

from sandberth.cli.common.question import namespace_name
from sandberth.cli.sandboxes.listing import name_of
from sandberth.client.private import Private
from sandberth.core.quantity import QuantityError, cpu_millicores, format_bytes, format_cpu, size_quantity, whole_bytes

_MIN_MEMORY = "6Mi"  # Like docker, require 6Mi, because a container cannot start with less memory.
# Matches a path that starts with a Windows drive. It does not match c:/tmp, which means /tmp in the Sandbox named "c".
_DRIVE = re.compile(r"[A-Za-z]:\\|[A-Z]:/")
_PORTS = re.compile(r"(?:([0-9]{0,5}):)?([0-9]{1,5})")


def cpu_of(text: str) -> str:
    """Convert a CPU argument such as 2, 0.5 or 500m to a Kubernetes quantity."""
    try:
        millicores = cpu_millicores(text.strip()) if text.strip()[-1:] in "m0123456789" else 0
    except QuantityError:
        millicores = 0
    if millicores <= 0:
        raise typer.BadParameter(f"{text!r} is not a positive number of CPUs, such as 2, 0.5 or 500m")
    return format_cpu(millicores)


def memory_of(text: str) -> str:
    """Convert a memory size to a Kubernetes quantity."""
    quantity = size_quantity(text)
    try:
        amount = whole_bytes(quantity)
    except QuantityError as error:
        raise typer.BadParameter(f"{text!r} is not a size such as 512Mi, 1.5Gi or 2g") from error
    if amount < whole_bytes(_MIN_MEMORY):
        raise typer.BadParameter(f"{text!r} is {amount} bytes; give at least {_MIN_MEMORY}, with its unit")
    return min(quantity, format_bytes(amount), key=len)


def variables_of(words: Iterable[str], environment: Mapping[str, str]) -> dict[str, str]:
    """Parse --env arguments. NAME alone takes a private value from `environment`, or is skipped if unset there."""
    variables = {}
    for word in words:
        name, equals, value = word.partition("=")
        if not re.fullmatch(r"[!-~]+", name):
            raise typer.BadParameter(
                f"{name!r} is not a name: use NAME=VALUE, in ASCII without spaces", param_hint="--env"
            )
        if equals:
            variables[name] = value
        elif name in environment:
            variables[name] = Private(environment[name])
    return variables


def ports_of(text: str) -> tuple[int, int]:
    """Return the local and the remote port of REMOTE, LOCAL:REMOTE or :REMOTE. Local port 0 means any."""
    if found := _PORTS.fullmatch(text.strip()):
        local = int(found[2] if found[1] is None else found[1] or 0)
        remote = int(found[2])
        if remote and max(local, remote) <= 65_535:
            return local, remote
    raise typer.BadParameter(f"{text!r} is not PORT, LOCAL:PORT or :PORT, with numbers from 1 to 65535")


def copy_of(text: str) -> tuple[str, str]:
    """Return the two paths of LOCAL[:REMOTE]. The last colon separates them, unless it follows a drive letter."""
    found = re.fullmatch(
        r"(.+?)(?<!^[A-Za-z](?=:\\))(?<!^[A-Z](?=:/)):((?:[A-Za-z]:\\|[A-Z]:/)?[^:]*)", text, re.DOTALL
    )
    return (found[1], found[2] or ".") if found else (text, ".")


class Remote(NamedTuple):
    namespace: str | None
    name: str
    path: str


def remote_of(text: str) -> Remote | None:
    """Return the parts of NAME:PATH, sandbox/NAME:PATH or NAMESPACE/NAME:PATH, or None for a local path."""
    target, colon, path = text.partition(":")
    if not colon or text.startswith(("/", ".", "~")) or _DRIVE.match(text) or target.count("/") > 1:
        return None
    try:
        return Remote(None, name_of([target]), path or ".")
    except typer.BadParameter:
        namespace, _, name = target.rpartition("/")
        name = name_of([name])
        return Remote(namespace_name(namespace), name, path or ".")
