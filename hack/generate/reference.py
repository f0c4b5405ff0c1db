"""Generates the blocking client, the lists of flags and parts of the docs: `make reference`.

A generated part lies between `<!-- generated: NAME -->` and `<!-- end of generated -->`. Tests check that all output is
up to date.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

from hack.generate.blocking import TARGET, blocking_client
from hack.generate.commands import commands
from hack.generate.conditions import reasons
from hack.generate.flags import flag_files, flags
from hack.generate.poolschema import POOL_CRD, pool_crd
from hack.generate.resources import resource
from hack.generate.values import values

ROOT = Path(__file__).parents[2]
PARTS: Mapping[str, Callable[[], str]] = {
    "commands": commands,
    "flags": flags,
    "sandbox": lambda: resource(ROOT / "crds/sandboxes.sandberth.dev.yaml"),
    "nodecapacity": lambda: resource(ROOT / "crds/nodecapacities.sandberth.dev.yaml"),
    "sandboxpool": lambda: resource(POOL_CRD),
    "rejections": reasons,
    "values": values,
}
PART = re.compile(r"(<!-- generated: ([a-z]+) -->\n).*?(<!-- end of generated -->)", re.DOTALL)


def pages() -> Iterator[Path]:
    """Yield every Markdown file that may contain generated sections."""
    yield ROOT / "README.md"
    yield ROOT / "charts/sandberth/README.md"
    yield from sorted((ROOT / "docs").rglob("*.md"))


def written(page: str) -> str:
    """Return the Markdown text with its generated sections updated. Raises KeyError for an unknown section."""
    return PART.sub(lambda part: f"{part[1]}{PARTS[part[2]]().strip()}\n{part[3]}", page)


def main() -> None:
    TARGET.write_text(blocking_client())
    POOL_CRD.write_text(pool_crd())
    for path, text in flag_files().items():
        path.write_text(text)
    for page in pages():
        page.write_text(written(page.read_text()))


if __name__ == "__main__":
    main()
