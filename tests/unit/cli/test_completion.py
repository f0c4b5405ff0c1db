"""Tests command completion for shells and for kubectl, each in its own protocol."""

import subprocess
from pathlib import Path

import pytest

from sandberth.cli.completion import program_name
from tests.support.processes import SANDBERTH

FOR_KUBECTL = SANDBERTH.with_name("kubectl_complete-sandberth")
TRY = """
source "$1"; shift
COMP_WORDS=("$@"); COMP_CWORD=$(( $# - 1 ))
compopt() { printf "%s\\n" "$1$2"; }
_sandberth_completion "$0"
printf '%s\\n' "${COMPREPLY[@]}"
"""


@pytest.fixture(scope="module")
def bash_script(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a file with the script that `sandberth completion bash` prints."""
    path = tmp_path_factory.mktemp("completion") / "sandberth.bash"
    done = subprocess.run([SANDBERTH, "completion", "bash"], capture_output=True, check=True)
    path.write_bytes(done.stdout)
    return path


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "offered"),
    [
        (["fla"], ["flags"]),
        (["wait", "--for", "r"], ["ready", "running"]),
        (["flags", "unset", "max-starting-i"], ["max-starting-instances-per-node"]),
        (["flags", "set", "best-of-k-sampler"], ["-onospace", "best-of-k-sampler="]),
        (
            ["flags", "set", "best-of-k-sampler", "="],
            ["uniform", "deck"],
        ),  # Bash splits `name=value` into separate words at the equals sign.
        (["flags", "set", "best-of-k-sampler", "=", "d"], ["deck"]),
    ],
)
def test_bash_completes_commands_options_flags_and_their_values(
    bash_script: Path, words: list[str], offered: list[str]
) -> None:
    arguments = ["bash", "--norc", "-c", TRY, str(SANDBERTH), str(bash_script), "sandberth", *words]

    done = subprocess.run(arguments, capture_output=True, text=True, check=True, timeout=60)

    assert done.stdout.splitlines() == offered, done.stderr


@pytest.mark.parametrize("shell", ["zsh", "fish"])
@pytest.mark.slow
def test_zsh_and_fish_completion_scripts_set_an_environment_variable_to_ask_the_cli_for_suggestions(
    shell: str,
) -> None:
    done = subprocess.run([SANDBERTH, "completion", shell], capture_output=True, text=True, check=True)

    assert f"_SANDBERTH_COMPLETE=complete_{shell}" in done.stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "offered", "directive"),
    [
        (["flags", "set", "best-of-k-sampler=d"], ["best-of-k-sampler=deck"], ":4"),
        (
            ["flags", "set", "best-of-k-sampler"],
            ["best-of-k-sampler="],
            ":6",
        ),  # The completion directive `:6` tells the shell not to append a space.
        (["list", "--phase", "Fa"], ["Failed"], ":4"),
        (["list", "it's"], [], ":4"),
    ],
)
def test_kubectl_plugin_completion_prints_the_suggestions_and_then_the_shell_completion_directive(
    words: list[str], offered: list[str], directive: str
) -> None:
    done = subprocess.run([FOR_KUBECTL, *words], capture_output=True, text=True, check=True, timeout=60)

    *values, last = done.stdout.splitlines()
    assert [value.partition("\t")[0] for value in values] == offered
    assert last == directive


def test_program_name_is_kubectl_sandberth_only_when_run_as_a_kubectl_plugin() -> None:
    assert program_name("/usr/bin/kubectl-sandberth") == "kubectl sandberth"
    assert program_name("/usr/bin/sandberth") == program_name("x/__main__.py") == "sandberth"
