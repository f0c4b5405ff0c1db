"""Builds the files of a release with the command that the manual gives."""

import subprocess
import sys
from pathlib import Path

from sandberth import __version__

ROOT = Path(__file__).parents[3]
IMAGE = "registry.example:5000/team/sandberth:1.10"  # YAML reads the tag 1.10 as a number unless it is quoted.
CHART_PACKAGE = f"sandberth-{__version__}.tgz"
SOURCE_ARCHIVE = f"sandberth-{__version__}.tar.gz"
WHEEL = f"sandberth-{__version__}-py3-none-any.whl"


def make_release(folder: Path) -> Path:
    """Run `make release-files` with the current virtual environment, without rebuilding it, and return the folder."""
    environment = (f"VENV={sys.prefix}", f"--old-file={sys.prefix}/.complete")
    argv = ["make", "release-files", f"IMAGE={IMAGE}", f"OUTPUT={folder}", *environment]
    done = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return folder
