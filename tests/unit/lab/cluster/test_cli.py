import subprocess
import sys
from pathlib import Path

import pytest
from typer.testing import CliRunner

from sandberth.cli.lab.cluster import app
from sandberth.lab.cluster.places import KIND_STATE_FILE, cluster_directory


@pytest.fixture
def cli(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> CliRunner:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    return CliRunner()


@pytest.mark.parametrize("command", ["up", "down", "status", "env", "build", "image", "load"])
def test_help_of_each_cluster_subcommand_shows_an_example(cli: CliRunner, command: str) -> None:
    answer = cli.invoke(app, [command, "--help"])

    assert answer.exit_code == 0
    assert f"sandberth cluster {command}" in " ".join(answer.output.split("Examples:")[1].split())


@pytest.mark.parametrize(
    "arguments",
    [
        ["up", "--nodes", "-1"],
        ["up", "--name", "No/Name"],
        ["up", "--node-cpu", "lots"],
        ["up", "--node-memory", "512GB"],
        ["up", "--node-pods", "0"],
        ["status", "--output", "xml"],
        ["up", "--provider", "cloud"],
        ["up", "--provider", "kind", "--node-cpu", "4"],
        ["up", "--provider", "kind", "--no-audit"],
        ["up", "--samples"],
        ["up", "--gateway"],
        ["up", "--provider", "kind", "--gateway", "--no-operator"],
        ["up", "--node-image", "own"],
    ],
)
def test_cluster_command_exits_with_2_on_invalid_options(cli: CliRunner, arguments: list[str]) -> None:
    assert cli.invoke(app, arguments).exit_code == 2


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["env", "--name", "x"], "sandberth: there is no cluster x; start it with: sandberth cluster up --name x\n"),
        (
            ["env", "--name", "x", "--provider", "kind"],
            "sandberth: there is no cluster x; start it with: sandberth cluster up --provider kind --name x\n",
        ),
        (
            ["load", "image", "--name", "x"],
            "sandberth: there is no kind cluster x; start it with: sandberth cluster up --provider kind --name x\n",
        ),
    ],
)
def test_cluster_command_prints_one_error_line_and_exits_with_1_if_the_cluster_does_not_exist(
    cli: CliRunner, arguments: list[str], message: str
) -> None:
    answer = cli.invoke(app, arguments)

    assert (answer.exit_code, answer.stdout, answer.stderr) == (1, "", message)


def test_status_of_a_missing_cluster_prints_down_and_exits_with_1(cli: CliRunner) -> None:
    answer = cli.invoke(app, ["status", "--output", "json"])

    assert answer.exit_code == 1
    assert '"state": "down"' in answer.stdout


def test_cluster_down_succeeds_if_the_cluster_does_not_exist(cli: CliRunner) -> None:
    answer = cli.invoke(app, ["down"])

    assert (answer.exit_code, answer.stdout) == (0, "there is no cluster default\n")


@pytest.mark.parametrize(("command", "exit_code"), [("down", 0), ("status", 1), ("env", 1), ("load image", 1)])
@pytest.mark.parametrize(("existing", "suggested"), [(["a"], "a"), (["a", "b"], "NAME")])
def test_command_for_a_missing_cluster_names_the_existing_ones_and_how_to_choose_one(
    cli: CliRunner, command: str, exit_code: int, existing: list[str], suggested: str
) -> None:
    (cluster_directory("removed") / "logs").mkdir(parents=True)
    for name in existing:
        cluster_directory(name).mkdir()
        (cluster_directory(name) / KIND_STATE_FILE).touch()

    answer = cli.invoke(app, command.split())

    assert answer.exit_code == exit_code
    assert f"; for the existing cluster {' or '.join(existing)}, run: " in answer.output
    assert answer.output.endswith(f" cluster {command} --name {suggested}\n")


def test_importing_the_cluster_commands_loads_no_slow_library() -> None:
    script = (
        "import sys, sandberth.cli.lab.cluster; "
        "print([m for m in ('kopf', 'kubernetes', 'cryptography', 'aiohttp', 'yaml') if m in sys.modules])"
    )

    answer = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)

    assert answer.stdout == "[]\n"


def test_kind_cluster_up_says_how_to_install_docker_if_docker_is_missing(
    cli: CliRunner, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))

    answer = cli.invoke(app, ["up", "--provider", "kind"])

    assert (answer.exit_code, answer.stdout) == (1, "")
    assert len(answer.stderr.splitlines()) == 1
    assert "there is no docker on PATH: install it (on Debian and Ubuntu: apt-get install docker.io)" in answer.stderr


def test_kind_cluster_up_says_to_start_docker_if_the_daemon_is_unreachable(
    cli: CliRunner, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    docker = tmp_path / "docker"
    docker.write_text("#!/bin/sh\necho 'Cannot connect to the Docker daemon' >&2\nexit 1\n")
    docker.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")

    answer = cli.invoke(app, ["up", "--provider", "kind"])

    assert (answer.exit_code, answer.stdout) == (1, "")
    assert len(answer.stderr.splitlines()) == 1
    assert "(docker version --format failed: Cannot connect to the Docker daemon): start it" in answer.stderr


def write_cluster_state(cache: Path, name: str, state_file: str) -> None:
    folder = cache / "sandberth" / "clusters" / name
    folder.mkdir(parents=True)
    (folder / state_file).write_text("{}")


def test_cluster_up_and_down_do_not_treat_a_kind_cluster_as_a_local_cluster(cli: CliRunner, tmp_path: Path) -> None:
    write_cluster_state(tmp_path, "real", "kind.json")

    asked = cli.invoke(app, ["down", "--name", "real", "--provider", "local"])
    started = cli.invoke(app, ["up", "--name", "real"])

    assert asked.stderr == "sandberth: cluster real is a kind cluster, not local\n"
    assert started.stderr == "sandberth: real is a kind cluster; take it down first, or choose another name\n"
    assert (tmp_path / "sandberth/clusters/real/kind.json").exists()
