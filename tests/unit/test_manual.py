"""The manual stays short, and the paths that lead into it and out of it exist."""

import re
from pathlib import Path

import pytest

from docs.site.reference import PART

ROOT = Path(__file__).parents[2]
MANUAL = [ROOT / "README.md", *(page for page in (ROOT / "docs").rglob("*.md") if page.parent.name != "reference")]
PAGES = [*MANUAL, ROOT / "CONTRIBUTING.md", ROOT / "CHANGELOG.md", ROOT / "charts/sandberth/README.md"]
MANUAL_WORD_LIMIT = 21_000
WORD_LIMITS = {
    "README.md": 1000,
    "CONTRIBUTING.md": 450,
    "CHANGELOG.md": 350,
    "charts/sandberth/README.md": 100,
    "docs/README.md": 200,
    "docs/architecture.md": 1200,
    "docs/benchmarks.md": 400,
    "docs/cli.md": 650,
    "docs/comparison.md": 650,
    "docs/conditions.md": 600,
    "docs/configuration.md": 950,
    "docs/dashboard.md": 300,
    "docs/install.md": 850,
    "docs/lifetime.md": 550,
    "docs/metrics.md": 700,
    "docs/operations.md": 800,
    "docs/performance.md": 1300,
    "docs/placement.md": 1200,
    "docs/pools.md": 900,
    "docs/python.md": 900,
    "docs/python-errors.md": 550,
    "docs/reliability.md": 750,
    "docs/reporter.md": 750,
    "docs/runbook.md": 1200,
    "docs/sandboxes.md": 950,
    "docs/scheduler.md": 850,
    "docs/security.md": 900,
    "docs/shell.md": 650,
    "docs/testing.md": 1000,
    "docs/tutorial.md": 1350,
}
PAGE_PATH = re.compile(r"\bdocs/[\w/-]+\.md\b")
SOURCE_PATH = re.compile(r"(?:[\w-]+/)+\w+\.py\b")


def words(page: Path) -> int:
    """Count as `wc -w` does, without the generated parts."""
    return len(PART.sub("", page.read_text()).split())


def test_every_page_has_a_word_limit() -> None:
    assert {str(page.relative_to(ROOT)) for page in PAGES} == set(WORD_LIMITS)


@pytest.mark.parametrize("page", WORD_LIMITS)
def test_a_page_is_within_its_word_limit(page: str) -> None:
    assert words(ROOT / page) <= WORD_LIMITS[page]


def test_the_manual_is_within_its_word_limit() -> None:
    assert sum(words(page) for page in MANUAL) <= MANUAL_WORD_LIMIT


def test_every_page_that_the_product_names_exists() -> None:
    files = [file for folder in ("operator", "manifests", "charts", "crds") for file in (ROOT / folder).rglob("*")]
    named = {
        (str(file.relative_to(ROOT)), page)
        for file in (ROOT / "Makefile", *files)
        if file.is_file() and "__pycache__" not in file.parts
        for page in PAGE_PATH.findall(file.read_text(errors="replace"))
    }

    assert named
    assert sorted((file, page) for file, page in named if not (ROOT / page).is_file()) == []


def test_every_source_file_that_a_page_names_exists() -> None:
    named = {path for page in PAGES for path in SOURCE_PATH.findall(page.read_text())}
    bases = (ROOT, ROOT / "operator/sandberth", ROOT / "docs")

    assert named
    assert sorted(path for path in named if not any((base / path).is_file() for base in bases)) == []
