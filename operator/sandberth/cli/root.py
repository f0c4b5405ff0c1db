"""The entry points of `sandberth`.

Most of a command's time goes into imports, so most commands make every import lazy, also those inside libraries. That
affects only modules that are loaded afterwards, which is why this module's own imports are lazy.
"""

import atexit
import gc
import io
import os
import sys

lazy import typer

from sandberth.cli.commands import NAMES, NEEDING_NORMAL_IMPORTS, build_app
lazy from sandberth.cli import completion
lazy from sandberth.core.errors import SandberthError
lazy from sandberth.core.wording import one_line


def main() -> None:
    """Run `sandberth`. This changes settings of the interpreter, so it needs a process of its own."""
    command = next((word for word in sys.argv[1:] if not word.startswith("-")), None)
    if command in NEEDING_NORMAL_IMPORTS:
        gc.set_threshold(20_000)  # Imports create little garbage, so collecting less often speeds up the start.
    else:
        _prepare_fast_start()
    atexit.register(gc.freeze)  # At the exit, collecting garbage is of no use.
    run_command_line()


def _prepare_fast_start() -> None:
    sys.set_lazy_imports("all")
    gc.set_threshold(500_000)  # So high that no collection interrupts the imports.
    # pydantic would search every installed package for plugins, and those need not work with lazy imports.
    os.environ["PYDANTIC_DISABLE_PLUGINS"] = "__all__"


def run_command_line() -> None:
    """Run the command in `sys.argv`. An error is one line on stderr, with exit code 2 for bad usage and otherwise 1."""
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # Escape characters that the locale cannot encode.
    completion.enable_completion()
    name = completion.program_name(sys.argv[0])
    called = NAMES.intersection(sys.argv[1:2])
    try:
        app = build_app(called or NAMES)  # The help, completion and the answer to a typo need all commands.
        code = app(prog_name=name, complete_var=completion.VARIABLE, standalone_mode=False)
    except typer.TyperException as error:
        context = getattr(error, "ctx", None)  # Typer does not export the class of usage errors, which have one.
        command = name if context is None else context.command_path
        message = error.format_message().rstrip(".")
        full_stop = "" if message.endswith(("?", "!")) else "."
        typer.echo(f"sandberth: {one_line(message)}{full_stop} See {command} --help.", err=True)
        code = error.exit_code
    except SandberthError as error:
        typer.echo(f"sandberth: {one_line(str(error))}", err=True)
        code = 1
    except BrokenPipeError:  # The reader of stdout closed the pipe, as in `sandberth list | head`.
        # Redirect stdout to the null device, or Python's flush at exit would fail on the closed pipe again.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        code = 1
    except KeyboardInterrupt, typer.Abort:
        code = 130
    sys.exit(code)


def complete_for_kubectl() -> None:
    """Run `kubectl_complete-sandberth`, which kubectl calls to complete `kubectl sandberth`."""
    _prepare_fast_start()
    completion.print_kubectl_completions(build_app())
