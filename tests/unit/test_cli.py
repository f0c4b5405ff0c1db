"""The command line: one line on stderr for what went wrong, exit code 2 for bad usage and 1 for a failure."""

import json
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import typer
from typer.main import get_command
from typer.testing import CliRunner

from sandberth import __version__
from sandberth.cli.operator import lease_seconds
from sandberth.cli.root import app
from sandberth.cli.sandboxes import name_of


def run(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "sandberth", *arguments], capture_output=True, text=True, check=False, timeout=60
    )


@pytest.mark.parametrize(
    "arguments",
    [
        ["nope"],
        ["cluster", "up", "--nodes", "x"],
        ["cluster", "down", "--name", "BAD NAME"],
        ["operator", "--metrics-port", "99999999"],
        ["operator", "one-too-many"],
        ["operator", "--nope"],
        ["operator", "--lease-duration", "1s"],
        ["reporter", "--interval", "soon"],
        ["bench", "--rate", "0"],
        ["top", "--cpu", "1T"],
        ["top", "--selector", "zone"],
        ["top", "--watch", "--output", "json"],
        ["explain"],
        ["explain", "node/box"],
        ["explain", "pod/"],
        ["explain", "pod", "a", "b"],
        ["explain", "sandbox", "box", "more"],
        ["what-if", "--memory", "1"],
        ["what-if", "--count", "0"],
        ["what-if", "--filename", "/nowhere/sandbox.yaml"],
        ["list", "--phase", "Sleeping"],
        ["wait"],
        ["wait", "box", "--timeout", "soon"],
        ["flags", "set", "best-of-k-alpha"],
        ["flags", "set", "best-of-k-alpha=much"],
        ["flags", "--output", "json", "set", "best-of-k-alpha=5"],
        ["completion", "tcsh"],
        ["doctor", "--namespace", "{"],
        ["list", "--namespace", "Team A"],
        ["top", "--operator-namespace", ""],
        ["wait", "pod/box"],
        ["wait", ""],
    ],
)
def test_bad_usage_is_one_line_and_exit_code_2(arguments: list[str]) -> None:
    result = run(*arguments)

    assert result.returncode == 2
    assert result.stdout == ""
    assert len(result.stderr.splitlines()) == 1, result.stderr
    assert result.stderr.startswith("sandberth: ")
    assert "--help" in result.stderr


@pytest.mark.parametrize(
    ("command", "option"),
    [
        ("operator", "--lease-duration"),
        ("reporter", "--interval"),
        ("demo", "--interval"),
        ("cluster up", "--report-interval"),
        ("wait box", "--timeout"),
        ("top", "--selector"),
        ("what-if", "--selector"),
    ],
)
def test_a_duration_or_selector_that_is_none_is_told_with_the_name_of_its_option(command: str, option: str) -> None:
    assert f"sandberth: Invalid value for '{option}'" in run(*command.split(), option, "soon").stderr


def test_no_name_in_an_error_breaks_the_line_or_writes_to_the_terminal() -> None:
    result = run("list", "--kubeconfig", "/no\nwhere\x1b]0;title\x07")

    assert result.returncode == 1
    assert result.stderr.startswith("sandberth: /no where\\x1b]0;title\\x07: "), result.stderr
    assert len(result.stderr.splitlines()) == 1


@pytest.mark.parametrize(
    "command", ["operator", "flags", "bench", "top", "explain box", "what-if", "list", "wait box", "doctor"]
)
def test_a_kubeconfig_that_is_not_there_is_one_line_and_exit_code_1(command: str) -> None:
    result = run(*command.split(), "--kubeconfig", "/nowhere/kubeconfig")

    assert result.returncode == 1
    assert len(result.stderr.splitlines()) == 1, result.stderr
    assert "/nowhere/kubeconfig" in result.stderr


def commands(command: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    """Yield the words of every command that does something by itself."""
    below: dict[str, Any] = getattr(command, "commands", {})
    if path and (not below or command.invoke_without_command):
        yield path
    for name, each in below.items():
        yield from commands(each, (*path, name))


@pytest.mark.parametrize("words", list(commands(get_command(app))), ids=" ".join)
def test_every_command_says_what_it_does_and_shows_an_example_that_is_good_usage(words: tuple[str, ...]) -> None:
    command: Any = get_command(app)
    for word in words:
        command = command.commands[word]

    examples = re.findall(r"^ *Example: .*?sandberth ([^)\n]*)", command.help, re.MULTILINE)

    assert examples
    assert any(shlex.split(example)[: len(words)] == list(words) for example in examples), examples


@pytest.mark.parametrize("arguments", [[], ["cluster"], ["flags"], ["list"], ["doctor"]])
def test_help_answers(arguments: list[str]) -> None:
    result = run(*arguments, "--help")

    assert result.returncode == 0
    assert "Usage: sandberth" in result.stdout


def test_version_is_the_packages_own() -> None:
    assert run("version", "--client").stdout == run("--version").stdout == f"sandberth {__version__}\n"
    assert json.loads(run("version", "--client", "--output", "json").stdout) == {"client": __version__}


def test_a_letter_that_the_locale_lacks_is_spelt_out() -> None:
    print_it = (
        "import sys, typer; from sandberth.cli import root; root.app = lambda **_: typer.echo('✗ é'); root.main()"
    )
    latin = {**os.environ, "PYTHONIOENCODING": "latin-1", "PYTHONUTF8": "0"}

    done = subprocess.run([sys.executable, "-c", print_it], env=latin, capture_output=True, check=False, timeout=60)

    assert done.stdout == b"\\u2717 \xe9\n", done.stderr.decode()


def test_version_without_a_cluster_is_that_of_the_client_and_a_note() -> None:
    result = run("version", "--kubeconfig", "/nowhere/kubeconfig", "--output", "json")

    assert result.returncode == 0
    assert json.loads(result.stdout) == {"client": __version__}
    assert "/nowhere/kubeconfig" in result.stderr


def test_a_server_that_is_not_there_is_one_line_that_names_it(tmp_path: Path) -> None:
    kubeconfig = tmp_path / "kubeconfig"
    kubeconfig.write_text(
        "{current-context: c, contexts: [{name: c, context: {cluster: c}}], "
        "clusters: [{name: c, cluster: {server: 'http://127.0.0.1:1'}}]}"
    )

    result = run("list", "--kubeconfig", str(kubeconfig))

    assert result.returncode == 1
    assert len(result.stderr.splitlines()) == 1
    assert "no response from the API server http://127.0.0.1:1" in result.stderr


@pytest.mark.parametrize(("text", "seconds"), [("0", 0.0), ("0s", 0.0), ("15", 15.0), ("15s", 15.0), ("1m", 60.0)])
def test_a_lease_lasts_as_long_as_it_says_and_0_is_no_election(text: str, seconds: float) -> None:
    assert lease_seconds(text) == seconds


@pytest.mark.parametrize("text", ["1s", "500ms", "11m", "-5", "soon", ""])
def test_a_lease_that_is_too_short_too_long_or_none_is_refused(text: str) -> None:
    with pytest.raises(typer.BadParameter):
        lease_seconds(text)


@pytest.mark.parametrize("words", ["box", "sandbox/box", "sandbox box", "Sandboxes.sandberth.dev/box"])
def test_a_sandbox_is_named_as_kubectl_has_it(words: str) -> None:
    assert name_of(words.split()) == "box"


@pytest.mark.parametrize("command", sorted(typer.main.get_command(app).commands))
def test_the_help_of_every_command_and_group_has_an_example(command):
    assert "Example" in CliRunner().invoke(app, [command, "--help"]).output
