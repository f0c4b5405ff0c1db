"""Generates the command-line reference from the definitions of the commands."""

import inspect
import re
from collections.abc import Iterator
from enum import Enum, StrEnum
from typing import Any

import typer

from hack.generate.tables import table
from sandberth.cli.root import app

EXAMPLE = re.compile(r"^Example: (.*)$", re.MULTILINE)


def commands() -> str:
    """Return a Markdown section for each command, with each group before its subcommands."""
    everything = _all("sandberth", typer.main.get_command(app))
    return "\n\n".join(part for path, command in everything for part in _section(path, command))


def _all(path: str, command: Any) -> Iterator[tuple[str, Any]]:
    yield path, command
    for name, member in sorted(getattr(command, "commands", {}).items()):
        if not member.hidden:
            yield from _all(f"{path} {name}", member)


def _section(path: str, command: Any) -> Iterator[str]:
    members = sorted(name for name, each in getattr(command, "commands", {}).items() if not each.hidden)
    arguments = [each for each in command.params if each.param_type_name == "argument"]
    yield f"## {path}"
    words = [path, "[OPTIONS]", *(["COMMAND"] if members else []), *(_usage(each) for each in arguments)]
    yield f"    {' '.join(words)}"
    help_text = inspect.cleandoc(command.help or "")
    if text := EXAMPLE.sub("", help_text).strip():
        yield re.sub(r"\n{3,}", "\n\n", text).replace("<", "&lt;")
    if examples := EXAMPLE.findall(help_text):
        yield "Example:" if len(examples) == 1 else "Examples:"
        yield "\n".join(f"    {each}" for each in examples)
    if members:
        yield "Commands: " + ", ".join(f"[{each}](#{f'{path} {each}'.replace(' ', '-')})" for each in members) + "."
    if rows := [_row(each) for each in command.params if not getattr(each, "hidden", False)]:
        yield table(("option", "default", "meaning"), rows)


def _usage(argument: Any) -> str:
    name = (argument.metavar or argument.name).upper().strip("[].")
    word = f"{name}..." if argument.nargs != 1 else name
    return word if argument.required else f"[{word}]"


def _row(parameter: Any) -> tuple[str, str, str]:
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
