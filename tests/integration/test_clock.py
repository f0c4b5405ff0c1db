"""Wall clock changes while the operator runs: shutdown times follow the clock, and durations ignore it."""

import sys
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from sandberth.cluster.local import LocalCluster
from tests.integration.bed import Objects, OperatorProgram, wait_for
from tests.integration.berths import Berths, berths_in, condition
from tests.integration.boxes import Boxes, plays, ready_pod
from tests.integration.hand_reporter import HandReporter

pytestmark = pytest.mark.integration

HOUR = 3600
ENDS = plays(exit="0", exit_after="200ms")
# The system clock cannot be set for one process, so this wrapper adds an offset to time.time.
SETTABLE = """
import runpy, sys, time
from pathlib import Path
step, told = Path(sys.argv.pop(1)), time.time
time.time = lambda: told() + float(step.read_text())
runpy.run_module("sandberth", run_name="__main__", alter_sys=True)
"""
Step = Callable[[float], None]


@pytest.fixture
def step(operator: OperatorProgram, tmp_path: Path) -> Iterator[Step]:
    """A function that offsets the operator's wall clock by some seconds and waits until the operator notices."""
    usual, file = operator.command, tmp_path / "step"

    def noticed() -> int:
        return operator.log.read_text().count("The clock jumped")

    def put(seconds: float) -> None:
        before, replacement = noticed(), file.with_suffix(".new")
        replacement.write_text(str(seconds))
        replacement.replace(file)
        wait_for(lambda: noticed() > before, what="the operator has noticed")

    file.write_text("0")
    operator.kill()
    operator.command = [sys.executable, "-c", SETTABLE, str(file), *usual[usual.index("operator") :]]
    operator.restart()
    yield put
    operator.kill()
    operator.command = usual
    operator.restart()


@pytest.fixture
def boxes(objects: Objects, home: str, step: Step) -> Boxes:
    return Boxes(objects, home)


@pytest.fixture
def berths(
    cluster: LocalCluster, objects: Objects, home: str, operator: OperatorProgram, step: Step
) -> Iterator[Berths]:
    with berths_in(cluster, objects, home, operator) as berths:
        yield berths


def at(seconds: float) -> str:
    """Return the real time this many seconds from now, as a timestamp."""
    return (datetime.now(UTC) + timedelta(seconds=seconds)).strftime("%Y-%m-%dT%H:%M:%SZ")


@pytest.mark.parametrize("seconds", [HOUR, -HOUR])
def test_wall_clock_jump_leaves_existing_sandboxes_unchanged_and_new_ones_run(
    boxes: Boxes, step: Step, seconds: float
) -> None:
    boxes.apply("runs")
    boxes.apply("starts", annotations=plays(pending="true"))
    boxes.apply("waits", placement={"nodeSelector": {"example.com/no-such": "node"}})
    boxes.has_phase("Running", "runs")
    boxes.has_phase("Starting", "starts")
    boxes.has_reason("Placed", "NoEligibleNode", "waits")
    before = [(boxes.pod(name) or {"metadata": {}})["metadata"].get("uid") for name in ("runs", "starts", "waits")]

    step(seconds)
    for name in ("runs", "starts", "waits"):
        boxes.patch(name, metadata={"labels": {"touched": "yes"}})  # This triggers another reconcile.
    boxes.apply("later")
    boxes.apply("ends", annotations=ENDS)

    ready_pod(boxes, "later")
    boxes.has_phase("Succeeded", "ends")
    after = [(boxes.pod(name) or {"metadata": {}})["metadata"].get("uid") for name in ("runs", "starts", "waits")]
    assert after == before
    assert [boxes.status(name)["phase"] for name in ("runs", "starts", "waits")] == ["Running", "Starting", "Pending"]


@pytest.mark.parametrize("seconds", [HOUR, -HOUR])
def test_start_deadline_ignores_wall_clock_changes(boxes: Boxes, step: Step, seconds: float) -> None:
    pending = plays(pending="true")
    for name in ("short", "long"):
        boxes.apply(name, lifetime={"startDeadlineSeconds": 600}, annotations=pending)
    for name in ("short", "long"):
        boxes.has_phase("Starting", name)

    step(seconds)
    boxes.patch("short", spec={"lifetime": {"startDeadlineSeconds": 1}})

    boxes.has_phase("Failed", "short")
    assert boxes.reason("Finished", "short") == "StartDeadlineExceeded"
    assert boxes.status("long")["phase"] == "Starting"


def test_sandbox_expires_when_a_clock_correction_passes_its_shutdown_time(boxes: Boxes, step: Step) -> None:
    step(-HOUR)
    boxes.apply(lifetime={"shutdownTime": at(-60)})
    ready_pod(boxes)

    step(0)

    boxes.has_phase("Succeeded")
    assert boxes.reason("Finished") == "Expired"


@pytest.mark.soak
def test_setting_the_clock_back_postpones_the_shutdown_time_until_the_clock_is_corrected(
    boxes: Boxes, step: Step
) -> None:
    boxes.apply(lifetime={"shutdownTime": at(20)})
    boxes.apply("clock", annotations=plays(exit="0", exit_after="21s"))
    ready_pod(boxes)

    step(-HOUR)
    boxes.has_phase("Succeeded", "clock", seconds=60)
    assert boxes.status()["phase"] == "Running"
    step(0)

    boxes.has_phase("Succeeded")


def test_ttl_after_finished_is_not_delayed_by_a_kubelet_clock_that_is_ahead(boxes: Boxes, step: Step) -> None:
    step(-HOUR)
    boxes.apply(lifetime={"ttlSecondsAfterFinished": 1}, annotations=ENDS)

    boxes.is_gone()


def test_node_report_age_ignores_wall_clock_changes(
    berths: Berths, objects: Objects, operator: OperatorProgram, step: Step
) -> None:
    node = berths.add_node()
    HandReporter(berths, objects, operator).report(node, 1, 1, "1")

    step(HOUR)
    berths.apply("box")
    status = berths.running("box")

    assert "no fresh report" not in condition(status, "Placed")["message"]
    (candidate,) = status["placement"]["candidates"]
    assert candidate["reportAgeSeconds"] < 60
    wait_for(lambda: condition((berths.capacity(node) or {}).get("status") or {}, "Fresh").get("status") == "True", 40)
