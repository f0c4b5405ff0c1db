"""Extracts the examples of a manual page, and compares the output of its shell blocks with the documented output.

A block is fenced and marked sh. A block marked text right after it is its output: numbers and the lengths of bars may
differ, and a line of three dots stands for any lines. `<!-- not run: why -->` above a block keeps it from being run.
Where the text explains the numbers, `explained_numbers` picks those that must not differ.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import dropwhile, pairwise, takewhile
from pathlib import Path
from typing import Any

import yaml

FENCE = re.compile(
    r"^(?:<!-- not run: (?P<why>[^\n]+?) -->\n)?```(?P<language>\w*)\n(?P<text>.*?)^```$", re.MULTILINE | re.DOTALL
)
NUMBER = re.compile(r"(?:\d+(?:\.\d+)?(?:e[-+]\d+)?(?:[KMGT]i|ms|[dhms%](?![a-z]))?)+")
BAR = re.compile("#{2,}")  # BAR matches one bar of a text histogram.
ANY_LINES = "..."
SCORE_OR_CV = re.compile(r"\b(score|CV) (\d+\.\d+)")
# These columns of a table with scores depend neither on the time nor on how a tie was broken.
EXPLAINED_COLUMNS = ("SCORE", "SANDBOXES", "ACCOUNTED", "REPORTED", "UNCONFIRMED")
# These start their own clusters. The README's part on kind is left to test_first_sandbox.py.
PAGES_FROM_A_CHECKOUT = ("README.md", "docs/tutorial.md")
PAGES_ON_A_CLUSTER = ("docs/configuration.md", "docs/pools.md", "docs/troubleshooting.md")
# It taints nodes, so test_teams.py runs it on a cluster of its own.
TEAMS_PAGE = "docs/teams.md"
# Its programs need real nodes, so test_first_sandbox.py runs it on kind.
KIND_PAGE = "docs/first-sandbox.md"


@dataclass(frozen=True, slots=True)
class Block:
    """One sh block: its text, the output that the page shows (if any), and the reason to skip it (if any)."""

    line: int
    text: str
    output: str | None = None
    not_run: str | None = None


def blocks(page: Path) -> list[Block]:
    text = page.read_text()
    found = list(FENCE.finditer(text))
    outputs = {
        block.start(): after["text"]
        for block, after in pairwise(found)
        if after["language"] == "text" and not text[block.end() : after.start()].strip()
    }
    return [
        Block(text.count("\n", 0, block.start("text")), block["text"], outputs.get(block.start()), block["why"])
        for block in found
        if block["language"] == "sh"
    ]


def blocks_without_kind(page: Path) -> list[Block]:
    """Return the blocks to run that come before `make kind`, or all of them if the page does not call it."""
    return [block for block in takewhile(_lacks_make_kind, blocks(page)) if block.not_run is None]


def blocks_on_kind(page: Path) -> list[Block]:
    """Return the blocks to run that come after `make kind`."""
    return [block for block in dropwhile(_lacks_make_kind, blocks(page)) if block.not_run is None]


def _lacks_make_kind(block: Block) -> bool:
    return "make kind" not in block.text.splitlines()


def objects(page: Path) -> list[dict[str, Any]]:
    """Return the Kubernetes objects in a page's yaml blocks, without the fragments that lack a kind."""
    texts = [block["text"] for block in FENCE.finditer(page.read_text()) if block["language"] == "yaml"]
    return [each for text in texts for each in yaml.safe_load_all(text) if "kind" in each]


def commands(page: Path, heading: str, programs: str = "helm|kubectl|make") -> list[str]:
    """Return the indented commands under a heading that run one of these programs."""
    _, _, rest = page.read_text().partition(f"\n## {heading}\n")
    section = rest.partition("\n## ")[0].replace("\\\n", "")
    return re.findall(rf"^    ((?:{programs}) .*)$", section, re.MULTILINE)


def table(page: Path, first_column: str) -> list[list[str]]:
    """Return the rows of the table whose first column has this title, without backticks."""
    _, rest = page.read_text().split(f"\n| {first_column} |")
    rows = rest.partition("\n\n")[0].splitlines()[2:]
    return [[cell.strip(" `") for cell in row.strip("|").split("|")] for row in rows]


def difference(shown: str, printed: str) -> str | None:
    """Return how an output differs from the page, ignoring numbers and white space, or None if it matches."""
    wanted = _lines(shown)
    present = _lines(printed)
    return None if _match(wanted, present) else f"the page shows:\n{shown}\nand this was printed:\n{printed}"


def explained_numbers(output: str) -> list[tuple[str, str]]:
    """Return the scores and CVs in an output's sentences, and the counts in its first table with scores, by name."""
    in_table = [(name, row[name]) for row in _table_with_scores(output) for name in EXPLAINED_COLUMNS if name in row]
    return SCORE_OR_CV.findall(output) + in_table


def _table_with_scores(output: str) -> list[dict[str, str]]:
    lines = [re.split(r" {2,}", line.strip()) for line in output.splitlines()]
    for number, header in enumerate(lines):
        if "SCORE" in header:
            rows = takewhile(lambda cells: len(cells) > 1, lines[number + 1 :])
            return [dict(zip(header, cells, strict=False)) for cells in rows]  # An empty bar leaves no last cell.
    return []


def _lines(text: str) -> list[str]:
    return [line for each in text.splitlines() if (line := " ".join(NUMBER.sub("N", BAR.sub("", each)).split()))]


def _match(wanted: Sequence[str], present: Sequence[str]) -> bool:
    if not wanted:
        return not present
    if wanted[0] == ANY_LINES:
        return any(_match(wanted[1:], present[skipped:]) for skipped in range(len(present) + 1))
    return bool(present) and wanted[0] == present[0] and _match(wanted[1:], present[1:])
