"""Command-line completion for shells and for the kubectl plugin.

Typer computes the completions. This module determines the program name and implements kubectl's protocol.
"""

import io
import os
import shlex
import sys
from contextlib import redirect_stdout, suppress
from enum import StrEnum
from pathlib import Path
from typing import Annotated

import typer
lazy from typer.completion import completion_init, get_completion_script  # type: ignore[attr-defined]

VARIABLE = "_SANDBERTH_COMPLETE"  # The completion scripts set this variable to get completions instead of a command.
_NO_FILES = 4  # Tells kubectl not to complete file names (cobra's ShellCompDirectiveNoFileComp).
_NO_SPACE_NOR_FILES = 6


class CompletionShell(StrEnum):
    BASH = "bash"
    ZSH = "zsh"
    FISH = "fish"


def program_name(called_as: str) -> str:
    """Return the program name for help texts: `kubectl sandberth` when run as a kubectl plugin, else `sandberth`."""
    name = Path(called_as).name
    return name.replace("-", " ", 1) if name.startswith("kubectl-") else "sandberth"


def enable_completion() -> None:
    """Enable Typer's shell completion if a completion script started this process."""
    if VARIABLE in os.environ:
        completion_init()


def print_script(shell: Annotated[CompletionShell, typer.Argument(help="The shell that the script is for.")]) -> None:
    """Print a shell completion script.

    To install it permanently, save it in the shell's completion folder; see docs/reference/commands.md.

    Example: source <(sandberth completion bash)
    """
    script = get_completion_script(prog_name="sandberth", complete_var=VARIABLE, shell=shell.value)
    if shell is CompletionShell.BASH:  # Stop bash from adding a space after completing `KEY=`.
        script = script.replace(
            "    return 0\n", '    [[ "${COMPREPLY[0]-}" == *= ]] && compopt -o nospace\n    return 0\n'
        )
    typer.echo(script)


def print_kubectl_completions(app: typer.Typer) -> None:
    """Print the completions of `app` for the words after `kubectl sandberth`.

    Each line has a completion, a tab and a description, as for fish. The last line is a directive.
    """
    *whole, begun = sys.argv[1:] or [""]
    line = f"{shlex.join(['sandberth', *whole])} {begun and shlex.quote(begun)}"
    os.environ |= {
        VARIABLE: f"complete_{CompletionShell.FISH}",
        "_TYPER_COMPLETE_ARGS": line,
        "_TYPER_COMPLETE_FISH_ACTION": "get-args",
    }
    enable_completion()
    answer = io.StringIO()
    with suppress(SystemExit), redirect_stdout(answer):
        app(prog_name="sandberth", complete_var=VARIABLE, standalone_mode=False)
    found = answer.getvalue().strip()
    values = [item.partition("\t")[0] for item in found.splitlines()]
    is_open = bool(values) and all(value.endswith("=") for value in values)
    print(*([found] if found else []), f":{_NO_SPACE_NOR_FILES if is_open else _NO_FILES}", sep="\n")
