"""Handles errors, Ctrl-C and SIGTERM in commands that start processes."""

import shlex
import shutil
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import FrameType

import typer

from sandberth.core.errors import SandberthError
lazy from sandberth.kube.interrupts import endings, handled_by


def command_folder() -> Path:
    """Return the folder that holds this Python environment's executables, including `sandberth`."""
    return Path(sys.executable).parent


def this_command() -> str:
    """Return the name or path that runs `sandberth` in the user's shell, for use in printed commands."""
    own = command_folder() / "sandberth"
    found = shutil.which("sandberth")
    if not own.exists() or (found is not None and Path(found).resolve() == own.resolve()):
        return "sandberth"
    return shlex.quote(str(own.relative_to(Path.cwd()) if own.is_relative_to(Path.cwd()) else own))


@contextmanager
def one_line_errors() -> Iterator[None]:
    """Turn a SandberthError into one line on stderr and exit code 1."""
    try:
        yield
    except SandberthError as error:
        print(f"sandberth: {error}", file=sys.stderr)
        raise typer.Exit(1) from error
    except KeyboardInterrupt as error:
        print("sandberth: interrupted; what was started has been stopped", file=sys.stderr)
        raise typer.Exit(130) from error


@contextmanager
def interruptible() -> Iterator[None]:
    """Treat SIGTERM and a closed terminal as Ctrl-C, so that a half-started cluster is stopped in all cases."""

    def interrupt(_: int, frame: FrameType | None) -> None:
        # Call the current Ctrl-C handler, because asyncio installs its own, which cancels the main task cleanly.
        handler = signal.getsignal(signal.SIGINT)
        (handler if callable(handler) else signal.default_int_handler)(signal.SIGINT, frame)

    with handled_by(interrupt, endings()):
        yield
