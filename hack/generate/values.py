"""The values of the Helm chart as a table: every value with its default and the comment above it."""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml
from yaml.nodes import MappingNode, Node

from hack.generate.tables import table

FILE = Path(__file__).parents[2] / "charts/sandberth/values.yaml"
_SHORT = 40  # characters of a default that still reads well in a table


@dataclass(frozen=True)
class Value:
    """One value: its path, its default, and what the comment above it says."""

    path: str
    default: Any
    comment: str


def values() -> str:
    """Return every value of the chart; a default that is too long for a table is left to the file."""
    rows = ((f"`{each.path}`", _short(each.default), each.comment) for each in chart_values(FILE.read_text()))
    return table(("value", "default", "meaning"), rows)


def chart_values(text: str) -> list[Value]:
    """Return the values in file order. Raises ValueError for a value without a comment.

    A mapping with commented entries is a section, not a value.
    """
    return list(_values(yaml.compose(text), yaml.safe_load(text), "", text.splitlines()))


def _values(node: Node | None, data: dict[str, Any], above: str, lines: list[str]) -> Iterator[Value]:
    for key, value in node.value if node else ():
        path = f"{above}.{key.value}".removeprefix(".")
        if isinstance(value, MappingNode) and any(
            _comment_above(each.start_mark.line, lines) for each, _ in value.value if _starts_below(each, key)
        ):
            yield from _values(value, data[key.value], path, lines)
            continue
        comment = _comment_above(key.start_mark.line, lines)
        if not comment:
            raise ValueError(f"{path} has no comment")
        yield Value(path, data[key.value], comment)


def _starts_below(node: Node, other: Node) -> bool:
    return bool(node.start_mark.line > other.start_mark.line)


def _comment_above(line: int, lines: list[str]) -> str:
    words: list[str] = []
    while line > 0 and lines[line - 1].strip().startswith("#"):
        line -= 1
        words.insert(0, lines[line].strip().removeprefix("# "))
    return " ".join(words)


def _short(default: Any) -> str:
    text = json.dumps(default)
    return f"`{text}`" if len(text) <= _SHORT else "see values.yaml"
