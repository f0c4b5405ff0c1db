"""Ends a real shell's connection at the moment at which its listener starts."""

import subprocess
import sys

import pytest

from sandberth.client.commands.arguments import Command
from sandberth.client.commands.wrapper import Wrapper

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the wrapper reads /proc")
# On a busy node, a new process can run for a while before its parent does.
LET_HELPERS_RUN_FIRST = b"""sb_spawn() {
  (exec <&$1 >&$2 2>/dev/null 3<&- 4>&- 5<&- 6>&- 7>&- 8>&- 9>&-; shift 2; "$@") &
  [ "$3" != sb_listen ] || wait $!
}
"""


def test_command_never_takes_a_connection_that_was_lost_before_its_start_for_empty_input(node, tmp_path):
    wrapped = Wrapper(Command(("sh", "-c", "cat >new && mv new file"), "main", stdin=True))
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
    command = node.with_own_shell(wrapped.shell_command("sh"))
    with subprocess.Popen(command, cwd=tmp_path, start_new_session=True, **pipes) as shell:
        shell.stdin.write(wrapped.preparation_script(is_first=True).encode() + LET_HELPERS_RUN_FIRST)
        shell.stdin.flush()
        preparation = wrapped.parse_preparation(shell.stdout.readline())
        assert preparation.reads_frames

        shell.communicate(wrapped.command_script(preparation).encode(), timeout=30)

    assert not (tmp_path / "file").exists()
