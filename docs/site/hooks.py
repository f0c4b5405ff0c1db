"""MkDocs hooks: docs/README.md defines the navigation, and pages can link to files outside docs/."""

import os
import re
from pathlib import Path, PurePosixPath

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

DOCS = Path(__file__).parents[1]
REPOSITORY = DOCS.parent
COPIES = PurePosixPath("repository")  # The website's folder for copies of repository files that lie outside docs/.
SECTION_FOR_CONTRIBUTORS = "Contributing"  # Its pages are built, but stay out of the navigation.
# Matches the target of a relative Markdown link, without its anchor.
LINK = re.compile(r"(?<=\]\()([^)#\s:]+)(?=[)#])")


def navigation(index: str) -> list[dict[str, list[str]]]:
    """Return the index page's sections for users, each with the pages it links to."""
    sections = []
    for section in index.split("\n## ")[1:]:
        heading, _, body = section.partition("\n")
        if heading.strip() == SECTION_FOR_CONTRIBUTORS:
            continue
        pages = [_in_site(PurePosixPath("README.md"), link) for link in LINK.findall(body)]
        sections.append({heading.strip(): pages})
    return sections


def _in_site(page: PurePosixPath, link: str) -> str:
    """Return a link's target in the site. Links that leave docs/ point to a copy of the file."""
    origin = page.relative_to(COPIES) if page.is_relative_to(COPIES) else "docs" / page
    target = PurePosixPath(os.path.normpath(origin.parent / link))
    if target.is_relative_to("docs"):
        return str(target.relative_to("docs"))
    return str(COPIES / target) if (REPOSITORY / target).is_file() else link


def on_config(config: MkDocsConfig) -> MkDocsConfig:
    """Take the navigation from the index page."""
    config.nav = ["README.md", *navigation((DOCS / "README.md").read_text())]
    return config


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add the files outside docs/ that pages link to."""
    pages = list(files.documentation_pages())
    while pages:
        page = pages.pop()
        for link in LINK.findall(page.content_string):
            found = PurePosixPath(_in_site(PurePosixPath(page.src_uri), link))
            if found.is_relative_to(COPIES) and files.get_file_from_path(str(found)) is None:
                content = (REPOSITORY / found.relative_to(COPIES)).read_text()
                copy = File.generated(config, str(found), content=content)
                files.append(copy)
                if copy.is_documentation_page():
                    pages.append(copy)
    return files


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Turn links to files outside docs/ to their copies."""
    here = PurePosixPath(page.file.src_uri)
    return LINK.sub(lambda link: os.path.relpath(_in_site(here, link[0]), here.parent), markdown)
