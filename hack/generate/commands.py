"""Generates the command-line reference from the definitions of the commands."""

import inspect
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from enum import Enum, StrEnum
from typing import Any

import typer

from hack.generate.tables import table
from sandberth.cli.commands import build_app

EXAMPLE = re.compile(r"^Example: (.*)$", re.MULTILINE)
HEADER = ("option", "default", "meaning")
MIN_COMMANDS_SHARING = 5
Row = tuple[str, str, str]


def commands() -> str:
    """Return a Markdown section for each command, with each group before its subcommands."""
    everything = list(_all("sandberth", typer.main.get_command(build_app())))
    shared = _shared_rows(command for _, command in everything)
    parts = ["## Shared options", "A command's usage line names those that it takes.", table(HEADER, shared)]
    parts += [part for path, command in everything for part in _section(path, command, shared)]
    return "\n\n".join(parts)


def _shared_rows(everything: Iterable[Any]) -> list[Row]:
    """Return the options that many commands have alike. Of two with the same first name, the commoner is shared."""
    counts = Counter(row for command in everything for row in _rows(command))
    by_name: dict[str, Row] = {}
    for row, count in counts.most_common():
        if count >= MIN_COMMANDS_SHARING and row[0].startswith("`--"):
            by_name.setdefault(_first_name(row), row)
    return sorted(by_name.values())


def _first_name(row: Row) -> str:
    return row[0].split("`")[1]


def _rows(command: Any) -> list[Row]:
    return [_row(each) for each in command.params if not getattr(each, "hidden", False)]


def _all(path: str, command: Any) -> Iterator[tuple[str, Any]]:
    yield path, command
    for name, member in sorted(getattr(command, "commands", {}).items()):
        if not member.hidden:
            yield from _all(f"{path} {name}", member)


def _section(path: str, command: Any, shared: list[Row]) -> Iterator[str]:
    members = sorted(name for name, each in getattr(command, "commands", {}).items() if not each.hidden)
    arguments = [each for each in command.params if each.param_type_name == "argument"]
    yield f"## {path}"
    rows = _rows(command)
    shared_names = [f"[{_first_name(row)}]" for row in shared if row in rows]
    subcommand = ["COMMAND"] if members else []
    operands = [_usage(each) for each in arguments]
    words = [path, *shared_names, "[OPTIONS]", *subcommand, *operands]
    yield f"    {' '.join(words)}"
    help_text = inspect.cleandoc(command.help or "")
    if text := EXAMPLE.sub("", help_text).strip():
        yield re.sub(r"\n{3,}", "\n\n", text).replace("<", "&lt;")
    if examples := EXAMPLE.findall(help_text):
        yield "Example:" if len(examples) == 1 else "Examples:"
        yield "\n".join(f"    {each}" for each in examples)
    if members:
        yield "Commands: " + ", ".join(f"[{each}](#{f'{path} {each}'.replace(' ', '-')})" for each in members) + "."
    if own_rows := [row for row in rows if row not in shared]:
        yield table(HEADER, own_rows)


def _usage(argument: Any) -> str:
    name = (argument.metavar or argument.name).upper().strip("[].")
    word = f"{name}..." if argument.nargs != 1 else name
    return word if argument.required else f"[{word}]"


def _row(parameter: Any) -> Row:
    if parameter.param_type_name == "argument":
        name = f"`{_usage(parameter)}`"
    else:
        name = ", ".join(f"`{each}`" for each in (*parameter.opts, *parameter.secondary_opts))
    return name, _default(parameter), f"{parameter.help or ''}{_facts(parameter)}"


def _default(parameter: Any) -> str:
    shown = getattr(parameter, "show_default", True)
    value = parameter.default
    if isinstance(shown, str):
        return shown
    if parameter.required:
        return "required"
    if not shown or value is None or callable(value) or value in ((), [], ""):
        return ""
    if isinstance(value, bool):
        return ("on" if value else "off") if parameter.param_type_name == "option" else str(value)
    return f"`{value.value if isinstance(value, Enum) else value}`"


def _facts(parameter: Any) -> str:
    """Return the choices, bounds and environment variable, which the help text omits."""
    facts = []
    annotation = parameter.type_descriptor.annotation
    if isinstance(annotation, type) and issubclass(annotation, StrEnum):
        facts.append(", ".join(f"`{each.value}`" for each in annotation))
    low = getattr(parameter, "min", None)
    high = getattr(parameter, "max", None)
    if low is not None or high is not None:
        facts.append(" to ".join(str(each) for each in (low, high) if each is not None) + ("" if high else " or more"))
    if parameter.envvar:
        names = [parameter.envvar] if isinstance(parameter.envvar, str) else parameter.envvar
        facts += [f"`{name}`" for name in names]
    return f" *{'; '.join(facts)}.*" if facts else ""
