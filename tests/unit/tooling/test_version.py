"""Tests that the package, the Helm chart and the manual all use the version in `sandberth.__version__`."""

import re
from pathlib import Path

import yaml

from sandberth import __version__

ROOT = Path(__file__).parents[3]
# NAMED_VERSION matches Sandberth's version in image tags (Docker, Helm, kustomize) and in release file names.
NAMED_VERSION = re.compile(r"(?:sandberth[:-]|image\.tag=|name: sandberth\b.*newTag: )v?(\d+\.\d+\.\d+)")


def test_chart_has_the_package_version_and_an_empty_default_image_tag():
    chart = yaml.safe_load((ROOT / "charts/sandberth/Chart.yaml").read_text())
    values = yaml.safe_load((ROOT / "charts/sandberth/values.yaml").read_text())

    assert (chart["version"], chart["appVersion"]) == (__version__, __version__), "update charts/sandberth/Chart.yaml"
    assert values["image"]["tag"] == "", "an empty tag stands for appVersion"


def test_image_tags_and_file_names_in_the_manual_use_the_current_version():
    pages = [ROOT / "README.md", ROOT / "charts/sandberth/README.md", *(ROOT / "docs").rglob("*.md")]
    named = {(str(page.relative_to(ROOT)), each) for page in pages for each in NAMED_VERSION.findall(page.read_text())}

    assert sorted((page, version) for page, version in named if version != __version__) == []
    assert {"README.md", "docs/install.md"} <= {page for page, _ in named}


def test_only_the_pages_on_installing_and_upgrading_name_a_version():
    released = re.findall(r"^## (\d\S*)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
    # A "v" marks another project's version, as in the comparison.
    version = re.compile(rf"(?<![\w.])(?:{'|'.join(map(re.escape, released))})\b")

    naming = {page.name for page in (ROOT / "docs").rglob("*.md") if version.search(page.read_text())}

    assert naming == {"install.md", "upgrade.md"}


def test_newest_changelog_entry_has_the_package_version():
    newest, *_ = re.findall(r"^## (\d\S*)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)

    assert newest == __version__, "add a section to CHANGELOG.md"
