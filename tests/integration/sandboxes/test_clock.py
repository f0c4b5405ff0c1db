"""Tests wall clock changes while the operator runs: shutdown times follow the clock, and durations ignore it."""

import sys
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from sandberth.lab.cluster.local import LocalCluster
from tests.integration.support.harness import Objects, OperatorProgram, wait_for
from tests.integration.support.manual_reporter import ManualReporter
from tests.integration.support.node_group import NodeGroup, condition, node_group_in
from tests.integration.support.sandboxes import Sandboxes, ready_pod, simulate

pytestmark = pytest.mark.integration

HOUR = 3600
ENDS = simulate(exit="0", exit_after="200ms")
# The system clock cannot be set for one process, so SETTABLE runs the operator with an offset added to time.time.
SETTABLE = """
import runpy, sys, time
from pathlib import Path
step, real_time = Path(sys.argv.pop(1)), time.time
time.time = lambda: real_time() + float(step.read_text())
runpy.run_module("sandberth", run_name="__main__", alter_sys=True)
"""
Step = Callable[[float], None]


@pytest.fixture(scope="module")
def offset_file(operator: OperatorProgram, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The file with the seconds by which the operator's wall clock is wrong."""
    usual = operator.command
    file = tmp_path_factory.mktemp("clock") / "step"
    file.write_text("0")
    operator.kill()
    operator.command = [sys.executable, "-c", SETTABLE, str(file), *usual[usual.index("operator") :]]
    operator.restart()
    yield file
    operator.kill()
    operator.command = usual
    operator.restart()


@pytest.fixture
def step(operator: OperatorProgram, offset_file: Path) -> Iterator[Step]:
    """A function that offsets the operator's wall clock by some seconds and waits until the operator notices."""

    def noticed() -> int:
        return operator.log.read_text().count("The clock jumped")

    def put(seconds: float) -> None:
        before = noticed()
        replacement = offset_file.with_suffix(".new")
        replacement.write_text(str(seconds))
        replacement.replace(offset_file)
        wait_for(lambda: noticed() > before, what="the operator has noticed")

    yield put
    if float(offset_file.read_text()):
        put(0)


@pytest.fixture
def sandboxes(objects: Objects, namespace: str, step: Step) -> Sandboxes:
    return Sandboxes(objects, namespace)


@pytest.fixture
def node_group(
    cluster: LocalCluster, objects: Objects, namespace: str, operator: OperatorProgram, step: Step
) -> Iterator[NodeGroup]:
    with node_group_in(cluster, objects, namespace, operator) as node_group:
        yield node_group


def at(seconds: float) -> str:
    """Return the real time this many seconds from now, as a timestamp."""
    return (datetime.now(UTC) + timedelta(seconds=seconds)).strftime("%Y-%m-%dT%H:%M:%SZ")


@pytest.mark.parametrize("seconds", [HOUR, -HOUR])
def test_wall_clock_jump_leaves_existing_sandboxes_unchanged_and_new_ones_run(
    sandboxes: Sandboxes, step: Step, seconds: float
) -> None:
    sandboxes.apply("runs")
    sandboxes.apply("starts", annotations=simulate(pending="true"))
    sandboxes.apply("waits", placement={"nodeSelector": {"example.com/no-such": "node"}})
    sandboxes.has_phase("Running", "runs")
    sandboxes.has_phase("Starting", "starts")
    sandboxes.has_reason("Placed", "NoEligibleNode", "waits")
    before = [(sandboxes.pod(name) or {"metadata": {}})["metadata"].get("uid") for name in ("runs", "starts", "waits")]

    step(seconds)
    for name in ("runs", "starts", "waits"):
        # Changing a label makes the operator reconcile the Sandbox again.
        sandboxes.patch(name, metadata={"labels": {"touched": "yes"}})
    sandboxes.apply("later")
    sandboxes.apply("ends", annotations=ENDS)

    ready_pod(sandboxes, "later")
    sandboxes.has_phase("Succeeded", "ends")
    after = [(sandboxes.pod(name) or {"metadata": {}})["metadata"].get("uid") for name in ("runs", "starts", "waits")]
    assert after == before
    assert [sandboxes.status(name)["phase"] for name in ("runs", "starts", "waits")] == [
        "Running",
        "Starting",
        "Pending",
    ]


@pytest.mark.parametrize("seconds", [HOUR, -HOUR])
def test_start_deadline_ignores_wall_clock_changes(sandboxes: Sandboxes, step: Step, seconds: float) -> None:
    pending = simulate(pending="true")
    for name in ("short", "long"):
        sandboxes.apply(name, lifetime={"startDeadlineSeconds": 600}, annotations=pending)
    for name in ("short", "long"):
        sandboxes.has_phase("Starting", name)

    step(seconds)
    sandboxes.patch("short", spec={"lifetime": {"startDeadlineSeconds": 1}})

    sandboxes.has_phase("Failed", "short")
    assert sandboxes.reason("Finished", "short") == "StartDeadlineExceeded"
    assert sandboxes.status("long")["phase"] == "Starting"


def test_sandbox_expires_when_the_clock_jumps_forward_past_its_shutdown_time(sandboxes: Sandboxes, step: Step) -> None:
    step(-HOUR)
    sandboxes.apply(lifetime={"shutdownTime": at(-60)})
    ready_pod(sandboxes)

    step(0)

    sandboxes.has_phase("Failed")
    assert sandboxes.reason("Finished") == "Expired"


@pytest.mark.soak
def test_setting_the_clock_back_postpones_the_shutdown_time_until_the_clock_is_corrected(
    sandboxes: Sandboxes, step: Step
) -> None:
    sandboxes.apply(lifetime={"shutdownTime": at(20)})
    sandboxes.apply("clock", annotations=simulate(exit="0", exit_after="21s"))
    ready_pod(sandboxes)

    step(-HOUR)
    sandboxes.has_phase("Succeeded", "clock", seconds=60)
    assert sandboxes.status()["phase"] == "Running"
    step(0)

    sandboxes.has_phase("Failed")


def test_ttl_after_finished_is_not_delayed_by_a_kubelet_clock_that_is_ahead(sandboxes: Sandboxes, step: Step) -> None:
    step(-HOUR)
    sandboxes.apply(lifetime={"ttlSecondsAfterFinished": 1}, annotations=ENDS)

    sandboxes.is_gone()


def test_node_report_age_ignores_wall_clock_changes(
    node_group: NodeGroup, objects: Objects, operator: OperatorProgram, step: Step
) -> None:
    node = node_group.add_node()
    ManualReporter(node_group, objects, operator).report(node, 1, 1, "1")

    step(HOUR)
    node_group.apply("box")
    status = node_group.running("box")

    assert "no fresh report" not in condition(status, "Placed")["message"]
    (candidate,) = status["placement"]["candidates"]
    assert candidate["reportAgeSeconds"] < 60
    wait_for(
        lambda: condition((node_group.capacity(node) or {}).get("status") or {}, "Fresh").get("status") == "True", 40
    )
