"""Installs another version of Python from conda-forge into the user's cache, and prints its path."""

import asyncio
import sys
from pathlib import Path

from rattler import VirtualPackage, install, solve

from sandberth.lab.cluster.packages import CHANNEL
from sandberth.lab.cluster.places import cache_directory, locked


async def ensure_python(version: str) -> Path:
    prefix = cache_directory() / f"python-{version}"
    with locked(cache_directory() / "python.lock"):
        if not (prefix / ".complete").exists():
            records = await solve([CHANNEL], [f"python {version}.*"], virtual_packages=VirtualPackage.detect())
            await install(records, prefix, show_progress=False)
            (prefix / ".complete").touch()
    return prefix / "bin/python3"


if __name__ == "__main__":
    print(asyncio.run(ensure_python(sys.argv[1])))
