"""Size limits that keep `control/` easy to navigate."""

from collections import Counter
from pathlib import Path

CONTROL = Path(__file__).parents[2] / "operator" / "sandberth" / "control"
FILES = [path for path in CONTROL.rglob("*") if path.is_file() and "__pycache__" not in path.parts]


def test_no_file_in_the_control_package_has_more_than_400_lines() -> None:
    lines = {path: len(path.read_bytes().splitlines()) for path in FILES}

    assert lines
    assert {path: count for path, count in lines.items() if count > 400} == {}


def test_no_folder_in_the_control_package_has_more_than_15_files() -> None:
    files = Counter(path.parent for path in FILES)

    assert files
    assert {folder: count for folder, count in files.items() if count > 15} == {}
