"""Generates the table of Helm chart values from the defaults and comments in values.yaml."""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml
from yaml.nodes import MappingNode, Node

from hack.generate.tables import table

FILE = Path(__file__).parents[2] / "charts/sandberth/values.yaml"
_SHORT = 40  # The table of Helm values does not show a default that has more characters than this.


@dataclass(frozen=True)
class Value:
    path: str
    default: Any
    comment: str


def values() -> str:
    """Return a Markdown table of the chart's values. For a long default, the table refers to values.yaml."""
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
