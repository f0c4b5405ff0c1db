"""Follows one Sandbox through the controller, and checks its node's load after each step of the accounting.

The tests of the ledger cannot notice that the controller passes it a wrong ID, or does not call it.
"""

import asyncio
from contextlib import asynccontextmanager

from sandberth.core.accounting.modes import AccountingMode
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import capacity_path, pod_path
from tests.support.virtualcluster import REPORT_SECONDS, a_spec, now_s, virtual_cluster
from tests.support.virtualtime import in_virtual_time

CPU = 2_000
SPEC = a_spec(cpu=f"{CPU}m")


@asynccontextmanager
async def one_node():
    """Yield a cluster whose only node has just reported."""
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        await asyncio.sleep(1)
        yield cluster


def load(cluster, mode):
    return cluster.leader.state.fleet.by_name("a").account.accounted_cpu(mode, now_s())


def hold_creates(cluster, error=None):
    """Delay each create until the returned event is set. It then succeeds, or raises `error`."""
    released = asyncio.Event()
    create_pod = cluster.api.create_pod

    async def create_later(body):
        await released.wait()
        if error is not None:
            raise error
        return await create_pod(body)

    cluster.api.create_pod = create_later
    return released


async def run_and_report(cluster):
    cluster.submit("team", "box", SPEC)
    await asyncio.sleep(REPORT_SECONDS)
    assert load(cluster, AccountingMode.METRICS) == CPU


@in_virtual_time
async def test_create_is_in_progress_from_the_decision_until_its_response():
    async with one_node() as cluster:
        released = hold_creates(cluster)
        cluster.submit("team", "box", SPEC)
        await asyncio.sleep(1)
        before_response = load(cluster, AccountingMode.IN_PROGRESS)

        released.set()
        await asyncio.sleep(1)

        assert before_response == CPU
        assert load(cluster, AccountingMode.IN_PROGRESS) == 0


@in_virtual_time
async def test_rejected_create_is_no_longer_in_progress():
    async with one_node() as cluster:
        hold_creates(cluster, ApiError(403, "Forbidden", "not here")).set()

        cluster.submit("team", "box", SPEC)
        await asyncio.sleep(0.2)

        assert cluster.message_of("team", "box") == "not here"
        assert load(cluster, AccountingMode.IN_PROGRESS) == 0
        assert load(cluster, AccountingMode.OPTIMISTIC) == 0


@in_virtual_time
async def test_created_pod_is_added_optimistically_before_any_report_has_it():
    async with one_node() as cluster:
        cluster.submit("team", "box", SPEC)
        await asyncio.sleep(3)

        assert load(cluster, AccountingMode.IN_PROGRESS) == 0
        assert load(cluster, AccountingMode.OPTIMISTIC) == CPU


@in_virtual_time
async def test_new_leader_adds_the_pods_that_no_report_has_yet():
    async with one_node() as cluster:
        cluster.submit("team", "box", SPEC)
        await asyncio.sleep(3)

        await cluster.restart()
        await asyncio.sleep(1)

        assert load(cluster, AccountingMode.METRICS) == 0
        assert load(cluster, AccountingMode.OPTIMISTIC) == CPU


@in_virtual_time
async def test_deleted_pod_is_removed_optimistically_while_it_still_terminates():
    async with one_node() as cluster:
        cluster.api.grace_seconds = 10
        await run_and_report(cluster)

        cluster.delete("team", "box")
        await asyncio.sleep(1)

        assert [pod.deleting for pod in cluster.pods_on("a")] == [True]
        assert load(cluster, AccountingMode.METRICS) == CPU
        assert load(cluster, AccountingMode.OPTIMISTIC) == 0


@in_virtual_time
async def test_reconciliation_counts_a_sandbox_once_if_a_report_lists_it_before_the_operator_sees_its_pod():
    async with one_node() as cluster:
        hold_creates(cluster)
        uid = cluster.submit("team", "box", SPEC)
        await asyncio.sleep(1)

        capacity = cluster.api.objects[capacity_path("a")]
        capacity["status"]["report"] |= {"sequence": 2, "sandboxes": [f"{uid}.1 {CPU} 1"]}
        capacity["status"]["report"]["allocated"]["cpu"] = f"{CPU}m"
        cluster.api.store(capacity_path("a"), capacity)
        await asyncio.sleep(1)

        assert load(cluster, AccountingMode.OPTIMISTIC) == 2 * CPU
        assert load(cluster, AccountingMode.RECONCILED) == CPU


@in_virtual_time
async def test_reconciliation_counts_a_reported_sandbox_once_and_not_after_its_pod_is_gone():
    async with one_node() as cluster:
        await run_and_report(cluster)
        while_running = load(cluster, AccountingMode.RECONCILED)

        cluster.delete("team", "box")
        await asyncio.sleep(1)

        assert while_running == CPU
        assert load(cluster, AccountingMode.METRICS) == CPU
        assert load(cluster, AccountingMode.RECONCILED) == 0


@in_virtual_time
async def test_reconciliation_ignores_a_late_report_of_a_pod_that_ended_before_the_operator_started():
    async with one_node() as cluster:
        await run_and_report(cluster)
        (pod,) = cluster.pods_on("a")
        cluster.api.objects[pod_path("team", pod.name)]["status"] = {"phase": "Succeeded"}

        await cluster.restart()

        assert load(cluster, AccountingMode.METRICS) == CPU
        assert load(cluster, AccountingMode.RECONCILED) == 0
