"""Tests that docs/reference/conditions.md lists exactly the phases and reasons that the code defines."""

import re
from collections.abc import Iterable
from enum import StrEnum
from pathlib import Path

import pytest

from sandberth.core.nodes.report import Freshness
from sandberth.kube.names import FinishedReason, FreshReason, Phase, PlacedReason, ReadyReason, SchedulableReason

PAGE = (Path(__file__).parents[3] / "docs/reference/conditions.md").read_text()


def section(start: str, end: str) -> str:
    _, _, rest = PAGE.partition(start)
    return rest.partition(end)[0]


def camel_case(text: str) -> set[str]:
    """Return the words that look like condition reasons, with at least two capital letters and no spaces."""
    return set(re.findall(r"\b[A-Z][a-z]+(?:[A-Z][a-z]+)+\b", text))


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (section("| phase |", "### Placed"), Phase),
        (section("### Placed", "### Ready"), PlacedReason),
        (section("### Ready", "### Finished"), ReadyReason),
        (section("### Finished", "## SandboxPool"), FinishedReason),
        (section("| Fresh |", "\n"), FreshReason),
        (section("| Schedulable |", "\n"), SchedulableReason),
    ],
)
def test_conditions_page_lists_every_phase_and_reason(text: str, words: Iterable[StrEnum]) -> None:
    for word in words:
        assert re.search(rf"\b{word}\b", text), word


def test_every_reason_on_the_conditions_page_exists_in_the_code() -> None:
    known = {*PlacedReason, *ReadyReason, *FinishedReason, *FreshReason, *SchedulableReason}
    rows = re.findall(r"^\| (?:True|False) (\w+)", PAGE, re.MULTILINE)

    assert set(rows) <= known
    assert camel_case(section("| condition |", "### Why")) <= known | {"NodeCapacity", "CpuSaturated", *Freshness}
