"""Tests that the docs site builds without warnings, lists every page, and loads nothing from other hosts."""

import os
import re
import subprocess
import sys
from html.parser import HTMLParser
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
FETCHING = {"script": "src", "link": "href", "img": "src", "iframe": "src", "source": "src", "object": "data"}
ELSEWHERE = re.compile(r"(https?:)?//", re.IGNORECASE)

pytestmark = [pytest.mark.slow, pytest.mark.smoke]


class Fetched(HTMLParser):
    def __init__(self) -> None:
        super().__init__()
        self.addresses: list[str] = []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        attributes = dict(attrs)
        self.addresses.append(attributes.get(FETCHING.get(tag, "")) or "")
        assert "mermaid" not in (attributes.get("class") or ""), "the theme fetches mermaid from elsewhere"


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build the site. The build fails on a dead link, a missing anchor or a page that the index lacks."""
    folder = tmp_path_factory.mktemp("site")
    done = subprocess.run(
        [sys.executable, "-m", "mkdocs", "build", "-f", "docs/site/mkdocs.yml", "-d", str(folder)],
        cwd=ROOT,
        env={**os.environ, "NO_MKDOCS_2_WARNING": "1", "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return folder


def test_docs_site_loads_nothing_from_another_host(site: Path) -> None:
    pages = list(site.rglob("*.html"))

    assert len(pages) > len(list((ROOT / "docs").rglob("*.md")))
    for page in pages:
        fetched = Fetched()
        fetched.feed(page.read_text())
        assert [address for address in fetched.addresses if ELSEWHERE.match(address)] == [], page
    for sheet in site.rglob("*.css"):
        assert not re.search(r"(url\(|@import)\s*[\"']?(https?:)?//", sheet.read_text()), sheet


def test_no_markdown_list_is_rendered_as_part_of_a_paragraph(site: Path) -> None:
    # MkDocs needs an empty line between a paragraph and a list, although GitHub does not.
    run_in = re.compile(r"<p>(?:(?!</p>).)*?\n(- |\d+\. ).{0,40}", re.DOTALL)

    assert {
        page.name: found[0][-60:] for page in site.rglob("*.html") if (found := run_in.search(page.read_text()))
    } == {}
