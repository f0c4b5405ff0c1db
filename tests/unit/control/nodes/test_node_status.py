"""Tests what the status of a NodeCapacity says, and so what kubectl's columns show."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from sandberth.control.nodes.capacities import view_of
from sandberth.core.accounting.modes import AccountingMode
from sandberth.flags import Flags
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import capacity_path
from sandberth.kube.resources.objects import utc
from tests.support.builders import GIB, NOW_S, a_fleet, a_pod, a_report, a_size, hold, some_requests
from tests.support.virtualtime import in_virtual_time
from tests.unit.control.nodes.node_harness import NodeHarness

STALE_MESSAGE = (
    "its report is stale: none has come for over 3 intervals, so its usage may be out of date; check its reporter"
)


def test_view_counts_each_sandbox_by_how_far_its_create_has_come():
    fleet = a_fleet()
    ledger = fleet.ledger
    node = fleet.by_name("node-a")
    hold(fleet, node, pod_uid="not-ours", nominal=a_size())
    ledger.pod_observed(a_pod("reported.1", pod_uid="reported", starting=True))
    listed = dict.fromkeys(("reported.1", "without-pod.1"), a_size())
    fleet.accept_report(a_report(sequence=2, allocated=a_size(3000, 3 * GIB), sandboxes=listed), NOW_S)
    for number in range(5):
        ledger.reserve(f"new-{number}.1", node.facts.uid, a_size(), some_requests(a_size()))
    for number in range(3):
        ledger.create_answered(a_pod(f"new-{number}.1", pod_uid=f"new-{number}", starting=True), resource_version=9)

    view = view_of(node, AccountingMode.OPTIMISTIC, NOW_S).to_api()

    assert view == {"accounted": {"cpu": "8", "memory": "8Gi"}, "inProgress": 2, "unconfirmed": 3, "sandboxes": 7}


async def a_node_with_a_nodecapacity():
    harness = NodeHarness()
    harness.store_capacity(await harness.add_node())
    await asyncio.sleep(1)
    return harness, harness.state.fleet.by_name("a")


async def write(harness, at_s=0):
    return await harness.controller.capacities.write_status(harness.state.fleet.by_name("a"), utc(at_s))


def conditions(harness, *fields):
    stored = harness.capacity()["status"]["conditions"]
    return {each["type"]: tuple(each.get(field, "") for field in fields) for each in stored}


def saturate(harness, node):
    harness.state.ledger.pod_observed(a_pod(node_name="a", nominal=a_size(9000), requests=some_requests(a_size())))
    harness.state.fleet.accept_report(a_report(node.facts.uid, used=a_size(8000)), harness.state.now_s())


@in_virtual_time
async def test_conditions_follow_the_age_of_the_report():
    harness, _ = await a_node_with_a_nodecapacity()
    shown = []

    for step in (asyncio.sleep(0), harness.report(1), asyncio.sleep(3600)):
        await step
        await write(harness)
        shown.append(conditions(harness, "status", "reason", "message"))

    assert shown == [
        {"Fresh": ("False", "NoReport", ""), "Schedulable": ("True", "NoReport", "")},
        {"Fresh": ("True", "Reported", ""), "Schedulable": ("True", "Schedulable", "")},
        {"Fresh": ("False", "Stale", STALE_MESSAGE), "Schedulable": ("True", "Stale", STALE_MESSAGE)},
    ]


@in_virtual_time
async def test_saturated_node_has_a_third_condition_and_no_transition_time_moves_without_a_change():
    harness, node = await a_node_with_a_nodecapacity()
    saturate(harness, node)

    assert [await write(harness, at_s) for at_s in (0, 60)] == [True, False]
    assert conditions(harness, "status", "reason", "lastTransitionTime") == {
        "Fresh": ("True", "Reported", "1970-01-01T00:00:00Z"),
        "Schedulable": ("True", "Schedulable", "1970-01-01T00:00:00Z"),
        "CpuSaturated": ("True", "Overcommitted", "1970-01-01T00:00:00Z"),
    }


@in_virtual_time
async def test_status_follows_the_flags():
    harness, node = await a_node_with_a_nodecapacity()
    saturate(harness, node)
    await write(harness)
    assert harness.capacity()["status"]["view"]["accounted"]["cpu"] == "0"

    harness.state.flags = Flags(sandbox_placement_id_reconciliation=True, best_of_k_max_overcommit=100)
    await write(harness)

    assert harness.capacity()["status"]["view"]["accounted"]["cpu"] == "9"
    assert conditions(harness, "reason")["Schedulable"] == ("Full",)


@in_virtual_time
async def test_failing_starts_are_stored_until_the_node_has_recovered():
    harness, node = await a_node_with_a_nodecapacity()
    harness.replica.handlers.review_health()
    starts = harness.state.fleet.starts

    starts.set_failing(node.health, ["red", "blue"], "no address", harness.state.now_s())
    await write(harness)
    failing = harness.capacity()["status"]["view"]["failingStarts"]
    starts.set_healthy(node.health)
    await write(harness)

    assert failing == {"namespaces": ["blue", "red"], "cause": "no address"}
    assert harness.capacity()["status"]["view"].keys() == {"accounted", "inProgress", "unconfirmed", "sandboxes"}


@pytest.mark.parametrize("reported", [a_size(8000, 16 * GIB), a_size(0, 0)], ids=["the right size", "no size"])
@in_virtual_time
async def test_corrected_size_is_stored_only_while_the_report_has_another(reported):
    harness, _ = await a_node_with_a_nodecapacity()
    await harness.report(1, allocatable=a_size(4000, 16 * GIB))
    await write(harness)
    corrected = harness.capacity()["status"]["view"]["capacity"]

    await harness.report(2, allocatable=reported)
    await write(harness)

    assert corrected == {"cpu": "8", "memory": "16Gi"}
    assert "capacity" not in harness.capacity()["status"]["view"]


@in_virtual_time
async def test_status_is_written_only_to_a_nodecapacity_that_the_node_owns():
    harness = NodeHarness()
    await harness.add_node()
    assert not await write(harness)

    harness.store_capacity("former-node")
    await asyncio.sleep(1)

    assert not await write(harness)
    assert "status" not in harness.capacity()


@in_virtual_time
async def test_write_succeeds_after_a_conflict_without_waiting_for_the_watch():
    harness, _ = await a_node_with_a_nodecapacity()
    harness.stop_watching()
    await harness.report(1)

    with pytest.raises(ApiError, match="it has changed"):
        await write(harness)

    assert await write(harness)


@pytest.mark.parametrize(("status", "reason", "reads"), [(409, "Conflict", 1), (500, "InternalError", 0)])
@in_virtual_time
async def test_failed_write_raises_and_reads_the_nodecapacity_only_after_a_conflict(status, reason, reads):
    harness, _ = await a_node_with_a_nodecapacity()
    harness.api.patch_capacity_status = AsyncMock(side_effect=ApiError(status, reason, "no"))
    harness.api.get = AsyncMock(wraps=harness.api.get)
    del harness.api.objects[capacity_path("a")]

    with pytest.raises(ApiError, match=reason):
        await write(harness)

    assert harness.api.get.await_count == reads
