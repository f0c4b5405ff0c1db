"""The `sandberth` command. Imports here must stay cheap, so that `--help` is fast."""

import atexit
import copy
import gc
import io
import os
import sys
from typing import Annotated, Any

import typer
from typer.core import TyperGroup

from sandberth import __version__
from sandberth.cli import completion, version
from sandberth.cli.common.output import one_line
from sandberth.cli.components import operator, reporter, scores
from sandberth.cli.dashboard import command as dashboard
from sandberth.cli.doctor import command as doctor
from sandberth.cli.flags import command as flags
from sandberth.cli.inspection import explain, top, what_if
from sandberth.cli.lab import bench, cluster, demo, simulate
from sandberth.cli.sandboxes import access, lifecycle, listing, run, wait
from sandberth.cli.sandboxes.program import ProgramCommand
from sandberth.core.errors import SandberthError


class _Root(TyperGroup):
    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Remove the `<bool>` that Typer's help shows after options that take no value, in all commands."""
        commands: list[Any] = [self]
        for command in commands:
            commands += getattr(command, "commands", {}).values()
            for parameter in command.get_params(ctx):
                if getattr(parameter, "is_flag", False):
                    parameter.metavar = ""
        return super().parse_args(ctx, args)


app = typer.Typer(
    name="sandberth",
    cls=_Root,
    help="Spreads short-lived sandboxes over Kubernetes nodes by load, even in bursts.",
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
    rich_markup_mode="rich",
)
app.command("run", cls=ProgramCommand)(run.run_program)
app.command("exec", cls=ProgramCommand)(access.exec_command)
app.command("logs")(access.show_logs)
app.command("cp")(access.copy_files)
app.command("port-forward")(access.forward_ports)
app.command("suspend")(lifecycle.suspend_sandboxes)
app.command("resume")(lifecycle.resume_sandboxes)
app.command("delete")(lifecycle.delete_sandboxes)
_EVERYDAY = {command.name: command for command in app.registered_commands}
app.command("operator")(operator.run_operator)
app.command("reporter")(reporter.run_reporter)
app.command("scores")(scores.serve_scores)
app.command("top")(top.show_top)
app.command("explain")(explain.show_explanation)
app.command("what-if")(what_if.show_forecast)
app.command("list")(listing.list_sandboxes)
app.command("wait")(wait.wait_for_sandboxes)
app.command("doctor")(doctor.examine_installation)
app.command("version")(version.show_version)
app.command("completion")(completion.print_script)
app.command("dashboard")(dashboard.open_dashboard)
app.command("demo")(demo.run_demo)
app.command("bench")(bench.run_bench)
app.command("simulate")(simulate.simulate)
app.add_typer(flags.app, name="flags")
app.add_typer(cluster.app, name="cluster")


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
    gc.set_threshold(500_000)  # Imports create little garbage, so collecting less often speeds up the start.
    atexit.register(gc.freeze)
    only = copy.copy(app)
    only.registered_commands, only.registered_groups = [_EVERYDAY[arguments[0]]], []
    return only


def main() -> None:
    """Run the command line: an error is one line on stderr, with exit code 2 for bad usage and 1 for a failure."""
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # Escape characters that the locale cannot encode.
    completion.enable_completion()
    name = completion.program_name(sys.argv[0])
    try:
        code = _app_for(sys.argv[1:])(prog_name=name, complete_var=completion.VARIABLE, standalone_mode=False)
    except typer.TyperException as error:
        context = getattr(error, "ctx", None)  # Typer does not export the class of usage errors, which have one.
        command = name if context is None else context.command_path
        message = error.format_message().rstrip(".")
        # A command group that is called without a subcommand prints its help and raises an error with no message.
        if message:
            typer.echo(f"sandberth: {one_line(message)}. See {command} --help.", err=True)
        code = error.exit_code
    except SandberthError as error:
        typer.echo(f"sandberth: {one_line(str(error))}", err=True)
        code = 1
    except BrokenPipeError:  # The reader of stdout closed the pipe, as in `sandberth list | head`.
        # Redirect stdout to the null device, or Python's flush at exit would fail on the closed pipe again.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        code = 1
    except (KeyboardInterrupt, typer.Abort):
        code = 130
    sys.exit(code)


def complete_for_kubectl() -> None:
    """Run `kubectl_complete-sandberth`, which kubectl calls to complete `kubectl sandberth`."""
    completion.print_kubectl_completions(app)
