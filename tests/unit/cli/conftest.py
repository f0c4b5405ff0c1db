import subprocess
import sys

import pytest

from sandberth.cli import main


@pytest.fixture
def run_in_process(monkeypatch, capfd):
    """Run the command line without starting Python again. Only for arguments that it rejects at once."""

    def run(*arguments):
        monkeypatch.setattr(sys, "argv", ["sandberth", *arguments])
        with pytest.raises(SystemExit) as ended:
            main()
        return subprocess.CompletedProcess(sys.argv, ended.value.code, *capfd.readouterr())

    return run
