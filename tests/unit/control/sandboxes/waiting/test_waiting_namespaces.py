"""Tests the queue for nodes where namespaces differ in usage, and its safety net, in virtual time."""

import asyncio
from copy import deepcopy
from dataclasses import replace

import pytest

from sandberth.control.nodes import fullnodes
from sandberth.control.pools import preemption
from sandberth.control.sandboxes.placing import decision
from sandberth.control.settings import Settings
from sandberth.core.resources import Resources
from sandberth.kube.api.paths import pod_path
from tests.support.builders import GIB
from tests.support.virtualcluster import a_spec, virtual_cluster
from tests.support.virtualtime import in_virtual_time

AGENT = a_spec(limit="8Gi")
SAVED = "sandberth_safety_net_placements_total"


@pytest.fixture(autouse=True)
def _slower_preemption(monkeypatch):
    monkeypatch.setattr(preemption, "_INTERVAL_SECONDS", 2.0)


async def submit(cluster, *names, spec=AGENT):
    """The namespace is the first part of each name."""
    for name in names:
        cluster.submit(name.partition("-")[0], name, spec)
        await asyncio.sleep(2)


async def close_node_to_heavy(cluster, *, peak):
    """Let two Sandboxes use 10Gi of 16Gi. A peak of other load closes the node to light ones too."""
    cluster.shares["heavy"] = (0.1, 5 / 8)
    cluster.add_node("a")
    await submit(cluster, "heavy-1", "heavy-2")
    cluster.background["a"] = Resources(0, 3 * GIB if peak else 0)
    await asyncio.sleep(20)


@pytest.mark.parametrize("order", [("heavy-3", "light-1"), ("light-1", "heavy-3")], ids=str)
@in_virtual_time
async def test_sandbox_at_a_ceiling_does_not_block_the_lighter_ones_of_other_namespaces(order):
    async with virtual_cluster() as cluster:
        await close_node_to_heavy(cluster, peak=True)
        await submit(cluster, *order)

        cluster.background.clear()
        await asyncio.sleep(20)
        await submit(cluster, "third-1", spec=a_spec(memory="16Mi"))
        await asyncio.sleep(40)

        assert cluster.running() == {"heavy-1", "heavy-2", "light-1", "third-1"}


@in_virtual_time
async def test_equal_sandboxes_of_many_namespaces_keep_a_node_only_once():
    async with virtual_cluster() as cluster:
        cluster.add_node("a", memory="39Gi")
        cluster.shares = {f"heavy{number}": (0.1, 0.9 - number / 100) for number in range(4)}
        await submit(cluster, *(f"{namespace}-1" for namespace in cluster.shares))
        await asyncio.sleep(20)
        await submit(cluster, *(f"{namespace}-2" for namespace in cluster.shares))
        await asyncio.sleep(20)

        await submit(cluster, "light-1")
        assert len(cluster.running()) == 4
        await asyncio.sleep(40)

        assert "light-1" in cluster.running()


@pytest.mark.slow
@in_virtual_time
async def test_large_sandboxes_of_two_namespaces_do_not_reset_each_others_timeout():
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        await submit(cluster, "x-a", "x-b", "y-a", "y-b", spec=a_spec(memory="4Gi"))
        await submit(cluster, "x-large", "y-large", spec=a_spec(memory="16Gi"))
        await submit(cluster, *(f"{team}-{number}" for team in "xy" for number in range(8)), spec=a_spec(memory="4Gi"))

        for _ in range(12):
            oldest = cluster.pods_on("a")[0]
            cluster.delete(oldest.namespace, oldest.name)
            await asyncio.sleep(100)
            if cluster.running() & {"x-large", "y-large"}:
                return

        pytest.fail("small Sandboxes keep overtaking both large ones")


@in_virtual_time
async def test_node_that_begins_to_fail_for_the_first_waiting_namespace_goes_to_the_second():
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        await submit(cluster, "x-1", "y-1", "y-2", "z-1", spec=a_spec(memory="16Gi"))
        state = cluster.leader.state
        cluster.leader.handlers.review_health()
        state.fleet.starts.set_failing(state.fleet.by_name("a").health, ["y"], "broken", state.now_s())

        cluster.delete("x", "x-1")
        await asyncio.sleep(2)

        assert cluster.running() == {"z-1"}


@in_virtual_time
async def test_retries_at_a_ceiling_do_not_grow_with_the_namespaces_that_use_the_same():
    async with virtual_cluster() as cluster:
        await close_node_to_heavy(cluster, peak=True)
        await submit(cluster, "heavy-3", *(f"team{number}-1" for number in range(30)))
        before = cluster.leader.metric("sandberth_placement_seconds_count")

        await asyncio.sleep(20)

        assert 0 < cluster.leader.metric("sandberth_placement_seconds_count") - before <= 12


@pytest.mark.parametrize(("is_missed", "saved"), [(True, 2), (False, 0)])
@in_virtual_time
async def test_safety_net_places_in_order_and_counts_only_what_a_missed_wake_up_left_waiting(is_missed, saved):
    async with virtual_cluster() as cluster:
        await submit(cluster, "x-1", "x-2", "y-1", spec=a_spec(memory="8Gi"))
        if is_missed:
            cluster.leader.sandboxes.waits.for_node.offer = lambda _: None

        cluster.add_node("a")
        await asyncio.sleep(290)

        assert cluster.running() == {"x-1", "y-1"}
        assert cluster.leader.metric(SAVED) == saved


@in_virtual_time
async def test_node_is_kept_for_only_half_a_minute_for_a_sandbox_that_seems_to_fit_but_does_not_take_it(monkeypatch):
    choose = decision.choose

    def misjudge(request):
        is_stuck = request.requirements.namespace == "stuck"
        return choose(replace(request, excluded=frozenset(request.fleet.nodes)) if is_stuck else request)

    monkeypatch.setattr(decision, "choose", misjudge)
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        await submit(cluster, "stuck-1", spec=a_spec(memory="2Gi"))
        await submit(cluster, "other-1")
        await asyncio.sleep(25)
        assert cluster.running() == set()

        await asyncio.sleep(10)
        await submit(cluster, "other-2")

        assert cluster.running() == {"other-1", "other-2"}


@in_virtual_time
async def test_warm_pod_gives_way_to_a_sandbox_behind_more_hopeless_ones_than_a_round_takes(monkeypatch):
    monkeypatch.setattr(preemption, "_MAX_DEMANDS_PER_ROUND", 1)
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        cluster.add_pool("pool", a_spec(memory="16Gi"), ready=1)
        await submit(cluster, "huge-1", spec=a_spec(memory="17Gi"))

        await submit(cluster, "small-1")
        await asyncio.sleep(10)

        assert cluster.running() == {"small-1"}


@pytest.mark.parametrize("per_round", [1, 64])
@in_virtual_time
async def test_node_that_is_full_only_for_the_second_namespace_stays_marked_for_autoscalers(per_round, monkeypatch):
    monkeypatch.setattr(fullnodes, "_MAX_REQUIREMENTS_PER_ROUND", per_round)
    async with virtual_cluster(settings=Settings(scheduler_after_seconds=1)) as cluster:
        full_nodes = fullnodes.FullNodes(cluster.leader.state)
        await close_node_to_heavy(cluster, peak=True)
        await submit(cluster, "light-1", "heavy-3")
        cluster.leader.sandboxes.close()
        cluster.background.clear()

        marked = []
        for _ in range(5):
            await asyncio.sleep(fullnodes.HOLD_SECONDS + 1)
            marked.append([pod.node_name for pod in full_nodes.plan()])

        assert marked[1:] == [["a"]] * 4


@in_virtual_time
async def test_all_waiters_get_the_room_that_was_freed_during_a_takeover():
    """The small one's start changes the turns, so that each large one finds the other ahead of it."""
    large = a_spec(memory="6Gi")
    read_seconds = {"large-a": 0.01, "small": 0.02, "large-b": 0.03}
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        cluster.submit("ops", "resident", a_spec(memory="16Gi"))
        for namespace, name, spec in [("b", "small", a_spec()), ("a", "large-a", large), ("b", "large-b", large)]:
            await asyncio.sleep(2)
            cluster.submit(namespace, name, spec)
        await asyncio.sleep(2)

        async def get(path):
            await asyncio.sleep(read_seconds.get(path.rpartition("/")[2], 0))
            return deepcopy(cluster.api.objects.get(path))

        cluster.api.get = get
        takeover = asyncio.create_task(cluster.restart())
        await asyncio.sleep(0.1)
        cluster.delete("ops", "resident")
        cluster.api.remove(pod_path("ops", "resident"))
        await takeover
        await asyncio.sleep(10)

        assert cluster.running() == {"small", "large-a", "large-b"}


@in_virtual_time
async def test_full_quota_does_not_use_up_the_one_test_of_an_old_estimate():
    async with virtual_cluster() as cluster:
        cluster.shares |= {"ops": (0.1, 0.5), "team": (0.1, 0.95)}
        cluster.add_node("a")
        await submit(cluster, "ops-resident", spec=a_spec(limit="12Gi"))
        await submit(cluster, "team-outlier")
        await asyncio.sleep(100)
        cluster.delete("team", "team-outlier")
        await asyncio.sleep(340)
        cluster.api.quotas["team"] = 0
        await submit(cluster, "team-1", "team-2")
        await asyncio.sleep(10)

        del cluster.api.quotas["team"]
        await asyncio.sleep(90)

        assert cluster.running() == {"ops-resident", "team-1"}
