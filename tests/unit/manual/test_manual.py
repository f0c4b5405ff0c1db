"""Tests that referenced manual pages and source files exist."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[3]
MANUAL = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
PAGES = [*MANUAL, ROOT / "CONTRIBUTING.md", ROOT / "CHANGELOG.md", ROOT / "charts/sandberth/README.md"]
PAGE_PATH = re.compile(r"\bdocs/[\w/-]+\.md\b")
CELL_BORDER = re.compile(r"(?<!\\)\|")
SOURCE_PATH = re.compile(r"\b(?!tmp/)(?:[\w-]+/)+\w+\.py\b")  # A file in /tmp is one that an example writes.


def test_every_manual_page_named_in_source_or_manifests_exists() -> None:
    files = [file for folder in ("operator", "manifests", "charts", "crds") for file in (ROOT / folder).rglob("*")]
    named = {
        (str(file.relative_to(ROOT)), page)
        for file in (ROOT / "Makefile", *ROOT.glob("hack/make/*.mk"), *files)
        if file.is_file() and "__pycache__" not in file.parts
        for page in PAGE_PATH.findall(file.read_text(errors="replace"))
    }

    assert named
    assert sorted((file, page) for file, page in named if not (ROOT / page).is_file()) == []


def test_every_source_file_named_in_the_manual_exists() -> None:
    named = {path for page in PAGES for path in SOURCE_PATH.findall(page.read_text())}
    bases = (ROOT, ROOT / "operator/sandberth", ROOT / "docs")

    assert named
    assert sorted(path for path in named if not any((base / path).is_file() for base in bases)) == []


def uneven_rows(text):
    """Return the rows of a page's tables that have another number of cells than their header."""
    prose = re.sub(r"^```.*?^```", "", text, flags=re.MULTILINE | re.DOTALL)
    uneven = []
    for table in re.findall(r"(?:^ *\|.*\n?)+", prose, re.MULTILINE):
        header, *rows = table.splitlines()
        borders = len(CELL_BORDER.findall(header))
        uneven += [row for row in rows if len(CELL_BORDER.findall(row)) != borders]
    return uneven


def test_all_rows_of_a_table_have_the_same_number_of_cells() -> None:
    assert [(page.name, row) for page in PAGES for row in uneven_rows(page.read_text())] == []


def test_check_of_tables_finds_a_pasted_and_a_short_row_but_accepts_an_escaped_bar() -> None:
    table = "| a | b |\n|---|---|\n| a | b | c |\n| a |\n| a \\| b | c |\n"

    assert uneven_rows(table) == ["| a | b | c |", "| a |"]


def test_results_in_the_readme_are_those_of_the_performance_page() -> None:
    def results(page: str, columns: tuple[int, int]) -> set[tuple[str, ...]]:
        rows = [line.strip("|").split("|") for line in (ROOT / page).read_text().splitlines() if line.startswith("|")]
        return {
            tuple(row[each].strip(" *") for each in columns) for row in rows if len(row) >= 3 and "**" in "".join(row)
        }

    scorecard = results("docs/performance.md", (-3, -1))
    throughput = results("docs/performance.md", (-2, -1))

    assert results("README.md", (-2, -1))
    assert results("README.md", (-2, -1)) <= scorecard | throughput
