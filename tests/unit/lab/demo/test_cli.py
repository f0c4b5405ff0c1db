import subprocess
import sys
from pathlib import Path

import pytest
from typer.testing import CliRunner

from sandberth.cli.commands import build_app
from sandberth.lab.demo import runner
from sandberth.lab.demo.parameters import DemoParameters
from sandberth.lab.demo.plot import save_plot
from sandberth.lab.demo.statistics import BurstResult
from tests.support.lab import an_outcome

GOOD = [an_outcome("off", (10, 90, 10, 90)), an_outcome("optimistic"), an_outcome("reconciled")]


@pytest.fixture
def recorded_runs(monkeypatch: pytest.MonkeyPatch) -> list[DemoParameters]:
    """Record the parameters of each demo run and return fixed results. Seed 13 adds a failure."""
    recorded: list[DemoParameters] = []

    def fake_demo(
        parameters: DemoParameters, _display: object, show: runner.Show
    ) -> tuple[list[BurstResult], list[str]]:
        recorded.append(parameters)
        for outcome in GOOD:
            show(outcome)
        return GOOD, ["off: no overloaded nodes"] if parameters.seed == 13 else []

    monkeypatch.setattr("sandberth.cli.lab.demo.run_bursts", fake_demo)
    return recorded


def run(*arguments: str) -> tuple[int, str, str]:
    answer = CliRunner().invoke(build_app(), ["demo", *arguments])
    return answer.exit_code, answer.stdout, answer.stderr


@pytest.mark.slow
def test_successful_demo_prints_results_and_saves_json_and_plots(
    recorded_runs: list[DemoParameters], tmp_path: Path
) -> None:
    pytest.importorskip("matplotlib")

    code, output, _ = run("--output-dir", str(tmp_path / "new"), "--keep")

    assert code == 0
    assert recorded_runs == [DemoParameters(keep=True)]
    assert "max 90, min 10, CV of counts 0.800" in output
    assert "sandberth cluster down --name demo" in output
    assert sorted(path.name for path in (tmp_path / "new").iterdir()) == ["demo.json", "demo.png", "demo.svg"]


@pytest.mark.slow
def test_demo_exits_with_1_if_no_node_is_overloaded_in_the_baseline_run_that_has_load_accounting_off(
    recorded_runs: list[DemoParameters], tmp_path: Path
) -> None:
    code, _, errors = run("--output-dir", str(tmp_path), "--seed", "13", "--count", "200", "--rate", "8")

    assert (code, errors) == (1, "sandberth: off: no overloaded nodes\n")
    assert (tmp_path / "demo.json").exists()


def test_demo_without_matplotlib_succeeds_and_prints_the_install_command(
    recorded_runs: list[DemoParameters], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "matplotlib", None)

    code, output, _ = run("--output-dir", str(tmp_path))

    assert code == 0
    assert "pip install 'sandberth[plot]'" in output


@pytest.mark.parametrize(
    "arguments", [["--settings", "off,nothing"], ["--count", "0"], ["--rate", "0"], ["--interval", "soon"]]
)
def test_demo_exits_with_2_on_invalid_options(recorded_runs: list[DemoParameters], arguments: list[str]) -> None:
    assert run(*arguments)[0] == 2
    assert recorded_runs == []


@pytest.mark.parametrize("folder", ["file/below", "/proc/self"])  # Not even root can create a file in /proc.
def test_demo_reports_an_unwritable_output_directory_before_starting(
    recorded_runs: list[DemoParameters], tmp_path: Path, folder: str
) -> None:
    (tmp_path / "file").write_text("")

    code, _, errors = run("--output-dir", str(tmp_path / folder))

    assert code == 1
    assert errors.startswith("sandberth: --output-dir: ")
    assert recorded_runs == []


@pytest.mark.slow
def test_demo_plot_is_identical_for_identical_results(tmp_path: Path) -> None:
    pytest.importorskip("matplotlib")

    first = [path.read_bytes() for path in save_plot(DemoParameters(), GOOD, tmp_path)]
    second = [path.read_bytes() for path in save_plot(DemoParameters(), GOOD, tmp_path)]

    assert first == second


@pytest.mark.slow
def test_demo_help_imports_no_slow_library() -> None:
    slow = ("kopf", "kubernetes", "aiohttp", "matplotlib", "cryptography", "yaml")
    script = (
        "import sys; from typer.testing import CliRunner; from sandberth.cli.commands import build_app\n"
        "app = build_app(['demo'])\n"
        "answer = CliRunner().invoke(app, ['demo', '--help']); assert answer.exit_code == 0, answer.output\n"
        f"print([name for name in {slow} if name in sys.modules])"
    )

    answer = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)

    assert answer.stdout == "[]\n"
