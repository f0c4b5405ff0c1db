"""The site: it builds without a warning, the index has every page, and nothing is fetched from elsewhere."""

import os
import re
import subprocess
import sys
from html.parser import HTMLParser
from pathlib import Path

import pytest

from docs.site import reference

ROOT = Path(__file__).parents[2]
FETCHING = {"script": "src", "link": "href", "img": "src", "iframe": "src", "source": "src", "object": "data"}
ELSEWHERE = re.compile(r"(https?:)?//", re.IGNORECASE)


class Fetched(HTMLParser):
    """Collects what a browser fetches for a page."""

    def __init__(self) -> None:
        super().__init__()
        self.addresses: list[str] = []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        attributes = dict(attrs)
        self.addresses.append(attributes.get(FETCHING.get(tag, "")) or "")
        assert "mermaid" not in (attributes.get("class") or ""), "the theme fetches mermaid from elsewhere"


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The site, built strictly: a dead link, an anchor that is not there and a page that the index lacks end it."""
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


def test_no_page_fetches_anything_from_another_host(site: Path) -> None:
    pages = list(site.rglob("*.html"))

    assert len(pages) > len(list((ROOT / "docs").rglob("*.md")))
    for page in pages:
        fetched = Fetched()
        fetched.feed(page.read_text())
        assert [address for address in fetched.addresses if ELSEWHERE.match(address)] == [], page
    for sheet in site.rglob("*.css"):
        assert not re.search(r"(url\(|@import)\s*[\"']?(https?:)?//", sheet.read_text()), sheet


def test_every_list_is_one(site: Path) -> None:
    # Right behind a paragraph the site wants an empty line, which GitHub does not.
    run_in = re.compile(r"<p>(?:(?!</p>).)*?\n(- |\d+\. ).{0,40}", re.DOTALL)

    assert {
        page.name: found[0][-60:] for page in site.rglob("*.html") if (found := run_in.search(page.read_text()))
    } == {}


def test_what_the_index_lists_outside_docs_stands_in_the_site(site: Path) -> None:
    assert "make check" in (site / "repository" / "CONTRIBUTING.html").read_text()
    assert 'href="repository/CHANGELOG.html"' in (site / "index.html").read_text()


def test_every_part_that_is_made_from_the_code_is_up_to_date() -> None:
    stale = [page for page in reference.pages() if page.read_text() != reference.written(page.read_text())]

    assert stale == [], "run `make reference`"


def test_every_part_that_can_be_made_from_the_code_stands_on_a_page() -> None:
    present = {part[2] for page in reference.pages() for part in reference.PART.finditer(page.read_text())}

    assert present == set(reference.PARTS)
