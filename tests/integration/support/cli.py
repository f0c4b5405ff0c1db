"""Runs the command line in the test's own process, because a new one needs over a second for its imports."""

import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from unittest.mock import patch

import pytest
from typer.testing import CliRunner

from sandberth.cli.root import run_command_line


def run_command(kubeconfig, *arguments, text=None):
    """Run a command that ends by itself and handles no signals, with `text` as its input."""
    argv = ["sandberth", *arguments, "--kubeconfig", str(kubeconfig)]
    with CliRunner().isolation(text) as (stdout, stderr, _), patch.object(sys, "argv", argv):
        with pytest.raises(SystemExit) as ended:
            run_command_line()
        sys.stdout.flush()
        sys.stderr.flush()
        output = (each.getvalue().decode() for each in (stdout, stderr))
        return subprocess.CompletedProcess(argv, ended.value.code or 0, *output)


Command = Callable[..., subprocess.CompletedProcess[str]]


def command_of(kubeconfig: Path) -> Command:
    """Return a function that runs `sandberth` with this kubeconfig."""
    return partial(run_command, kubeconfig)
