"""Prints results as a table, or as JSON, YAML or names in kubectl's formats.

Colour is used only on terminals without NO_COLOR. Text from the cluster is never parsed as markup. Control characters
are escaped, because they could write anywhere on a terminal.
"""

import json
import sys
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from functools import lru_cache
from typing import Annotated, Any, NamedTuple

import typer
lazy import yaml
lazy from rich.cells import cell_len
lazy from rich.console import Console
lazy from rich.table import Table
lazy from rich.text import Text

from sandberth.core.wording import printable

_GAP = 2  # The number of spaces between two columns.
_FOLDED_WIDTH = 20  # A column whose text wraps is at least this many characters wide.


class Output(StrEnum):
    TABLE = "table"
    WIDE = "wide"
    NAME = "name"
    JSON = "json"
    YAML = "yaml"


class TableOrJson(StrEnum):
    TABLE = "table"
    JSON = "json"


OutputOption = Annotated[
    Output,
    typer.Option("--output", "-o", help="table; wide: more columns; name: names only; json or yaml: all fields."),
]


@dataclass(frozen=True, slots=True)
class Column:
    """A table column. If `folds` is true, its text wraps on a narrow terminal; other columns never wrap."""

    heading: str
    folds: bool = False
    is_number: bool = False
    is_wide: bool = False  # A wide column is shown only with --output wide.


class Styled(NamedTuple):
    """A text with one of rich's styles, such as `red`."""

    text: str
    style: str


Cell = str | Styled | None
"""A table cell. None means that the value is unknown, and is shown as a dash."""


def console() -> Console:
    """Return rich's console on stdout. Without a terminal it has no colour and no width limit."""
    return Console(highlight=False, markup=False, emoji=False, width=None if sys.stdout.isatty() else 10_000)


def print_table(columns: Sequence[Column], rows: Iterable[Sequence[Cell]], *, wide: bool = False) -> None:
    """Print a table. Each row needs a cell for every column, including the columns that only `wide` shows."""
    typer.echo("\n".join(table_lines(columns, rows, wide=wide)))


def table_lines(columns: Sequence[Column], rows: Iterable[Sequence[Cell]], *, wide: bool = False) -> list[str]:
    """Return the lines of a table, starting with the headings. They are coloured if stdout is a terminal."""
    shown = [number for number, column in enumerate(columns) if wide or not column.is_wide]
    chosen = [columns[number] for number in shown]
    cells = [[_styled(row[number]) for number in shown] for row in rows]
    widths = [
        max([len(column.heading), *(_width(row[place].text) for row in cells)]) for place, column in enumerate(chosen)
    ]
    out = console()
    if sum(widths) + _GAP * len(widths) > out.width and any(column.folds for column in chosen):
        return _folded_lines(out, chosen, cells, widths)
    headings = [Styled(column.heading, "bold") for column in chosen]
    return [_line(out, chosen, row, widths) for row in (headings, *cells)]


@lru_cache(maxsize=32)
def _escape_codes(out: Console, style: str) -> tuple[str, str]:
    """Return the escape codes before and after text in a style. Both are empty if stdout is not a terminal."""
    with out.capture() as capture:
        out.print(Text("|", style=style), end="")
    before, _, after = capture.get().partition("|")
    return before, after


def _line(out: Console, columns: Sequence[Column], row: Sequence[Styled], widths: Sequence[int]) -> str:
    # The `rich` library takes half a second for a table of 1,000 rows, so it is used only when cells must wrap.
    parts = []
    for column, cell, width in zip(columns, row, widths, strict=True):
        blank = " " * (width - _width(cell.text))
        before, after = _escape_codes(out, cell.style)
        text = cell.text and f"{before}{cell.text}{after}"
        parts.append(blank + text if column.is_number else text + blank)
    return (" " * _GAP).join(parts).rstrip()


def _folded_lines(
    out: Console, columns: Sequence[Column], cells: Sequence[Sequence[Styled]], widths: Sequence[int]
) -> list[str]:
    table = Table(box=None, pad_edge=False, padding=(0, _GAP, 0, 0), header_style="bold")
    needed = 0
    for column, widest in zip(columns, widths, strict=True):
        least = min(widest, _FOLDED_WIDTH) if column.folds else widest
        needed += least + _GAP
        table.add_column(
            column.heading,
            justify="right" if column.is_number else "left",
            no_wrap=not column.folds,
            overflow="fold",
            min_width=least,
        )
    for row in cells:
        table.add_row(*(Text(cell.text, style=cell.style) for cell in row))
    # Widen the console to fit the table, so that rich cuts off no text. A narrower terminal wraps the lines itself.
    out.width = max(out.width, needed)
    with out.capture() as capture:
        out.print(table)
    return [line.rstrip() for line in capture.get().splitlines()]


def print_document(document: Any, output: Output) -> None:
    if output is Output.YAML:
        dumper = getattr(yaml, "CSafeDumper", yaml.SafeDumper)
        document = json.loads(json.dumps(document))  # Converting through JSON removes enums, which PyYAML cannot dump.
        text: str = yaml.dump(document, Dumper=dumper, sort_keys=False, allow_unicode=True, width=120)
        typer.echo(text.rstrip("\n"))
        return
    typer.echo(json.dumps(document, indent=2))


def print_answer(
    output: Output, columns: Sequence[Column], rows: Sequence[Sequence[Cell]], document: Any, names: Iterable[str]
) -> None:
    """Print a result in the requested format; `names` are lines such as `sandbox.sandberth.dev/box`."""
    if output is Output.NAME:
        for name in names:
            typer.echo(printable(name))
    elif output in {Output.JSON, Output.YAML}:
        print_document(document, output)
    else:
        print_table(columns, rows, wide=output is Output.WIDE)


def _styled(cell: Cell) -> Styled:
    if cell is None:
        return Styled("-", "dim")
    return Styled(printable(cell.text), cell.style) if isinstance(cell, Styled) else Styled(printable(cell), "")


def _width(text: str) -> int:
    if text.isascii():
        return len(text)
    return cell_len(text)
