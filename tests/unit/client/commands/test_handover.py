"""Tests that a command's variables never appear in a request's URL, which audit logs record."""

import pytest

from sandberth import ExecError
from tests.unit.client.local_node import LocalNode, local_sandbox


@pytest.mark.parametrize("padding", [0, 80_000], ids=["short", "more than a pipe holds"])
async def test_variables_reach_a_terminal_unchanged_and_stay_out_of_the_url(sandbox, node, padding):
    value = "made-up pa$$word '$(HOME)'\n\\n" + "x" * padding
    sandbox.executor.set_default_env({"DEFAULT": "made-up default"})
    command = ["sh", "-c", 'printf %s "$TOKEN,$DEFAULT,${HOME-none},${SANDBERTH_SCRIPT-none}"']

    async with sandbox.process(command, env={"TOKEN": value, "HOME": None}, tty=True) as process:
        output = b"".join([chunk.data async for chunk in process])

    assert output.decode() == f"{value},made-up default,none,none"
    assert "made-up" not in str(node.commands)


async def test_variables_are_refused_in_an_image_without_a_shell(tmp_path):
    node = LocalNode(None, tmp_path)

    async with local_sandbox(node) as sandbox:
        with pytest.raises(ExecError, match="env= needs a shell"):
            await sandbox.exec(["true"], env={"TOKEN": "made-up"})

    assert "made-up" not in str(node.commands)
