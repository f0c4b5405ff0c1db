import subprocess
import sys

import pytest

from sandberth.cli.root import run_command_line


@pytest.fixture
def run_in_process(monkeypatch, capfd):
    """Run the command line without starting Python again. Only for arguments that it rejects at once."""

    def run(*arguments):
        monkeypatch.setattr(sys, "argv", ["sandberth", *arguments])
        with pytest.raises(SystemExit) as ended:
            run_command_line()
        return subprocess.CompletedProcess(sys.argv, ended.value.code, *capfd.readouterr())

    return run
