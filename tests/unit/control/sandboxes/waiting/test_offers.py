"""Tests that freed room goes at once, and cheaply, to the next in a backlog of many sizes."""

import asyncio
from unittest.mock import patch

import pytest

from sandberth.control.sandboxes.waiting import nodequeue
from sandberth.control.sandboxes.waiting.order import QueueRules
from sandberth.core.resources import ZERO, Resources
from sandberth.kube.api.paths import capacity_path, pod_path
from tests.support.builders import GIB
from tests.support.virtualcluster import REPORT_SECONDS, a_spec, virtual_cluster
from tests.support.virtualtime import in_virtual_time

DECISIONS = "sandberth_placement_seconds_count"


def add_sizes_that_never_fit(cluster, count=60):
    for number in range(count):
        cluster.submit("far", f"huge-{number}", a_spec(memory=f"{100 + number}Gi"))


def placed(cluster):
    return [pod.name for pod in cluster.api.pods.values()]


@in_virtual_time
async def test_start_from_a_backlog_of_fifty_sizes_takes_at_most_six_decisions_and_keeps_the_order():
    starts = 40
    async with virtual_cluster() as cluster:
        for number in range(120):
            cluster.submit(f"team-{number % 7}", f"box-{number}", a_spec(memory=f"{3500 + number % 50}Mi"))
            await asyncio.sleep(0.1)
        cluster.add_node("a")
        await asyncio.sleep(10)
        before = cluster.leader.metric(DECISIONS)

        newest = []
        for _ in range(starts):
            oldest, *_ = cluster.pods_on("a")
            cluster.delete(oldest.namespace, oldest.name)
            await asyncio.sleep(0.3)
            newest.append(placed(cluster)[-1])

        assert cluster.leader.metric(DECISIONS) - before <= 6 * starts
        assert newest == [f"box-{4 + number}" for number in range(starts)]


@in_virtual_time
async def test_room_passes_on_at_once_until_no_waiter_fits_even_if_a_quota_rejects_some():
    async with virtual_cluster() as cluster:
        add_sizes_that_never_fit(cluster)
        cluster.api.quotas["full"] = 0
        cluster.submit("full", "rejected", a_spec(memory="16Gi", priority="high"))
        for number in range(6):
            cluster.submit("team", f"box-{number}", a_spec(memory=f"{3500 + number}Mi"))
        await asyncio.sleep(5)
        before = cluster.leader.metric(DECISIONS)

        cluster.add_node("a")
        await asyncio.sleep(0.4)

        assert sorted(placed(cluster)) == ["box-0", "box-1", "box-2", "box-3"]
        assert cluster.leader.metric(DECISIONS) - before < 20


@pytest.mark.parametrize("waited_seconds", [3, 9])
@in_virtual_time
async def test_report_below_the_ceiling_is_used_at_once(waited_seconds):
    async with virtual_cluster() as cluster:
        cluster.background["a"] = Resources(0, 15 * GIB)
        cluster.add_node("a")
        add_sizes_that_never_fit(cluster)
        await asyncio.sleep(40 - waited_seconds)
        cluster.submit("team", "box", a_spec(limit="2Gi"))
        await asyncio.sleep(1)
        assert not placed(cluster)
        reported = asyncio.Event()
        cluster.api.watchers.append(lambda path, *_: path == capacity_path("a") and reported.set())

        cluster.background["a"] = ZERO
        await reported.wait()
        await asyncio.sleep(0.2)

        assert placed(cluster) == ["box"]


@pytest.mark.slow
@in_virtual_time
async def test_rechecks_end_when_nothing_is_blocked_although_reports_never_pause():
    nodes = 330  # A report comes every 60 ms.
    async with virtual_cluster() as cluster:
        cluster.background["n0"] = Resources(0, 15 * GIB)
        for number in range(nodes):
            cluster.add_node(f"n{number}")
            await asyncio.sleep(REPORT_SECONDS / nodes)
        add_sizes_that_never_fit(cluster, count=50)
        cluster.submit("team", "box", a_spec(limit="2Gi") | {"placement": {"nodeSelector": {"name": "n0"}}})
        await asyncio.sleep(3)
        assert "ceiling" in cluster.message_of("team", "box")

        cluster.delete("team", "box")
        await asyncio.sleep(15)
        before = cluster.leader.metric(DECISIONS)
        await asyncio.sleep(20)

        assert cluster.leader.metric(DECISIONS) == before


@in_virtual_time
async def test_round_finds_within_seconds_what_an_offer_has_overlooked():
    async with virtual_cluster() as cluster:
        add_sizes_that_never_fit(cluster, count=100)
        cluster.submit("team", "box", a_spec())
        await asyncio.sleep(5)
        cluster.leader.sandboxes.waits.for_node._offers.open = lambda _: None

        cluster.add_node("a")
        await asyncio.sleep(5.5)

        assert placed(cluster) == ["box"]


@in_virtual_time
async def test_room_that_a_round_has_found_is_filled_at_once_although_another_node_is_kept():
    def on(node, memory):
        return a_spec(memory=memory) | {"placement": {"nodeSelector": {"name": node}}}

    async with virtual_cluster() as cluster:
        cluster.set_node_settings("b", maxSandboxes=0)
        cluster.add_node("a")
        cluster.add_node("b")
        cluster.submit("ops", "stays", on("a", "8Gi"))
        cluster.submit("ops", "ends", on("a", "8Gi"))
        await asyncio.sleep(3)
        add_sizes_that_never_fit(cluster)
        cluster.submit("big", "large", on("a", "16Gi"))
        await asyncio.sleep(1)
        for namespace in "xy":
            cluster.submit(namespace, "held-back", on("a", "2Gi"))
            for number in range(5):
                cluster.submit(namespace, f"box-{number}", on("b", "128Mi"))
        await asyncio.sleep(30)
        cluster.delete("ops", "ends")
        await asyncio.sleep(7)

        cluster.set_node_settings("b")
        await asyncio.sleep(1)

        assert len(cluster.pods_on("b")) == 10


@in_virtual_time
async def test_freed_room_does_not_wait_for_the_rest_of_a_round():
    async with virtual_cluster() as cluster:
        add_sizes_that_never_fit(cluster)
        cluster.submit("far", "box", a_spec())
        await asyncio.sleep(5)
        queue = cluster.leader.sandboxes.waits.for_node
        before = cluster.leader.metric(DECISIONS)
        decisions = []
        cluster.api.pod_watchers.append(lambda _: decisions.append(cluster.leader.metric(DECISIONS) - before))

        queue.schedule_round()
        cluster.add_node("a")
        await asyncio.sleep(1)

        assert decisions[0] < 5


@in_virtual_time
async def test_ending_pods_at_a_ceiling_cause_a_bounded_search(monkeypatch):
    monkeypatch.setattr(nodequeue, "_MAX_NAMESPACES_SEARCHED_PER_SECOND", 100)  # One search in 0.4 s.
    async with virtual_cluster() as cluster:
        cluster.background["a"] = Resources(0, 15 * GIB)
        cluster.add_node("a")
        await asyncio.sleep(1)
        for number in range(40):
            cluster.submit(f"team-{number // 4}", f"box-{number}", a_spec(memory=f"{512 + number % 4}Mi", limit="2Gi"))
        await asyncio.sleep(8)

        with patch.object(QueueRules, "eligible", autospec=True, side_effect=QueueRules.eligible) as searched:
            for _ in range(40):
                cluster.add_other_pod("a", cpu="1m")
                await asyncio.sleep(0.05)
                cluster.api.remove(pod_path("other", "a"))

        searches = searched.call_count / 4  # Each tries the head of every size.
        assert 0 < searches <= 6
