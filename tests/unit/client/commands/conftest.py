"""Gives a test a Sandbox in dash and bash with this machine's utilities, and in BusyBox with its own.

SANDBERTH_TEST_UTILITIES names a folder with others, such as uutils, for the wrapper to prefer.
"""

import os
import shutil
import subprocess

import pytest

from sandberth.client.commands import wrapper
from tests.unit.client.local_node import LocalNode, local_sandbox

SHELLS = [shell for shell in (["dash"], ["bash", "--posix"]) if shutil.which(shell[0])]


@pytest.fixture(scope="session")
def busybox_utilities(tmp_path_factory):
    """A folder with BusyBox's utilities. Unless it is installed, they come from the distribution's package."""
    program = shutil.which("busybox")
    if program is None:
        package = tmp_path_factory.mktemp("package")
        try:
            subprocess.run(["apt-get", "download", "busybox-static"], cwd=package, check=True, timeout=60)
        except (OSError, subprocess.SubprocessError) as error:
            give_up = pytest.fail if os.environ.get("CI") else pytest.skip
            give_up(f"BusyBox is not installed, and cannot be downloaded: {error}")
        subprocess.run(["dpkg", "--extract", *package.glob("*.deb"), package], check=True)
        program = next(package.glob("**/bin/busybox"))
    folder = tmp_path_factory.mktemp("busybox")
    subprocess.run([program, "--install", "-s", folder], check=True)
    return folder


@pytest.fixture
def prefer_utilities(monkeypatch):
    """A function that puts a folder first in the PATH of the wrapper, but not of its commands."""

    def prefer(folder):
        before = "sb_path=$PATH PATH="
        assert before in wrapper._DEFINITIONS
        monkeypatch.setattr(wrapper, "_DEFINITIONS", wrapper._DEFINITIONS.replace(before, f"{before}{folder}:"))

    return prefer


@pytest.fixture(params=[*SHELLS, pytest.param(["busybox"], marks=pytest.mark.slow)], ids=lambda shell: shell[0])
def node(request, tmp_path, prefer_utilities):
    shell = request.param
    utilities = os.environ.get("SANDBERTH_TEST_UTILITIES")
    if shell == ["busybox"]:
        utilities = request.getfixturevalue("busybox_utilities")
        shell = [utilities / "sh"]
    if utilities:
        prefer_utilities(utilities)
    return LocalNode(shell, tmp_path)


@pytest.fixture
async def sandbox(node):
    async with local_sandbox(node) as sandbox:
        yield sandbox
