"""Tests when the status of a NodeCapacity is written. Plain Pods stand in for most Sandboxes, as they cost less."""

import asyncio
from collections import defaultdict
from contextlib import asynccontextmanager
from itertools import count, cycle
from random import Random
from unittest import mock

import pytest

from sandberth.control.nodes.rounds import Round
from sandberth.control.sandboxes.status.mergepatch import patched
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import capacity_path, node_path, pod_path
from tests.support.seeds import FIRST_SEED
from tests.support.virtualcluster import REPORT_SECONDS, a_spec, virtual_cluster
from tests.support.virtualtime import in_virtual_time

STARTS_PER_SECOND = 3
WATCHED = "watched"


class BusyCluster:
    """Replaces Pods on its nodes, except on the one that a test watches."""

    def __init__(self, cluster, nodes):
        self.cluster = cluster
        self.nodes = [f"node-{number}" for number in range(nodes)]
        self.patch = mock.AsyncMock(side_effect=cluster.api.patch_capacity_status)
        cluster.api.patch_capacity_status = self.patch
        self._rng = Random(FIRST_SEED)
        self._numbers = count(1)

    def add_pod(self, node, memory="1Gi"):
        number = next(self._numbers)
        requests = {"cpu": f"{number}m", "memory": memory}  # No view stays right by chance.
        spec = {"nodeName": node, "containers": [{"name": "main", "resources": {"requests": requests}}]}
        metadata = {"name": f"pod-{number}", "namespace": "other"}
        pod = {"metadata": metadata, "spec": spec, "status": {"phase": "Pending"}}
        self.cluster.api.store(pod_path("other", metadata["name"]), pod)

    def remove_pod(self, node):
        self.cluster.api.remove(pod_path("other", self.cluster.pods_on(node)[0].name))

    async def churn(self, seconds):
        for _ in range(seconds * STARTS_PER_SECOND):
            node = self._rng.choice(self.nodes)
            self.remove_pod(node)
            await asyncio.sleep(1 / STARTS_PER_SECOND)
            self.add_pod(node)

    def status(self, node=WATCHED):
        return self.cluster.api.objects[capacity_path(node)]["status"]

    def reasons(self):
        return {condition["reason"] for condition in self.status()["conditions"]}


@asynccontextmanager
async def busy_cluster(nodes=3, memory="2Gi"):
    async with virtual_cluster(sandbox_placement_id_reconciliation=True) as cluster:
        busy = BusyCluster(cluster, nodes)
        cluster.add_node(WATCHED)
        for node in busy.nodes:
            cluster.add_node(node, memory=memory)
            busy.add_pod(node)
            await asyncio.sleep(REPORT_SECONDS / nodes)
        cluster.run_node_controller()
        await busy.churn(15)
        yield busy


@pytest.mark.parametrize("memory", ["2Gi", "1Gi"], ids=["nodes with room", "full nodes that flap"])
@in_virtual_time
async def test_busy_cluster_writes_nodecapacities_at_most_one_and_a_half_times_for_each_report(memory):
    async with busy_cluster(40, memory) as busy:
        await busy.churn(45)
        busy.patch.reset_mock()

        await busy.churn(10 * REPORT_SECONDS)

    reports = 10 * len(busy.nodes)
    assert reports + busy.patch.call_count <= 1.5 * reports


@in_virtual_time
async def test_new_sandbox_shows_within_two_seconds_even_before_other_views_have_caught_up():
    async with busy_cluster(40) as busy:
        for number in range(1, 11):
            busy.cluster.submit("team", f"box-{number}", a_spec() | {"placement": {"preferredNode": WATCHED}})
            await asyncio.sleep(2)

            assert busy.status()["view"]["sandboxes"] == number


@in_virtual_time
async def test_views_of_a_busy_cluster_follow_within_a_minute_while_nodes_join():
    async with busy_cluster() as busy:
        for number in range(1, 5):
            busy.add_pod(WATCHED)
            for each in range(2):
                busy.cluster.add_node(f"new-{number}-{each}")
                await busy.churn(30)

            assert busy.status()["view"]["accounted"]["memory"] == f"{number}Gi"


@in_virtual_time
async def test_busy_cluster_shows_at_once_that_a_node_is_full_has_room_again_or_is_disabled():
    async with busy_cluster() as busy:
        busy.add_pod(WATCHED, "16Gi")
        await busy.churn(1)
        assert "Full" in busy.reasons()

        busy.remove_pod(WATCHED)
        await busy.churn(1)
        assert "Schedulable" in busy.reasons()

        busy.cluster.set_node_settings(WATCHED, unschedulable=True)
        await busy.churn(1)
        assert "Disabled" in busy.reasons()

        busy.cluster.set_node_settings(WATCHED)
        await busy.churn(1)
        busy.add_pod(WATCHED, "16Gi")
        await busy.churn(1)
        assert "Full" in busy.reasons()


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        pytest.param(
            {"status": {"conditions": [{"type": "Ready", "status": "False"}]}}, "NodeNotReady", id="condition"
        ),
        pytest.param({"spec": {"taints": [{"key": "dedicated", "effect": "NoSchedule"}]}}, "Tainted", id="taint"),
        pytest.param({"status": {"allocatable": {"memory": "4Gi"}}}, "Full", id="allocatable"),
        pytest.param({"spec": {"unschedulable": True}}, "Cordoned", id="cordon"),
    ],
)
@in_virtual_time
async def test_node_update_reaches_its_nodecapacity_at_once_without_a_poll_or_a_report(change, reason, monkeypatch):
    monkeypatch.setattr(Round, "take_due", lambda *_: [])
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        cluster.add_other_pod("a", memory="4Gi")
        cluster.run_node_controller()
        await asyncio.sleep(5)
        cluster.reporters["a"].cancel()
        original = cluster.api.objects[node_path("a")]

        for node, expected in ((patched(original, change), reason), (original, "Schedulable")):
            cluster.api.store(node_path("a"), node)
            await asyncio.sleep(1)

            conditions = cluster.api.objects[capacity_path("a")]["status"]["conditions"]
            assert {each["type"]: each["reason"] for each in conditions}["Schedulable"] == expected


@in_virtual_time
async def test_catching_up_after_a_busy_time_leaves_the_budget_for_new_pods():
    async with busy_cluster(40) as busy:
        await busy.churn(20)
        await asyncio.sleep(15)

        for node in busy.nodes[:5]:
            busy.remove_pod(node)
        await asyncio.sleep(1)

        assert {busy.status(node)["view"]["accounted"]["memory"] for node in busy.nodes[:5]} == {"0"}


@in_virtual_time
async def test_write_that_fails_once_is_repeated_at_once():
    async with busy_cluster() as busy:
        await asyncio.sleep(15)
        write = busy.patch.side_effect

        def fail_once(*_):
            busy.patch.side_effect = write
            raise ApiError(500, "InternalError", "")

        for number in range(1, 4):
            busy.patch.side_effect = fail_once
            busy.add_pod(WATCHED)
            await asyncio.sleep(1)

            assert busy.status()["view"]["accounted"]["memory"] == f"{number}Gi"


@in_virtual_time
async def test_throttled_write_is_left_to_the_next_round():
    async with busy_cluster(40) as busy:
        busy.patch.side_effect = ApiError(429, "TooManyRequests", "", retry_after_seconds=5)
        busy.patch.reset_mock()

        for node in busy.nodes:
            busy.cluster.set_node_settings(node, unschedulable=True)
        await asyncio.sleep(1)

        assert 40 <= busy.patch.call_count <= 50


@in_virtual_time
async def test_conflict_between_failed_writes_earns_no_further_retry():
    async with busy_cluster() as busy:
        errors = defaultdict(lambda: cycle([ApiError(500, "InternalError", ""), ApiError(409, "Conflict", "")]))

        def fail(node, *_):
            raise next(errors[node])

        busy.patch.side_effect = fail
        busy.patch.reset_mock()

        await busy.churn(100)

        assert busy.patch.call_count <= 2 * 12 * len(errors)


@in_virtual_time
async def test_failing_writes_are_not_repeated_with_every_change_of_a_pod():
    async with busy_cluster() as busy:
        busy.patch.side_effect = ApiError(429, "TooManyRequests", "")
        busy.patch.reset_mock()

        await busy.churn(100)

        assert busy.patch.call_count <= 12 * len(busy.nodes)


@in_virtual_time
async def test_busy_cluster_shows_a_stale_report_within_ten_seconds():
    async with busy_cluster() as busy:
        state = busy.cluster.leader.state
        busy.cluster.reporters[WATCHED].cancel()

        while state.fleet.by_name(WATCHED).account.report_age_seconds(state.now_s()) < 3 * REPORT_SECONDS + 11:
            await busy.churn(1)

        assert "Stale" in busy.reasons()


@pytest.mark.parametrize(
    ("error", "seconds"), [(ApiError(409, "Conflict", "modified"), 1), (ApiError(500, "", ""), 11)]
)
@in_virtual_time
async def test_busy_cluster_repeats_the_failed_write_of_a_condition(error, seconds):
    async with busy_cluster() as busy:
        with mock.patch.object(busy.cluster.api, "patch_capacity_status", side_effect=error):
            busy.add_pod(WATCHED, "16Gi")
            await busy.churn(1)

        await busy.churn(seconds)

        assert "Full" in busy.reasons()
