"""Gives a test a Sandbox in each shell that is installed."""

import shutil

import pytest

from tests.unit.client.local_node import LocalNode, local_sandbox

SHELLS = [shell for shell in (["dash"], ["bash", "--posix"], ["busybox", "sh"]) if shutil.which(shell[0])]


@pytest.fixture(params=SHELLS, ids=lambda shell: shell[0])
def node(request, tmp_path):
    return LocalNode(request.param, tmp_path)


@pytest.fixture
async def sandbox(node):
    async with local_sandbox(node) as sandbox:
        yield sandbox
