"""Tests the options, usage errors and imports of `sandberth reporter`."""

import re
import subprocess
import sys

import pytest
import typer

from sandberth.cli.common.durations import duration_seconds

PROGRAM = (
    "import sys; from sandberth.cli.root import main\n"
    "try: main()\n"
    "except SystemExit as end: code = end.code or 0\n"
    "print({'aiohttp', 'kopf', 'kubernetes'} & sys.modules.keys()); sys.exit(code)"
)


def run(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-c", PROGRAM, *arguments], capture_output=True, text=True, check=False, timeout=60
    )


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("20s", 20),
        ("500ms", 0.5),
        ("1m", 60),
        ("1h", 3600),
        ("7", 7),
        ("0.5", 0.5),
        (" 2s ", 2),
        ("1h30m", 5400),
        ("1m0.5s", 60.5),
    ],
)
def test_reporter_parses_durations_into_seconds(text: str, seconds: float) -> None:
    assert duration_seconds(text) == seconds


@pytest.mark.parametrize("text", ["", "s", "-1s", "1 s", "20x", "nan", "99ms", "0", "25h", "1h30", "23h61m", "٣s"])
def test_reporter_rejects_malformed_or_out_of_range_durations(text: str) -> None:
    with pytest.raises(typer.BadParameter):
        duration_seconds(text)


@pytest.mark.slow
def test_reporter_help_lists_the_options_and_imports_no_api_client() -> None:
    result = run("reporter", "--help")

    assert result.returncode == 0
    for option in (
        "--source",
        "--interval",
        "--usage",
        "--phase",
        "--kubeconfig",
        "SANDBERTH_INTERVAL",
        "SIGUSR1",
        "--node-name",
    ):
        assert option in result.stdout
    assert {"SANDBERTH_INTERVAL", "SIGUSR1"} <= set(re.findall(r"[\w-]+", result.stdout))
    assert result.stdout.endswith("set()\n")


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ([], "--source kubelet needs --node-name"),
        (
            ["--node-name", "n", "--kubelet-insecure-tls", "--kubelet-ca", "x.crt"],
            "--kubelet-insecure-tls and --kubelet-ca exclude each other",
        ),
    ],
)
@pytest.mark.slow
def test_kubelet_reporter_rejects_missing_or_conflicting_options(arguments: list[str], text: str) -> None:
    result = run("reporter", "--source", "kubelet", *arguments)

    assert result.returncode == 2
    assert text in result.stderr


@pytest.mark.slow
def test_kubelet_reporter_prints_one_error_line_for_a_missing_kubeconfig() -> None:
    result = run("reporter", "--source", "kubelet", "--node-name", "n", "--kubeconfig", "/nowhere/config")

    assert result.returncode == 1
    assert result.stderr == "sandberth: /nowhere/config: cannot be read: No such file or directory\n"


@pytest.mark.slow
def test_reporter_exits_with_code_2_for_an_invalid_interval() -> None:
    assert run("reporter", "--interval", "soon").returncode == 2
