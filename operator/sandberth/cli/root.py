"""The `sandberth` command. Imports here must stay cheap, so that `--help` is fast."""

import atexit
import copy
import gc
import io
import os
import sys
from functools import partial
from typing import Annotated

import typer

from sandberth import __version__
from sandberth.cli import completion, version
from sandberth.cli.common.helppages import Command, Group
from sandberth.cli.components import operator, reporter, scores
from sandberth.cli.dashboard import command as dashboard
from sandberth.cli.doctor import command as doctor
from sandberth.cli.flags import command as flags
from sandberth.cli.inspection import explain, top, what_if
from sandberth.cli.lab import bench, cluster, demo, simulate
from sandberth.cli.sandboxes import access, lifecycle, listing, run, wait
from sandberth.cli.sandboxes.program import ProgramCommand
from sandberth.core.errors import SandberthError
from sandberth.core.wording import one_line

app = typer.Typer(
    name="sandberth",
    cls=Group,
    help="Spreads short-lived sandboxes over Kubernetes nodes by load, even in bursts.",
    no_args_is_help=True,
    context_settings={"help_option_names": ["--help", "-h"]},
    add_completion=False,
    pretty_exceptions_enable=False,
    rich_markup_mode=None,
)
_USE = "Use Sandboxes"
_INSPECT = "Operate a cluster"
_TRY = "Try and measure"
_PARTS = "Programs of an installation"
_use, _inspect, _try, _part = (
    partial(app.command, cls=Command, rich_help_panel=each) for each in (_USE, _INSPECT, _TRY, _PARTS)
)
_use("run", cls=ProgramCommand)(run.run_program)
_use("exec", cls=ProgramCommand)(access.exec_command)
_use("logs")(access.show_logs)
_use("cp")(access.copy_files)
_use("port-forward")(access.forward_ports)
_use("suspend")(lifecycle.suspend_sandboxes)
_use("resume")(lifecycle.resume_sandboxes)
_use("delete")(lifecycle.delete_sandboxes)
_EVERYDAY = {command.name: command for command in app.registered_commands}
_use("list")(listing.list_sandboxes)
_use("wait")(wait.wait_for_sandboxes)
_inspect("doctor")(doctor.examine_installation)
_inspect("top")(top.show_top)
_inspect("explain")(explain.show_explanation)
_inspect("what-if")(what_if.show_forecast)
_inspect("dashboard")(dashboard.open_dashboard)
_inspect("version")(version.show_version)
_inspect("completion")(completion.print_script)
app.add_typer(flags.app, name="flags", rich_help_panel=_INSPECT)
_try("demo")(demo.run_demo)
_try("bench")(bench.run_bench)
_try("simulate")(simulate.simulate)
app.add_typer(cluster.app, name="cluster", rich_help_panel=_TRY)
_part("operator")(operator.run_operator)
_part("reporter")(reporter.run_reporter)
_part("scores")(scores.serve_scores)


@app.callback(invoke_without_command=True)
def options(
    *,
    show_version: Annotated[bool, typer.Option("--version", help="Print the version and exit.")] = False,
) -> None:
    """Handle the global options."""
    if show_version:
        typer.echo(f"sandberth {__version__}")
        raise typer.Exit


def _app_for(arguments: list[str]) -> typer.Typer:
    """Return the Typer app. For a frequent command such as `run`, build only that command so that it starts faster."""
    if not arguments or arguments[0] not in _EVERYDAY:
        return app
    gc.set_threshold(500_000)  # So high that no collection interrupts their imports.
    only = copy.copy(app)
    only.registered_commands = [_EVERYDAY[arguments[0]]]
    only.registered_groups = []
    return only


def main() -> None:
    """Run the command line: an error is one line on stderr, with exit code 2 for bad usage and 1 for a failure."""
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # Escape characters that the locale cannot encode.
    # Imports create little garbage, so collecting less often speeds up the start. At the exit it is of no use at all.
    gc.set_threshold(20_000)
    atexit.register(gc.freeze)
    completion.enable_completion()
    name = completion.program_name(sys.argv[0])
    try:
        code = _app_for(sys.argv[1:])(prog_name=name, complete_var=completion.VARIABLE, standalone_mode=False)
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
    completion.print_kubectl_completions(app)
