"""The CLI prints each error as one line on stderr. It exits with 2 for invalid usage and with 1 for a failure."""

import json
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
import typer
from typer.main import get_command

from sandberth import __version__
from sandberth.cli.commands import build_app
from sandberth.cli.components.operator import lease_seconds
from sandberth.cli.sandboxes.listing import name_of
from tests.support.processes import SANDBERTH


def run(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([SANDBERTH, *arguments], capture_output=True, text=True, check=False, timeout=60)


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
        ["what-if", "--memory-limit", "512Mi"],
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
def test_cli_usage_error_prints_one_line_and_exits_with_2(run_in_process, arguments: list[str]) -> None:
    result = run_in_process(*arguments)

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
def test_error_for_an_invalid_duration_or_selector_names_the_option(run_in_process, command: str, option: str) -> None:
    result = run_in_process(*command.split(), option, "soon")

    assert result.returncode == 2
    assert f"sandberth: Invalid value for '{option}'" in result.stderr


@pytest.mark.slow
@pytest.mark.parametrize("command", ["nope", "operator --nope", "reporter --interval soon", "simulate --plot a.pdf"])
def test_usage_error_is_the_same_in_a_process_of_its_own(run_in_process, command: str) -> None:
    expected = run_in_process(*command.split())

    result = run(*command.split())

    assert (result.returncode, result.stdout, result.stderr) == (2, "", expected.stderr)


@pytest.mark.parametrize("job", ["job/build", "job.batch/build", "jobs build"])
def test_explain_says_how_to_list_the_pods_of_a_job(run_in_process, job: str) -> None:
    result = run_in_process("explain", *job.split(), "-n", "team")

    assert "`kubectl get pods -l job-name=build -n team` lists them" in " ".join(result.stderr.split())


@pytest.mark.slow
def test_cli_error_message_neutralises_newlines_and_terminal_escape_sequences() -> None:
    result = run("list", "--kubeconfig", "/no\nwhere\x1b]0;title\x07")

    assert result.returncode == 1
    assert result.stderr.startswith("sandberth: /no where\\x1b]0;title\\x07: "), result.stderr
    assert len(result.stderr.splitlines()) == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    "command", ["operator", "flags", "bench", "top", "explain box", "what-if", "list", "wait box", "doctor"]
)
def test_missing_kubeconfig_prints_one_error_line_and_exits_with_1(command: str) -> None:
    result = run(*command.split(), "--kubeconfig", "/nowhere/kubeconfig")

    assert result.returncode == 1
    assert len(result.stderr.splitlines()) == 1, result.stderr
    assert "/nowhere/kubeconfig" in result.stderr


ROOT_COMMAND = get_command(build_app())


def commands(command: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    """Yield the path of every command that can be run, such as ("cluster", "up")."""
    below: dict[str, Any] = getattr(command, "commands", {})
    if path and (not below or command.invoke_without_command):
        yield path
    for name, each in below.items():
        yield from commands(each, (*path, name))


@pytest.mark.parametrize("words", list(commands(ROOT_COMMAND)), ids=" ".join)
def test_help_of_every_command_has_an_example_that_uses_that_command(words: tuple[str, ...]) -> None:
    command: Any = ROOT_COMMAND
    for word in words:
        command = command.commands[word]

    examples = re.findall(r"^ *Example: .*?sandberth ([^)\n]*)", command.help, re.MULTILINE)

    assert examples
    assert any(shlex.split(example)[: len(words)] == list(words) for example in examples), examples


@pytest.mark.slow
@pytest.mark.parametrize("arguments", [[], ["cluster"], ["flags"], ["list"], ["doctor"]])
def test_help_option_prints_usage_and_exits_with_0(arguments: list[str]) -> None:
    result = run(*arguments, "--help")

    assert result.returncode == 0
    assert "Usage: sandberth" in result.stdout


@pytest.mark.slow
@pytest.mark.parametrize("arguments", [[], ["run"], ["top"], ["flags", "set"]])
def test_help_shows_no_value_after_options_that_take_none(arguments: list[str]) -> None:
    text = run(*arguments, "--help").stdout

    assert re.search(r"-h, --help\n +Show this message", text)
    assert "<bool>" not in text


@pytest.mark.slow
def test_version_command_and_option_print_the_package_version() -> None:
    assert run("version", "--client").stdout == run("--version").stdout == f"sandberth {__version__}\n"
    assert json.loads(run("version", "--client", "--output", "json").stdout) == {"client": __version__}


def test_cli_output_escapes_characters_that_the_locale_cannot_encode() -> None:
    print_it = (
        "import typer; from sandberth.cli import root\n"
        "root.build_app = lambda _: lambda **_: typer.echo('✗ é'); root.main()"
    )
    latin = {**os.environ, "PYTHONIOENCODING": "latin-1", "PYTHONUTF8": "0"}

    done = subprocess.run([sys.executable, "-c", print_it], env=latin, capture_output=True, check=False, timeout=60)

    assert done.stdout == b"\\u2717 \xe9\n", done.stderr.decode()


@pytest.mark.slow
def test_version_command_without_a_kubeconfig_prints_the_client_version_and_a_warning() -> None:
    result = run("version", "--kubeconfig", "/nowhere/kubeconfig", "--output", "json")

    assert result.returncode == 0
    assert json.loads(result.stdout) == {"client": __version__}
    assert "/nowhere/kubeconfig" in result.stderr


@pytest.mark.slow
def test_unreachable_api_server_gives_one_error_line_with_the_server_url(tmp_path: Path) -> None:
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
def test_lease_duration_option_accepts_a_number_with_or_without_a_unit_including_zero(
    text: str, seconds: float
) -> None:
    assert lease_seconds(text) == seconds


@pytest.mark.parametrize("text", ["1s", "500ms", "11m", "-5", "soon", ""])
def test_lease_duration_option_rejects_too_short_too_long_and_malformed_values(text: str) -> None:
    with pytest.raises(typer.BadParameter):
        lease_seconds(text)


@pytest.mark.parametrize("words", ["box", "sandbox/box", "sandbox box", "Sandboxes.sandberth.dev/box"])
def test_sandbox_name_argument_accepts_the_same_forms_as_kubectl(words: str) -> None:
    assert name_of(words.split()) == "box"


@pytest.mark.parametrize("words", [("cluster",), *commands(ROOT_COMMAND)], ids=" ".join)
def test_help_has_examples_and_its_text_fills_80_columns(words, capsys):
    ROOT_COMMAND.main([*words, "--help"], "sandberth", standalone_mode=False, terminal_width=80)

    introduction, rest = capsys.readouterr().out.split("\nExamples:\n")
    _examples, _, options = rest.partition("\n\n")
    _usage, *paragraphs = introduction.split("\n\n")
    descriptions = re.findall(r"(?:^ {6}\S.*\n)+", options, re.MULTILINE)
    assert descriptions
    for text in paragraphs + descriptions:
        for line, following in pairwise(text.splitlines()):
            assert len(line) <= 80 < len(f"{line} {following.split()[0]}")


@pytest.mark.parametrize("group", [[], ["cluster"]])
def test_group_without_a_command_prints_its_help(run_in_process, group):
    result = run_in_process(*group)

    assert (result.returncode, result.stderr) == (2, "")
    assert "\nOptions:\n" in result.stdout


@pytest.mark.parametrize(
    ("command", "advice"), [("explain", "`sandberth explain q5 -n team`"), ("logs", "`q5 -n team`")]
)
def test_name_with_a_namespace_is_answered_with_the_right_form(run_in_process, command, advice):
    assert advice in run_in_process(command, "team/q5").stderr


A_SANDBOX = "apiVersion: sandberth.dev/v1alpha1\nkind: Sandbox\n"


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ("", "it is empty"),
        ("\ufeff# nothing\r\n---\r\n", "it is empty"),
        (f"{A_SANDBOX}---\n{A_SANDBOX}", "ask about one at a time"),
        ("apiVersion: v1\nkind: Pod\n", "check kind and apiVersion"),
    ],
)
def test_what_if_says_why_a_file_does_not_hold_one_sandbox(run_in_process, tmp_path, text, advice):
    file = tmp_path / "sandbox.yaml"
    file.write_text(text)

    assert advice in run_in_process("what-if", "-f", str(file)).stderr


@pytest.mark.parametrize("group", ["", "cluster", "flags"])
def test_summary_of_every_command_fits_on_one_line_of_an_80_column_terminal(group):
    root = ROOT_COMMAND
    members = (root.commands[group] if group else root).commands

    summaries = [command.help.split("\n\n")[0] for command in members.values() if not command.hidden]

    assert [summary for summary in summaries if len(summary) > 60] == []


@pytest.mark.parametrize("command", ["", "run", "cluster up"])
def test_short_help_option_prints_the_help(run_in_process, command):
    result = run_in_process(*command.split(), "-h")

    assert result.returncode == 0
    assert "Usage:" in result.stdout


@pytest.mark.parametrize("command", ["flags sett", "doctr", "cluster upp", "flags get alpha", "flags set alpha=1"])
def test_suggestion_is_not_followed_by_a_full_stop(run_in_process, command):
    result = run_in_process(*command.split())

    assert result.returncode == 2
    assert "did you mean" in result.stderr.lower()
    assert "?." not in result.stderr.replace(")", "")
