"""Lays out the help pages as kubectl does, with each option's description below it and as wide as the page."""

import inspect
import textwrap
from collections import defaultdict
from typing import Any

import typer
from typer.core import TyperCommand, TyperGroup

_EXAMPLE = "Example: "


class Command(TyperCommand):
    def format_help(self, ctx: Any, formatter: Any) -> None:
        _write_introduction(self, ctx, formatter)
        _write_parameters(self, ctx, formatter)


class Group(TyperGroup):
    def format_help(self, ctx: Any, formatter: Any) -> None:
        _write_introduction(self, ctx, formatter)
        sections = defaultdict(list)
        for name, command in self.commands.items():
            if not command.hidden:
                sections[_section_of(command, "Commands")].append((name, command.get_short_help_str(formatter.width)))
        for title, rows in sections.items():
            with formatter.section(title):
                formatter.write_dl(rows)
        _write_parameters(self, ctx, formatter)

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Print the help if a command is missing. Typer would make it an error message, which we put on one line."""
        if not args and self.no_args_is_help and not ctx.resilient_parsing:
            typer.echo(ctx.get_help())
            raise typer.Exit(2)
        return super().parse_args(ctx, args)


def _write_introduction(command: Command | Group, context: Any, formatter: Any) -> None:
    command.format_usage(context, formatter)
    examples = []
    for paragraph in inspect.cleandoc(command.help or "").split("\n\n"):
        if paragraph.startswith(_EXAMPLE):
            examples.append(paragraph.removeprefix(_EXAMPLE))
        else:
            formatter.write_paragraph()
            _write_wrapped(formatter, paragraph, indent=0)
    if examples:
        with formatter.section("Examples"):
            for example in examples:
                formatter.write(f"  {example}\n")  # Not wrapped, so that it can be copied.


def _write_parameters(command: Command | Group, context: Any, formatter: Any) -> None:
    sections: dict[str, list[tuple[str, str]]] = defaultdict(list, Arguments=[], Options=[])
    for parameter in command.get_params(context):
        if record := parameter.get_help_record(context):
            usual_section = "Arguments" if parameter.param_type_name == "argument" else "Options"
            sections[_section_of(parameter, usual_section)].append(record)
    for title, records in sections.items():
        if not records:
            continue
        with formatter.section(title):
            for name, description in records:
                _write_wrapped(formatter, name, indent=2)
                _write_wrapped(formatter, description, indent=6)


def _write_wrapped(formatter: Any, text: str, indent: int) -> None:
    """Unlike the formatter's own method, this does not split the name of an option at a hyphen."""
    words = " ".join(text.split())
    for line in textwrap.wrap(words, formatter.width - indent, break_on_hyphens=False, break_long_words=False):
        formatter.write(f"{' ' * indent}{line}\n")


def _section_of(item: object, default: str) -> str:
    title = getattr(item, "rich_help_panel", None)
    return title if isinstance(title, str) else default
