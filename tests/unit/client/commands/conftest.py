"""Gives a test a Sandbox in dash and bash with this machine's utilities, and in BusyBox with its own.

SANDBERTH_TEST_UTILITIES names a folder with others, such as uutils, for the wrapper to prefer.
"""

import os
import shutil

import pytest

from sandberth.client.commands import storage, wrapper
from tests.unit.client.local_node import LocalNode, local_sandbox

SHELLS = [shell for shell in (["dash"], ["bash", "--posix"]) if shutil.which(shell[0])]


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


@pytest.fixture
def store(tmp_path_factory, monkeypatch):
    """The only folder in which commands may store their output."""
    folder = tmp_path_factory.mktemp("store")
    monkeypatch.setattr(storage, "PLACES", (str(folder),))
    return folder
