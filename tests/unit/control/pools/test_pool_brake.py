"""Tests that a pool's brake limits a loop and explains it, and that ordinary use never engages it."""

import asyncio
from contextlib import asynccontextmanager
from unittest import mock

import pytest

from sandberth.control.pools import inventory
from sandberth.control.settings import Settings
from sandberth.kube.api.paths import pod_path
from tests.support.api_fakes import EventApi
from tests.support.virtualcluster import a_spec, now_s, slower_polls, virtual_cluster
from tests.support.virtualtime import in_virtual_time

SPEC = a_spec("1", limit="8Gi") | {"command": ["work"]}
# Each of these rules of the inventory then rejects the Pods that the refill places.
DISAGREEMENTS = {
    "counted as outdated": ("has_outdated_flags", True),
    "could not be claimed": ("stays_closed_to_claims", True),
    "did not suit its node": ("admits", False),
}


@pytest.fixture(autouse=True)
def _slower_polls():
    with slower_polls():
        yield


def disagreement(objection):
    rule, verdict = DISAGREEMENTS[objection]
    return mock.patch.object(inventory, rule, return_value=verdict)


@pytest.mark.parametrize("nodes", ["a", "abcdef"])
@pytest.mark.parametrize("objection", DISAGREEMENTS)
@in_virtual_time
async def test_pool_whose_rules_disagree_slows_down_says_why_and_recovers(objection, nodes, caplog):
    async with virtual_cluster() as cluster:
        for name in nodes:
            cluster.add_node(name)
            cluster.submit("ops", f"session-{name}", a_spec() | {"placement": {"preferredNode": name}})
        await asyncio.sleep(100)
        cluster.api.pods_created = 0

        with disagreement(objection):
            cluster.add_pool("team", SPEC, ready=4)
            await asyncio.sleep(300)
            assert cluster.api.pods_created <= 30
            await asyncio.sleep(300)
            assert cluster.api.pods_created <= 40
            condition = cluster.pool_condition("team")
        await asyncio.sleep(150)

        assert condition["reason"] == "Churning"
        assert objection in condition["message"]
        assert caplog.text.count(f"SandboxPool team/pool: {condition['message']}") == 1
        assert cluster.pool_condition("team")["reason"] == "Full"


@in_virtual_time
async def test_brake_sends_an_event_about_its_pool():
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        api = EventApi()
        state = cluster.leader.state

        with disagreement("counted as outdated"):
            cluster.add_pool("team", SPEC, ready=4)
            await asyncio.sleep(40)
        await state.events.post(api, state.metrics, now_s())

        (event,) = api.events.values()
        assert (event["involvedObject"]["kind"], event["reason"]) == ("SandboxPool", "Churning")
        assert event["message"] == cluster.pool_condition("team")["message"]


@pytest.mark.parametrize("change", ["spec", "flag"])
@in_virtual_time
async def test_change_releases_the_brake_at_once(change):
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        with disagreement("did not suit its node"):
            cluster.add_pool("team", SPEC, ready=4)
            await asyncio.sleep(60)

        if change == "spec":
            cluster.edit_pool("team", maxAge="2h")
        else:
            cluster.set_flags(best_of_k_sample_size=2)
        await asyncio.sleep(5)

        assert cluster.pool_condition("team")["reason"] == "Full"


@in_virtual_time
async def test_braked_pool_still_replaces_the_pods_that_sandboxes_claim():
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        with disagreement("counted as outdated"):
            cluster.add_pool("team", SPEC, ready=4)
            await asyncio.sleep(60)

            await claim_steadily(cluster, gap_seconds=5, life_seconds=2, count=24)

        assert cluster.leader.metric("sandberth_pool_hits_total") == 24


@in_virtual_time
async def test_servers_that_use_more_than_expected_move_between_nodes_only_slowly():
    """A pool learns nothing from its own Pods, so they keep filling the node that looks emptier."""
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        cluster.add_node("b")
        cluster.shares["team"] = (0.01, 0.6)

        cluster.add_pool("team", SPEC, ready=5)
        await asyncio.sleep(600)
        before = cluster.api.pods_created
        await asyncio.sleep(600)

        assert 0 < cluster.api.pods_created - before <= 50


# --- ordinary use ---


@asynccontextmanager
async def unbraked_cluster(nodes="abc", *, after=None, start_seconds=1):
    async with virtual_cluster(settings=Settings(scheduler_after_seconds=after)) as cluster:
        cluster.api.start_seconds = start_seconds
        cluster.api.grace_seconds = 2
        for name in nodes:
            cluster.add_node(name)
        yield cluster
        assert cluster.api.pods_created > 30, "the pool has hardly been used"
        assert "Churning" not in {reason for _, reason, _ in cluster.api.pool_conditions}


async def claim_steadily(cluster, *, gap_seconds, life_seconds, count):
    """Each Sandbox is deleted `life_seconds` after it was submitted, even if it still waits."""
    for number in range(count):
        cluster.submit("team", f"box-{number}", SPEC)
        asyncio.get_running_loop().call_later(life_seconds, cluster.delete, "team", f"box-{number}")
        await asyncio.sleep(gap_seconds)


@pytest.mark.slow
@pytest.mark.parametrize("start", ["AtOnce", "OnClaim"])
@pytest.mark.parametrize(
    ("gap_seconds", "life_seconds", "memory_share", "after", "start_seconds"),
    [
        (2, 5, 0.01, None, 1),
        (15, 85, 0.6, None, 1),  # Two fill a node up to its ceiling, so the cluster is nearly full.
        (15, 85, 0.6, 5, 20),
        (25, 70, 0.9, 5, 8),
        (10, 100, 0.6, None, 8),
    ],
)
@in_virtual_time
async def test_stream_of_claims_does_not_engage_the_brake(  # noqa: PLR0917
    start, gap_seconds, life_seconds, memory_share, after, start_seconds
):
    async with unbraked_cluster(after=after, start_seconds=start_seconds) as cluster:
        cluster.shares["team"] = (0.1, memory_share)
        cluster.submit("team", "teacher", SPEC)
        await asyncio.sleep(100)
        cluster.delete("team", "teacher")
        cluster.add_pool("team", SPEC, 4, start)

        await claim_steadily(cluster, gap_seconds=gap_seconds, life_seconds=life_seconds, count=70)


@pytest.mark.parametrize("max_age", ["1s", "10s"])
@in_virtual_time
async def test_short_max_age_does_not_engage_the_brake(max_age):
    async with unbraked_cluster() as cluster:
        cluster.add_pool("team", SPEC, ready=4, max_age=max_age)
        await asyncio.sleep(150)


def change_flag(cluster, number):
    cluster.set_flags(best_of_k_max_overcommit=[100, 200][number % 2])


def change_node_ratio(cluster, number):
    for name in "abc":
        cluster.set_node_settings(name, overcommitPercent=[100, 200][number % 2])


def change_template(cluster, number):
    cluster.edit_pool("team", template={"spec": SPEC | {"image": f"busybox:{number}"}})


def drain(cluster, number):
    for index, name in enumerate("abc"):
        cluster.cordon(name, is_cordoned=index != number % 3)


def evict(cluster, _number):
    for pod in list(cluster.api.pods.values()):
        cluster.api.terminate(pod_path(pod.namespace, pod.name), grace_seconds=2)


def need_all_room(cluster, number):
    for name in "abc":
        cluster.delete("other", f"large-{name}-{number - 1}")
        if number % 2:
            cluster.submit("other", f"large-{name}-{number}", a_spec(memory="16Gi"))


@pytest.mark.parametrize("disturb", [change_flag, change_node_ratio, change_template, drain, evict, need_all_room])
@in_virtual_time
async def test_changes_from_outside_do_not_engage_the_brake(disturb):
    async with unbraked_cluster() as cluster:
        cluster.add_pool("team", SPEC, ready=4)

        for number in range(16):
            await asyncio.sleep(10)
            disturb(cluster, number)
