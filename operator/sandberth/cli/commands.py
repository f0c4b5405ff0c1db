"""Lists the commands of `sandberth`, and builds the Typer app from them. Only a command that is built is imported."""

from collections.abc import Callable, Container, Mapping
from typing import Annotated

lazy import typer

from sandberth import __version__
lazy from sandberth.cli import completion, version
lazy from sandberth.cli.common.helppages import Command, Group
lazy from sandberth.cli.components import operator, reporter, scores
lazy from sandberth.cli.dashboard import command as dashboard
lazy from sandberth.cli.doctor import command as doctor
lazy from sandberth.cli.flags import command as flags
lazy from sandberth.cli.inspection import explain, top, what_if
lazy from sandberth.cli.lab import bench, cluster, demo, simulate
lazy from sandberth.cli.sandboxes import access, lifecycle, listing, run, wait
lazy from sandberth.cli.sandboxes.program import ProgramCommand

# Maps each command's name to a function that returns its implementation, or the group of its subcommands.
type _Section = Mapping[str, Callable[[], Callable[..., None] | typer.Typer]]

_USE: _Section = {
    "run": lambda: run.run_program,
    "exec": lambda: access.exec_command,
    "logs": lambda: access.show_logs,
    "cp": lambda: access.copy_files,
    "port-forward": lambda: access.forward_ports,
    "suspend": lambda: lifecycle.suspend_sandboxes,
    "resume": lambda: lifecycle.resume_sandboxes,
    "delete": lambda: lifecycle.delete_sandboxes,
    "list": lambda: listing.list_sandboxes,
    "wait": lambda: wait.wait_for_sandboxes,
}
_OPERATE: _Section = {
    "doctor": lambda: doctor.examine_installation,
    "top": lambda: top.show_top,
    "explain": lambda: explain.show_explanation,
    "what-if": lambda: what_if.show_forecast,
    "dashboard": lambda: dashboard.open_dashboard,
    "version": lambda: version.show_version,
    "completion": lambda: completion.print_script,
    "flags": lambda: flags.app,
}
_TRY: _Section = {
    "demo": lambda: demo.run_demo,
    "bench": lambda: bench.run_bench,
    "simulate": lambda: simulate.simulate,
    "cluster": lambda: cluster.app,
}
_PROGRAMS: _Section = {
    "operator": lambda: operator.run_operator,
    "reporter": lambda: reporter.run_reporter,
    "scores": lambda: scores.serve_scores,
}
_SECTIONS = {
    "Use Sandboxes": _USE,
    "Operate a cluster": _OPERATE,
    "Try and measure": _TRY,
    "Programs of an installation": _PROGRAMS,
}
_TAKING_A_PROGRAM = {"run", "exec"}

NAMES = frozenset(name for section in _SECTIONS.values() for name in section)
# matplotlib breaks if every import is lazy. And a program of an installation must not import late: a broken import
# would show after hours, and a slow one would block its event loop.
NEEDING_NORMAL_IMPORTS = frozenset({*_TRY, *_PROGRAMS})


def build_app(names: Container[str] = NAMES) -> typer.Typer:
    """Return the Typer app with these commands."""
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
    app.callback(invoke_without_command=True)(_handle_global_options)
    for title, section in _SECTIONS.items():
        for name, load in section.items():
            if name in names:
                _add_command(app, name, load(), title)
    return app


def _add_command(app: typer.Typer, name: str, command: Callable[..., None] | typer.Typer, section_title: str) -> None:
    if isinstance(command, typer.Typer):
        app.add_typer(command, name=name, rich_help_panel=section_title)
    else:
        command_class = ProgramCommand if name in _TAKING_A_PROGRAM else Command
        app.command(name, cls=command_class, rich_help_panel=section_title)(command)


def _handle_global_options(
    *,
    show_version: Annotated[bool, typer.Option("--version", help="Print the version and exit.")] = False,
) -> None:
    if show_version:
        typer.echo(f"sandberth {__version__}")
        raise typer.Exit
