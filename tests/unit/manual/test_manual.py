"""Tests that referenced manual pages and source files exist."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[3]
MANUAL = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
PAGES = [*MANUAL, ROOT / "CONTRIBUTING.md", ROOT / "CHANGELOG.md", ROOT / "charts/sandberth/README.md"]
PAGE_PATH = re.compile(r"\bdocs/[\w/-]+\.md\b")
SOURCE_PATH = re.compile(r"(?:[\w-]+/)+\w+\.py\b")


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
