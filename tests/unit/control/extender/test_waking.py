"""Tests how the extender remembers the Pods that wait at a ceiling, wakes them and describes them."""

import json

import pytest

from sandberth.control.extender.waitrecord import wait_record
from sandberth.kube.api.errors import ApiError
from tests.support.ceilingfilter import CI, FilteredCluster, sized
from tests.support.extender import a_pod


@pytest.fixture
def cluster():
    """Both nodes are at the memory ceiling."""
    cluster = FilteredCluster()
    cluster.report(60, 60)
    return cluster


async def woken_within(cluster, seconds):
    cluster.woken.clear()
    for _ in range(seconds):
        cluster.now_s += 1
        await cluster.waker.wake_one()
    return cluster.woken


def waiting(cluster):
    return [waiter.pod.name for waiter in cluster.waiters]


async def test_nothing_is_written_while_no_room_appears_on_a_waiters_nodes(cluster):
    cluster.start("pod", "a", **CI)
    cluster.report(60, 0)

    assert await woken_within(cluster, 10) == []


async def test_one_waiter_is_woken_each_second_by_priority_and_age(cluster):
    cluster.start("old", **CI)
    cluster.start("young", **sized({"memory": "1Gi"}, {"memory": "8Gi"}))
    cluster.start("urgent", priority=10, **CI)
    cluster.report(0, 60)

    assert await woken_within(cluster, 5) == ["urgent"]  # The room is kept for it, so the others could not start.
    cluster.schedule("urgent")
    assert await woken_within(cluster, 1) == ["old"]
    assert await woken_within(cluster, 1) == ["young"]


async def test_waiter_is_woken_again_only_after_the_filter_has_rejected_it_again(cluster):
    cluster.start("pod", **CI)
    cluster.report(0, 60)
    assert await woken_within(cluster, 5) == ["pod"]

    cluster.report(60, 60)
    cluster.schedule("pod")
    cluster.report(0, 60)

    assert await woken_within(cluster, 5) == ["pod"]


async def test_failed_wake_up_is_repeated_and_does_not_hold_up_the_next_waiter(cluster, caplog):
    for name in ("refused", "next"):
        cluster.start(name, **CI)
    cluster.report(0, 60)
    cluster.refuses = lambda name: ApiError(403, "Forbidden", "denied") if name == "refused" else None

    assert await woken_within(cluster, 30) == ["next"]
    assert caplog.text.count("Cannot wake Pod team/refused") == 1

    cluster.refuses = lambda _: None
    assert await woken_within(cluster, 60) == ["refused"]


async def test_new_extender_finds_a_waiter_by_its_condition_and_wakes_it_once(cluster):
    cluster.start("pod", **CI)
    restarted = FilteredCluster()
    restarted.report(60, 60)
    restarted.store(cluster.pods["pod"])
    assert await woken_within(restarted, 5) == []

    restarted.report(0, 60)

    assert await woken_within(restarted, 5) == ["pod"]


async def test_standby_leaves_a_pod_that_begins_to_wait_to_the_leader():
    standby = FilteredCluster()
    standby.create("pod", **CI)

    standby.mark_unschedulable("pod", "2 node(s) were at Sandberth's memory ceiling")

    assert await woken_within(standby, 5) == []


def test_pod_waits_only_while_its_condition_names_a_reason_of_the_filter(cluster):
    pod = cluster.create("pod", **CI)
    cluster.response(pod)
    cluster.store(pod)  # Somebody has changed it before kube-scheduler wrote the condition.
    cluster.mark_unschedulable("pod", "2 node(s) were at Sandberth's memory ceiling")
    assert waiting(cluster) == ["pod"]

    cluster.mark_unschedulable("pod", "2 node(s) were unschedulable")

    assert waiting(cluster) == []


def test_waiters_that_are_deleted_bound_or_were_never_seen_are_forgotten(cluster):
    for name in ("deleted", "bound", "deleting"):
        cluster.start(name, **CI)
    cluster.response(a_pod("unseen", 5_000, **CI))
    assert len(waiting(cluster)) == 4

    cluster.delete("deleted")
    cluster.pods["bound"]["spec"]["nodeName"] = "a"
    cluster.store(cluster.pods["bound"])
    cluster.pods["deleting"]["metadata"]["deletionTimestamp"] = "2030-01-01T00:00:00Z"
    cluster.store(cluster.pods["deleting"])
    cluster.state.stores.pods.bookmark(5_001)
    cluster.waiters.sweep()

    assert (cluster.waiters._rejected, cluster.waiters.groups()) == ({}, [])


def test_record_of_a_waiter_says_what_it_is_expected_to_use_and_which_node_is_closest():
    cluster = FilteredCluster()
    cluster.teach(4, **sized())
    cluster.report(60, 55)
    cluster.start("pod", **sized())

    content = wait_record(cluster.waiters.get("pod"), cluster.state.fleet, cluster.scorer.parameters, cluster.now_s)

    record = json.loads(content)
    assert record["decision"]["rejected"] == {"MemoryCeiling": 2}
    assert record["ceilings"]["MemoryCeiling"]["lacking"] == (
        "it is expected to use about 4Gi (learned from 2 similar Pods); "
        "b has a ceiling of 51.2Gi, and its Pods are expected to use 55Gi"
    )


@pytest.mark.parametrize(
    ("requested", "annotated", "used_gib", "estimate"),
    [
        ("2Gi", "18Gi", 12, "18Gi (its annotation sandberth.dev/nominal-memory)"),
        ("2Gi", "24Gi", 12, "24Gi (its annotation sandberth.dev/nominal-memory)"),
        ("2Gi", "8Gi", 12, "12Gi (learned from 2 similar Pods)"),
        ("1Mi", None, 0.1, "200Mi (learned from 2 similar Pods)"),
    ],
    ids=["above its usage", "at its limit", "below its usage", "the default size"],
)
def test_record_names_the_annotation_if_the_expected_memory_comes_from_it(requested, annotated, used_gib, estimate):
    annotations = {"sandberth.dev/nominal-memory": annotated} if annotated else {}
    spec = sized({"memory": requested}, {"memory": "24Gi"}) | {"annotations": annotations}
    cluster = FilteredCluster()
    cluster.teach(used_gib, **spec)
    cluster.report(60, 55)
    cluster.start("pod", **spec)

    content = wait_record(cluster.waiters.get("pod"), cluster.state.fleet, cluster.scorer.parameters, cluster.now_s)

    assert estimate in json.loads(content)["ceilings"]["MemoryCeiling"]["lacking"]
