"""The options and argument parsing that `sandberth run` and `sandberth exec` share."""

import os
import re
from collections.abc import Sequence
from importlib.util import find_spec
from itertools import zip_longest
from typing import Annotated, Any

import typer

from sandberth.cli.common.helppages import Command

Stdin = Annotated[bool, typer.Option("--interactive", "--stdin", "-i", help="Send standard input to the program.")]
Tty = Annotated[bool, typer.Option("--tty", "-t", help="Give the program a terminal.")]
Env = Annotated[
    list[str] | None,
    typer.Option("--env", "-e", metavar="NAME=VALUE", help="A variable; NAME alone passes yours. Repeatable."),
]
# Misplacing one of these leaves a Sandbox less isolated than intended. Each has the values with which it can only be
# meant for Sandberth. Others, such as those of `--network host` or `--runtime nodejs`, may be the program's own.
_ISOLATION_OPTIONS = {
    "--allow-host": re.compile(".*", re.DOTALL),
    "--network": re.compile("open|internet|hosts|isolated|none", re.IGNORECASE),
    "--run-as": re.compile("root|alwaysroot|nonroot", re.IGNORECASE),
    "--runtime": re.compile(".*(gvisor|runsc|kata).*", re.IGNORECASE),
    "--runtime-class": re.compile(".*", re.DOTALL),
}


class ProgramCommand(Command):
    """Accepts docker's `OPTIONS NAME COMMAND` and kubectl's `NAME OPTIONS -- COMMAND`."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Parse options after the Sandbox or image name only if an option or `--` directly follows that name."""
        if any(re.search("[\ud800-\udfff]", word) for word in args):
            raise typer.BadParameter("an argument is not UTF-8 text, which Kubernetes requires", ctx)
        ctx.allow_interspersed_args = False
        command = self.make_parser(ctx).parse_args(args[:])[0].get("command")
        ctx.allow_interspersed_args = not command or command[0].startswith("-")
        if command and not ctx.allow_interspersed_args and not ctx.resilient_parsing:
            before_command = args[: -len(command)]
            if "--" not in before_command:
                self._check_misplaced_options(ctx, command)
        return super().parse_args(ctx, args)

    def _check_misplaced_options(self, ctx: Any, command: Sequence[str]) -> None:
        """Refuse an isolation option in the command if it is clearly meant for the Sandbox, and warn of others."""
        own = {option for parameter in self.params for option in parameter.opts}
        for word, next_word in zip_longest(command, command[1:], fillvalue=""):
            option, equals, value = word.partition("=")
            if option not in own or option not in _ISOLATION_OPTIONS:
                continue
            problem = (
                f"{option} after the command goes to the program, and does not apply to the Sandbox; "
                "move it before the image, or put -- before the command if that is intended"
            )
            if _ISOLATION_OPTIONS[option].fullmatch(value if equals else next_word):
                raise typer.BadParameter(problem, ctx)
            typer.echo(f"sandberth: {problem}", err=True)


def usable_tty(*, stdin: bool, tty: bool) -> bool:
    """Return whether to honour --tty. It is ignored for piped input, which a terminal would alter, and on Windows."""
    if tty and stdin and not os.isatty(0):
        typer.echo("sandberth: the input is not a terminal, so --tty is ignored", err=True)
        return False
    if tty and stdin and find_spec("termios") is None:
        typer.echo("sandberth: a Windows console cannot pass on single keys, so --tty is ignored", err=True)
        return False
    return tty


def workdir_of(text: str | None) -> str | None:
    """Validate --workdir and return it unchanged. Raises BadParameter unless the path is absolute."""
    if text is not None and not text.startswith("/"):
        raise typer.BadParameter(f"{text} is not an absolute path in the Sandbox, such as /tmp/work")
    return text
