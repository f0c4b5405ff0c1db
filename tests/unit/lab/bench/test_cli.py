import json
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from sandberth.cli.commands import build_app
from sandberth.lab.bench import measuring
from sandberth.lab.bench.parameters import Arrivals, BenchParameters
from sandberth.lab.bench.plot import save_plot
from sandberth.lab.bench.results import lines
from sandberth.lab.bench.session import Surroundings
from sandberth.lab.bench.summary import Run
from tests.unit.bench_builders import a_record, a_run

GOOD = [a_run([a_record("a"), a_record("b", node="node-2")]), a_run([a_record("c", begin=1.0)], target="pod")]


@pytest.fixture
def recorded_runs(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> list[BenchParameters]:
    """Record the parameters of each benchmark run and return fixed results. With seed 13, an object is never ready."""
    found: list[BenchParameters] = []

    async def run(
        _access: Any, parameters: BenchParameters, _display: Any, show: Any, _pids: Any, *, clean: bool, reporter: Any
    ) -> Surroundings:
        assert not clean
        assert reporter is None
        found.append(parameters)
        for each in GOOD if parameters.seed != 13 else [a_run([a_record(ready=None)])]:
            show(each)
        return Surroundings("v1.36.3", {}, 2, (0.1, 0.1, 0.1), ["a note"])

    kubeconfig = tmp_path / "kubeconfig"
    cluster = {"name": "c", "cluster": {"server": "http://127.0.0.1:1"}}
    context = {"name": "c", "context": {"cluster": "c"}}
    kubeconfig.write_text(json.dumps({"current-context": "c", "clusters": [cluster], "contexts": [context]}))
    monkeypatch.setenv("KUBECONFIG", str(kubeconfig))
    monkeypatch.setattr(measuring, "run_benchmark", run)
    return found


def run(*arguments: str) -> tuple[int, str, str]:
    answer = CliRunner().invoke(build_app(), ["bench", *arguments])
    return answer.exit_code, answer.stdout, answer.stderr


@pytest.mark.slow
def test_successful_bench_prints_results_and_saves_summary_records_and_plots(
    recorded_runs: list[BenchParameters], tmp_path: Path
) -> None:
    pytest.importorskip("matplotlib")
    folder = tmp_path / "new"

    code, output, _ = run("--output-dir", str(folder), "--compare", "sandbox,pod", "--cpu", "100m,1")

    assert code == 0
    assert recorded_runs == [BenchParameters(targets=("sandbox", "pod"), cpu=("100m", "1"))]
    assert "created to placed, p99 ms" in output
    assert sorted(path.name for path in folder.iterdir()) == ["bench.json", "bench.jsonl", "bench.png", "bench.svg"]
    content = json.loads((folder / "bench.json").read_text())
    assert set(content["medians"]["runs"]) == {"sandbox", "pod"}
    assert content["notes"] == ["a note"]
    assert len((folder / "bench.jsonl").read_text().splitlines()) == 3


@pytest.mark.slow
def test_bench_options_are_passed_to_the_run_as_parameters(
    recorded_runs: list[BenchParameters], tmp_path: Path
) -> None:
    options = (
        "--target pod --count 7 --rate 2.5 --arrivals poisson --concurrency 3 --lifetime exp:2 --namespace here "
        "--nodes-selector pool=x,zone=y --memory 1Gi --image i --repeat 2 --singles 4 --probes 5 "
        "--ready-when condition:Up --process me=1 --deadline 1m --seed 3 --no-requests"
    )

    code, _, errors = run(*options.split(), "--output-dir", str(tmp_path))

    assert code == 0, errors
    assert recorded_runs == [
        BenchParameters(
            targets=("pod",),
            count=7,
            rate=2.5,
            arrivals=Arrivals.POISSON,
            concurrency=3,
            lifetime="exp:2",
            namespace="here",
            node_labels={"pool": "x", "zone": "y"},
            memory="1Gi",
            image="i",
            repeat=2,
            singles=4,
            probes=5,
            ready_when="condition:Up",
            deadline_seconds=60.0,
            seed=3,
            processes=("me=1",),
            no_requests=True,
        )
    ]


@pytest.mark.slow
def test_bench_exits_with_1_and_saves_results_if_an_object_misses_the_deadline(
    recorded_runs: list[BenchParameters], tmp_path: Path
) -> None:
    code, _, errors = run("--output-dir", str(tmp_path), "--seed", "13")

    assert code == 1
    assert "sandberth: sandbox, burst 1: 1 of 1 did not run before the deadline" in errors
    assert json.loads((tmp_path / "bench.json").read_text())["runs"][0]["lost"] == 1


@pytest.mark.slow
def test_bench_json_output_equals_the_saved_json_file(recorded_runs: list[BenchParameters], tmp_path: Path) -> None:
    _, output, _ = run("--output-dir", str(tmp_path), "--output", "json")

    assert json.loads(output) == json.loads((tmp_path / "bench.json").read_text())


def test_bench_without_matplotlib_succeeds_and_prints_the_install_command(
    recorded_runs: list[BenchParameters], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "matplotlib", None)

    code, output, _ = run("--output-dir", str(tmp_path))

    assert code == 0
    assert "pip install 'sandberth[plot]'" in output


@pytest.mark.parametrize(
    "arguments",
    [
        "--burst --rate 5",
        "--count 0",
        "--no-requests --compare sandbox,pod",
        "--cpu x",
        "--cpu 0",
        "--memory lots",
        "--lifetime soon",
        "--namespace kube-system",
        "--namespace sandberth-system",
        "--namespace A_B",
        "--nodes-selector pool",
        "--nodes-selector a!=b",
        "--ready-when maybe",
        "--deadline soon",
        "--background 0-96",
        "--keep",
        "--as-tenant",
        "--scheduler-rate-limit",
        "--flag a=b",
        "--bed x --background 9-1",
        "--bed x --flag no-such-flag=1",
        "--bed x --flag best-of-k-sample-size=0",
    ],
)
def test_bench_exits_with_2_on_invalid_options_before_any_run_starts(
    recorded_runs: list[BenchParameters], arguments: str
) -> None:
    assert run(*arguments.split())[0] == 2
    assert recorded_runs == []


@pytest.mark.parametrize(
    ("option", "value"),
    [
        ("--target", ""),
        ("--compare", ","),
        ("--cpu", "x"),
        ("--memory", "lots"),
        ("--nodes-selector", "pool"),
        ("--ready-when", "maybe"),
        ("--deadline", "soon"),
        ("--report-interval", "soon"),
        ("--background", "9-1"),
    ],
)
def test_bench_error_for_an_invalid_value_names_the_option(
    recorded_runs: list[BenchParameters], option: str, value: str
) -> None:
    code, _, errors = run("--bed", "x", option, value)

    assert (code, recorded_runs) == (2, [])
    assert f"Invalid value for '{option}'" in " ".join(errors.replace("│", " ").split())


def test_bench_prints_one_error_line_and_exits_with_1_if_the_cluster_is_unreachable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.socket() as held:  # The socket is bound but does not listen, so connections are refused.
        held.bind(("127.0.0.1", 0))
        cluster = {"name": "c", "cluster": {"server": f"http://127.0.0.1:{held.getsockname()[1]}"}}
        context = {"name": "c", "context": {"cluster": "c"}}
        kubeconfig = tmp_path / "kubeconfig"
        kubeconfig.write_text(json.dumps({"current-context": "c", "clusters": [cluster], "contexts": [context]}))

        code, _, errors = run("--kubeconfig", str(kubeconfig), "--output-dir", str(tmp_path))

    assert code == 1
    assert "does not respond" in errors
    assert len(errors.splitlines()) == 1


def test_bench_saves_for_each_object_when_it_reached_each_lifecycle_step() -> None:
    line = json.loads(lines(GOOD[0]).splitlines()[0])

    assert (line["target"], line["kind"], line["repeat"], line["name"]) == ("sandbox", "burst", 0, "a")
    stages = ("due", "submitted", "created", "pod_created", "placed", "running", "ready", "deleted", "gone")
    assert all(stage in line for stage in stages)
    assert (line["placed"], line["gone"], line["node"]) == (0.1, None, "node-1")


@pytest.mark.slow
def test_bench_draws_identical_plots_from_the_same_results(tmp_path: Path) -> None:
    pytest.importorskip("matplotlib")
    runs: list[Run] = [*GOOD, a_run([a_record(placed=None, node="")], kind="singles"), a_run([])]

    first = [path.read_bytes() for path in save_plot(runs, tmp_path)]
    second = [path.read_bytes() for path in save_plot(runs, tmp_path)]

    assert first == second


@pytest.mark.slow
def test_bench_help_imports_no_slow_library() -> None:
    slow = ("kopf", "kubernetes", "aiohttp", "matplotlib", "cryptography", "yaml", "uvloop")
    script = (
        "import sys; from typer.testing import CliRunner; from sandberth.cli.commands import build_app\n"
        "app = build_app(['bench'])\n"
        "answer = CliRunner().invoke(app, ['bench', '--help']); assert answer.exit_code == 0, answer.output\n"
        f"print([name for name in {slow} if name in sys.modules])"
    )

    answer = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)

    assert answer.stdout == "[]\n"


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--pool 3", "--pool requires"),
        ("--target warm --pool-file p.yaml", "--pool-file requires"),
        ("--on-claim /pause", "--on-claim requires"),
        ("--target warm --cpu 1,2", "--cpu takes one size"),
        ("--target warm --probes 1", "--probes run in"),
    ],
)
def test_bench_rejects_conflicting_or_incomplete_warm_pool_options(
    recorded_runs: list[BenchParameters], options: str, message: str
) -> None:
    code, _, errors = run(*options.split())

    assert (code, recorded_runs) == (2, [])
    assert message in errors
