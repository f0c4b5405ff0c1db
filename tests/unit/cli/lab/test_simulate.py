import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from sandberth.cli.commands import build_app
from sandberth.cli.lab.simulate import ScenarioName
from sandberth.lab.sim.scenarios import SCENARIOS


def run(*arguments: str) -> tuple[int, str, str]:
    answer = CliRunner().invoke(build_app(), ["simulate", *arguments])
    return answer.exit_code, answer.stdout, answer.stderr


def parameters(*arguments: str) -> dict[str, Any]:
    code, output, errors = run("--output", "json", "--accounting", "reconciled", "--duration", "1", *arguments)
    assert code == 0, errors
    found: dict[str, Any] = json.loads(output)["parameters"]
    return found


@pytest.mark.slow
def test_simulate_without_options_prints_histograms_a_table_and_a_legend() -> None:
    code, output, errors = run()

    assert (code, errors) == (0, "")
    assert output.count("node 09 | ") == 4
    assert [line.split()[0] for line in output.splitlines() if line.count(".") == 3][:4] == [
        *("metrics", "in-progress", "optimistic", "reconciled"),
    ]
    assert "CV COUNT: spread of the number of sandboxes per node" in output


@pytest.mark.slow
def test_simulate_compares_node_hours_without_and_with_a_target_load_in_the_day_scenario(tmp_path: Path) -> None:
    short = ("--scenario", "day", "--duration", "900", "--measure-after", "0", "--target-load", "60")

    code, output, _ = run(*short, "--plot", str(tmp_path / "day.svg"))

    assert code == 0
    assert [line.split()[0] for line in output.splitlines()[1:4]] == ["VIEW", "optimistic", "optimistic+target"]
    assert "NODE-HOURS" in output
    assert "target load 60 %" in (tmp_path / "day.svg").read_text()


@pytest.mark.parametrize("option", ["--pool", "--images", "--node-failures"])
def test_simulate_rejects_what_it_cannot_combine_with_an_autoscaler(option: str) -> None:
    code, _, errors = run("--autoscaler", option, "1")

    assert code == 2
    assert "an autoscaler cannot be simulated" in errors


def test_simulate_scenario_option_offers_exactly_the_defined_scenarios() -> None:
    assert {name.value for name in ScenarioName} == set(SCENARIOS)


def test_simulate_option_overrides_one_setting_of_the_chosen_scenario_and_keeps_the_others() -> None:
    found = parameters("--scenario", "storm", "--nodes", "3", "--report-loss", "0", "--measure-after", "end")

    assert (found["scenario"], found["nodes"], found["report_loss"]) == ("storm", 3, 0)
    assert (found["lifetime"], found["rate"], found["projected_usage"]) == ("exp:60", 6, True)


def test_simulate_options_appear_in_the_json_parameters() -> None:
    found = parameters(
        *("--nodes", "4", "--node-cpu", "192,96", "--rate", "7", "--burst", "11", "--heartbeat", "5-10"),
        *("--heartbeat-phase", "staggered", "--create-latency", "exp:0.1", "--sandbox-cpu", "1,0.5"),
        *("--lifetime", "lognormal:3,0.5", "--self-exit", "0.25", "--exit-watch-delay", "none", "--usage-ratio", "0.5"),
        *("--replicas", "2", "--share-delay", "0.1", "--node-failures", "1", "--report-loss", "0.1"),
        *("--report-delay", "0.5-2", "--noise", "2", "--sample-size", "all", "--overcommit", "200", "--alpha", "0"),
        *("--sampler", "deck", "--projected-usage", "--seed", "5", "--repeat", "2"),
    )

    expected = {
        "nodes": 4, "node_cpu": [192, 96], "rate": 7, "burst": 11, "heartbeat": "5-10", "heartbeat_phase": "staggered",
        "create_latency": "exp:0.1", "sandbox_cpu": [1, 0.5], "lifetime": "lognormal:3,0.5", "self_exit": 0.25,
        "exit_watch_delay": "none", "usage_ratio": 0.5, "replicas": 2, "share_delay": "0.1", "node_failures": 1,
        "report_loss": 0.1, "report_delay": "0.5-2", "noise": 2, "sample_size": "all", "overcommit": 200, "alpha": 0,
        "sampler": "deck", "projected_usage": True, "seed": 5, "repeat": 2,
    }  # fmt: skip
    assert {name: found[name] for name in expected} == expected


def test_simulate_burst_option_disables_continuous_arrivals_unless_a_rate_is_also_given() -> None:
    assert parameters("--burst", "9")["rate"] == 0
    assert parameters("--burst", "9", "--rate", "1/node")["rate"] == 10
    assert parameters("--scenario", "churn", "--burst", "9", "--measure-after", "end")["rate"] == 0


def test_simulate_command_can_disable_the_projection_of_cpu_usage_between_node_reports() -> None:
    found = parameters("--scenario", "storm", "--no-projected-usage", "--nodes", "2", "--measure-after", "end")

    assert found["projected_usage"] is False


@pytest.mark.slow
def test_simulate_output_is_identical_for_the_same_seed() -> None:
    arguments = ("--scenario", "chaos", "--duration", "20", "--measure-after", "5", "--output", "json")

    first = run(*arguments)
    second = run(*arguments)
    other = run(*arguments, "--seed", "1")

    assert first[0] == 0
    assert first == second != other


@pytest.mark.parametrize(
    ("arguments", "named"),
    [
        (["--create-latency", "soon"], "--create-latency"),
        (["--lifetime", "2-1"], "ends before"),
        (["--accounting", "nope"], "nope"),
        (["--accounting", ""], "--accounting"),
        (["--sample-size", "0"], "--sample-size"),
        (["--heartbeat", "0"], "--heartbeat"),
        (["--rate", "2/s"], "--rate"),
        (["--rate", "-1"], "--rate"),
        (["--node-cpu", "192,"], "--node-cpu"),
        (["--sandbox-cpu", "0"], "--sandbox-cpu"),
        (["--scenario", "nope"], "--scenario"),
        (["--nodes", "0"], "--nodes"),
        (["--self-exit", "1.5"], "--self-exit"),
        (["--measure-after", "26"], "--measure-after"),
        (["--burst", "9", "--burst-seconds", "26"], "--burst-seconds"),
        (["--plot", "picture.pdf"], "--plot"),
    ],
)
def test_invalid_simulate_option_prints_one_line_and_exits_with_code_2(
    run_in_process, arguments: list[str], named: str
) -> None:
    done = run_in_process("simulate", *arguments)

    assert (done.returncode, done.stdout) == (2, "")
    assert len(done.stderr.splitlines()) == 1, done.stderr
    assert named in done.stderr


@pytest.mark.slow
def test_simulate_plot_option_writes_the_file_and_keeps_stdout_valid_json(tmp_path: Path) -> None:
    pytest.importorskip("matplotlib")

    code, output, errors = run("--output", "json", "--duration", "2", "--plot", str(tmp_path / "picture.svg"))

    assert code == 0
    assert json.loads(output)["runs"] == 1
    assert (tmp_path / "picture.svg").stat().st_size > 1000
    assert errors == f"picture: {tmp_path / 'picture.svg'}\n"


@pytest.mark.slow
def test_simulate_fails_before_running_if_the_plot_folder_is_missing(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "sandberth", "simulate", "--plot", str(tmp_path / "nowhere" / "picture.svg")]

    done = subprocess.run(command, capture_output=True, text=True, check=False)

    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr == f"sandberth: --plot: there is no folder {tmp_path / 'nowhere'}\n"


@pytest.mark.slow
@pytest.mark.parametrize("arguments", [["simulate", "--help"], ["simulate", "--duration", "1"]])
def test_simulate_does_not_import_cluster_or_plotting_libraries(arguments: list[str]) -> None:
    unwanted = ("kopf", "kubernetes", "aiohttp", "matplotlib", "cryptography")
    script = (
        "import sys; from typer.testing import CliRunner; from sandberth.cli.commands import build_app\n"
        "app = build_app(['simulate'])\n"
        f"answer = CliRunner().invoke(app, {arguments}); assert answer.exit_code == 0, answer.output\n"
        f"print([name for name in {unwanted} if name in sys.modules])"
    )

    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)

    assert done.stdout == "[]\n"


@pytest.mark.slow
def test_simulate_with_a_warm_pool_prints_pool_hits_and_start_times() -> None:
    _, output, _ = run("--burst", "40", "--pool", "30", "--create-latency", "2", "--claim-latency", "0.1")

    assert "reconciled 75.0% 30 10 0 0 0.100 2.000 2.000 2.000" in " ".join(output.split())


@pytest.mark.parametrize(
    ("arguments", "fix"), [("--pool 1 --replicas 2", "--replicas"), ("--claim-latency 1", "--pool")]
)
def test_simulate_error_for_invalid_warm_pool_options_names_the_option_to_change(arguments: str, fix: str) -> None:
    code, _, errors = run(*arguments.split())

    assert code == 2
    assert fix in errors


SHORT_EVALUATION = ("--scenario", "evaluation", "--duration", "30", "--measure-after", "0")


@pytest.mark.parametrize(
    ("arguments", "results"),
    [
        ("", ["optimistic", "optimistic+locality"]),
        ("--image-locality", ["optimistic+locality"]),
        ("--no-image-locality", ["optimistic"]),
        ("--no-image-locality --accounting all", ["metrics", "in-progress", "optimistic", "reconciled"]),
    ],
)
def test_simulate_runs_the_evaluation_scenario_with_and_without_image_locality_by_default(arguments, results):
    _, output, _ = run(*SHORT_EVALUATION, "--output", "json", *arguments.split())

    assert list(json.loads(output)["results"]) == results


@pytest.mark.slow
def test_simulate_prints_and_plots_image_pull_statistics_if_images_are_simulated(tmp_path):
    pytest.importorskip("matplotlib")
    arguments = "--nodes 1 --burst 4 --group-size 4 --images 1 --pull-seconds 7 --accounting optimistic"

    _, output, _ = run(*arguments.split(), "--plot", str(tmp_path / "picture.svg"))

    assert "optimistic+locality 1 7.0 7.0 1.000 4 0" in " ".join(output.split())
    assert ">7.0 s<" in (tmp_path / "picture.svg").read_text()


@pytest.mark.parametrize(
    ("arguments", "fix"),
    [
        ("--scenario evaluation --pool 1", "--pool"),
        ("--scenario evaluation --replicas 2", "--replicas"),
        ("--scenario evaluation --node-failures 1", "--node-failures"),
        ("--scenario evaluation --exit-watch-delay none", "--exit-watch-delay"),
        ("--no-image-locality", "--images"),
        ("--pull-seconds 1", "--images"),
    ],
)
def test_simulate_error_for_an_unsupported_combination_of_image_options_names_the_option_to_change(arguments, fix):
    code, _, errors = run(*arguments.split())

    assert code == 2
    assert fix in errors


def test_simulate_replays_a_traces_file_for_each_memory_size(tmp_path):
    (tmp_path / "traces.json").write_text(json.dumps([{"mib": [512] * 100}]))
    arguments = "--scenario memory --nodes 1 --duration 50 --node-memory 4Gi --memory-scale 2 --memory 1Gi,512Mi"

    _, output, _ = run(*arguments.split(), "--traces", str(tmp_path / "traces.json"))

    assert "1Gi 0 0.0% 0.0% 4.0 4 100% optimistic 512Mi 0 100.0% 0.0% 0.0 0 0%" in " ".join(output.split())


def test_simulate_memory_scenario_applies_the_ceiling_option_and_repeats_itself_for_a_seed():
    arguments = "--scenario memory --duration 60 --memory 512Mi-4Gi --memory-ceiling 10 --output json"

    first, second, other = (json.loads(run(*arguments.split(), "--seed", seed)[1]) for seed in "001")

    assert first["replays"] == second["replays"] != other["replays"]
    assert first["parameters"]["memory_ceiling"] == 10
    assert first["replays"][0]["most_on_a_node"] < 20


@pytest.mark.parametrize(
    ("arguments", "fix"),
    [
        ("--memory 1Gi", "needs --scenario memory"),
        ("--scenario memory --pool 1", "--pool"),
        ("--scenario memory --memory 4Gi-1Gi", "smaller size first"),
        ("--scenario memory --memory 512", "at least 1Mi"),
        ("--scenario memory --memory 1Gi-", "at least 1Mi"),
        ("--scenario memory --memory 64Gi", "--node-memory"),
        ("--scenario memory --memory-scale nan", "--memory-scale"),
        ("--scenario memory --traces missing.json", "No such file"),
        ("--traces missing.json", "needs --scenario memory or cpu"),
        ("--cpu-ceiling 90", "needs --scenario cpu"),
        ("--scenario memory --workload mixed", "needs --scenario cpu"),
        ("--scenario cpu --memory 1Gi", "needs --scenario memory"),
        ("--scenario cpu --accounting all", "no effect in the scenario cpu"),
        ("--scenario cpu --workload builds", "not one of mixed, one-namespace"),
        ("--scenario cpu --overcommit 10", "at least 100"),
    ],
)
def test_simulate_error_for_invalid_replay_options_names_the_fix(arguments, fix):
    code, _, errors = run(*arguments.split())

    assert code == 2
    assert fix in " ".join(errors.replace("│", "").split())


def test_simulate_cpu_scenario_replays_the_cores_of_a_traces_file_up_to_the_size_of_an_agent(tmp_path):
    (tmp_path / "traces.json").write_text(json.dumps([{"cores": [3] * 10}]))
    arguments = "--scenario cpu --nodes 1 --workload first-burst"

    _, output, _ = run(*arguments.split(), "--traces", str(tmp_path / "traces.json"))

    assert "pods-quarter 100.0% 0.0 38 first-burst pods-ideal 0.0% 14.0 40" in " ".join(output.split())


@pytest.mark.slow
def test_simulate_cpu_scenario_applies_the_ceiling_option_and_repeats_itself_for_a_seed():
    arguments = "--scenario cpu --nodes 1 --workload first-burst --output json --cpu-ceiling"

    first, second, low = (json.loads(run(*arguments.split(), percent)[1]) for percent in ("100", "100", "5"))

    assert first == second
    assert low["parameters"]["cpu_ceiling"] == 5
    assert [row["run_as"] for row in low["replays"] if row not in first["replays"]] == ["sandboxes+ceiling"]
