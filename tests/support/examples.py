"""Finds the example objects in the manual's pages and in the example files."""

import re
from pathlib import Path

import yaml

from tests.support import documents

ROOT = Path(__file__).parents[2]
PAGES = [ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md"))]
FILES = sorted([*ROOT.glob("manifests/examples/**/*.yaml"), *ROOT.glob("docs/examples/**/*.yaml")])
HERE_DOCUMENT = re.compile(r"<<'?(?P<end>\w+)'?\n(?P<text>apiVersion.*?)^(?P=end)$", re.MULTILINE | re.DOTALL)


def name_of(example):
    return example["metadata"].get("name") or example["metadata"]["generateName"]


def objects_in(path):
    if path.suffix == ".yaml":
        return [item for each in yaml.safe_load_all(path.read_text()) for item in each.get("items", [each])]
    found = documents.objects(path)
    for match in HERE_DOCUMENT.finditer(path.read_text()):
        found += yaml.safe_load_all(match["text"])
    return found
