"""Tests that a starting Sandbox needs few status writes, and that problems are still written at once."""

from typing import Any

import pytest

from sandberth.kube.names import PlacedReason
from tests.unit.control.sandboxes.conditions import placed_reason
from tests.unit.fake_api import Harness


@pytest.fixture
async def harness() -> Harness:
    return Harness()


async def test_placing_a_sandbox_takes_one_pod_create_and_one_status_write(harness: Harness) -> None:
    uid = harness.apply()

    await harness.step(uid)
    harness.deliver_pod_event(harness.pod())
    await harness.step(uid, times=3)

    assert harness.api.verbs() == ["create", "status"]
    assert harness.status()["phase"] == "Starting"


async def test_sandbox_that_starts_quickly_needs_only_one_status_write(
    harness: Harness,
) -> None:
    quick = harness.apply("quick")
    slow = harness.apply("slow")

    await harness.reconciler.reconcile(quick)
    await harness.reconciler.reconcile(slow)
    assert harness.api.verbs().count("status") == 0
    harness.set_pod_status("quick", phase="Running")
    await harness.reconciler.reconcile(quick)
    harness.now_s += 0.06
    await harness.reconciler.reconcile(slow)

    assert harness.api.verbs().count("status") == 2
    assert harness.status("quick")["phase"] == "Running"
    assert harness.status("quick")["placement"]["node"] == "node-a"
    assert harness.status("slow")["phase"] == "Starting"
    assert placed_reason(harness, "slow") == PlacedReason.PLACED


@pytest.mark.parametrize(("creates", "delay_seconds"), [(0, 0.05), (1, 0.05), (11, 2.05), (48, 9.45), (96, 10.0)])
async def test_operator_waits_longer_to_write_a_sandboxs_first_status_while_it_is_creating_many_pods(
    harness: Harness, creates: int, delay_seconds: float
) -> None:
    uid = harness.apply()
    harness.api.creates.in_flight = creates

    await harness.reconciler.reconcile(uid)
    harness.now_s += delay_seconds - 0.01
    await harness.reconciler.reconcile(uid)
    assert harness.api.verbs() == ["create"]
    harness.now_s += 0.02
    await harness.reconciler.reconcile(uid)

    assert harness.status()["phase"] == "Starting"


@pytest.mark.parametrize(
    "status",
    [
        {"containerStatuses": [{"name": "c", "state": {"waiting": {"reason": "ErrImagePull", "message": "no such"}}}]},
        {"phase": "Failed", "reason": "OutOfcpu"},
    ],
    ids=["image", "refused"],
)
async def test_pod_start_problem_is_written_to_the_sandbox_status_without_delay(
    harness: Harness, status: dict[str, Any]
) -> None:
    uid = harness.apply()
    await harness.reconciler.reconcile(uid)

    harness.set_pod_status(**status)
    await harness.reconciler.reconcile(uid)

    assert harness.api.verbs().count("status") == 1


async def test_sandbox_that_has_failed_without_the_condition_stalled_is_not_rewritten(harness):
    uid = harness.apply(lifetime={"shutdownTime": "2000-01-01T00:00:00Z"})
    await harness.step(uid)
    stalled = harness.status()["conditions"].pop()
    assert stalled["type"] == "Stalled"
    harness.put_sandbox(harness.sandbox())
    harness.api.calls.clear()

    await harness.step(uid, times=2)

    assert "status" not in harness.api.verbs()
