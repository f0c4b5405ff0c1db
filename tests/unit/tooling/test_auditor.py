"""Tests that the cluster audit of the fault tests reports each violated invariant, and accepts a correct cluster."""

import time
from types import SimpleNamespace
from typing import Any

import pytest

from sandberth.kube.api.client import Client
from sandberth.kube.api.kubeconfig import ClusterAccess
from sandberth.kube.names import (
    ATTEMPT_LABEL,
    CLAIMED_ANNOTATION,
    NODE_UID_ANNOTATION,
    POOL_LABEL,
    RESYNC_ANNOTATION,
    WARM_LABEL,
)
from sandberth.lab.cluster.nodes import NodeSize
from tests.integration.support.sandboxes import view_differences
from tests.long.chaos import audit
from tests.long.chaos.audit import Inventory
from tests.long.chaos.churn import Sample, growth, judge, slope_per_hour
from tests.long.chaos.deletions import Deletion
from tests.long.chaos.history import History
from tests.support.occupancy import Occupancy

Object = dict[str, Any]


def a_sandbox(name: str = "box", phase: str = "Running", version: int = 1, **metadata: Any) -> Object:
    return {
        "metadata": {"name": name, "namespace": "chaos", "uid": f"s-{name}", "resourceVersion": str(version)}
        | metadata,
        "status": {"phase": phase, "nodeName": "node-0", "podName": name},
    }


def a_pod(uid: str = "p1", name: str = "box", *, attempt: int = 1, version: int = 2, **fields: Any) -> Object:
    owner = {"apiVersion": "sandberth.dev/v1alpha1", "kind": "Sandbox", "name": name, "uid": f"s-{name}"}
    metadata = {
        "name": name,
        "namespace": "chaos",
        "uid": uid,
        "resourceVersion": str(version),
        "creationTimestamp": "2026-01-01T00:00:00Z",
        "labels": {ATTEMPT_LABEL: f"s-{name}.{attempt}"},
        "annotations": {NODE_UID_ANNOTATION: "n-0"},
        "ownerReferences": [owner | {"controller": True}],
    }
    container = {"name": "main", "image": "x", "resources": {"requests": fields.pop("requests", {"cpu": "1"})}}
    spec = {"nodeName": fields.pop("node", "node-0"), "containers": [container]}
    return {"metadata": metadata, "spec": spec, "status": {"phase": fields.pop("phase", "Running")}}


def a_node(**allocatable: str) -> Object:
    room = {"cpu": "4", "memory": "8Gi", "pods": "10"} | allocatable
    return {"metadata": {"name": "node-0", "uid": "n-0"}, "status": {"allocatable": room}}


@pytest.fixture
def history() -> History:
    return History(Client(ClusterAccess("http://127.0.0.1:1")), "chaos", Occupancy(NodeSize("1", "1Gi", 10)))


@pytest.fixture
def stage(history: History) -> Any:
    load = SimpleNamespace(present={"box": "s-box"}, ended={})
    return SimpleNamespace(history=history, load=load, removed_nodes=set(), removed_pods=set())


def texts(findings: Any) -> str:
    return "; ".join(str(finding) for finding in findings)


def test_chaos_test_accepts_a_sandbox_with_one_running_pod(stage: Any) -> None:
    now = Inventory([a_sandbox()], [a_pod()], [a_node()], [])

    found = [*audit._one_pod_each(stage, now), *audit._no_pod_alone(now), *audit._nothing_ends_for_ever(now)]

    assert [*found, *audit._fits(now)] == []


@pytest.mark.parametrize(
    ("sandboxes", "pods", "text"),
    [
        ([], [], "is gone, and nobody deleted it"),
        ([a_sandbox()], [], "has 0 live Pods"),
        ([a_sandbox()], [a_pod(phase="Failed")], "has 0 live Pods"),
        ([a_sandbox()], [a_pod(node="node-9")], "its Pod is on node-9"),
        ([a_sandbox(phase="Pending")], [], "is Pending, not Running"),
        ([a_sandbox(phase="Failed")], [], "is Failed, not Running"),
        ([a_sandbox(phase="Succeeded")], [a_pod()], "has ended, and its Pod runs"),
        ([a_sandbox(), a_sandbox("left")], [a_pod()], "left was deleted, and is still there"),
    ],
)
def test_chaos_test_fails_if_a_sandbox_does_not_end_up_in_the_expected_state(
    stage: Any, sandboxes: list[Object], pods: list[Object], text: str
) -> None:
    assert text in texts(audit._one_pod_each(stage, Inventory(sandboxes, pods, [], [])))


def test_chaos_test_fails_if_an_orphaned_pod_or_an_unfinished_deletion_remains() -> None:
    dying = a_sandbox(deletionTimestamp="2026-01-01T00:00:00Z")
    now = Inventory([dying], [a_pod(name="alone")], [], [])

    assert "alone lives without its Sandbox" in texts(audit._no_pod_alone(now))
    assert "still being deleted" in texts(audit._nothing_ends_for_ever(now))


@pytest.mark.parametrize(
    ("requests", "room", "what"),
    [
        ({"cpu": "5"}, {}, "CPU requests"),
        ({"memory": "9Gi"}, {}, "memory requests"),
        ({"cpu": "1"}, {"pods": "0"}, "Pods"),
    ],
)
def test_chaos_test_fails_if_the_pods_of_a_node_request_more_than_its_allocatable(
    requests: Object, room: dict[str, str], what: str
) -> None:
    now = Inventory([], [a_pod(requests=requests)], [a_node(**room)], [])

    assert f"more {what} than fit" in texts(audit._fits(now))


def test_chaos_test_fails_if_a_placement_is_still_in_progress_on_an_idle_cluster() -> None:
    capacity = {"metadata": {"name": "node-0"}, "status": {"view": {"inProgress": 1, "unconfirmed": 0}}}

    assert "1 inProgress at rest" in texts(audit._nothing_open(Inventory([], [], [], [capacity])))


def test_chaos_test_fails_if_a_sandbox_ever_had_two_live_pods_at_once(stage: Any, history: History) -> None:
    history._pod(a_pod("p1"), False)
    history._pod(a_pod("p2", version=3), False)
    history._pod(a_pod("p1", version=4), True)

    assert "doubled: two live Pods of box" in texts(audit._past(stage, {}))


def test_chaos_test_does_not_count_the_replacement_of_a_failed_pod_as_a_duplicate(history: History) -> None:
    history._pod(a_pod("p1"), False)
    history._pod(a_pod("p1", version=3, phase="Failed"), False)
    history._pod(a_pod("p2", version=4, attempt=2), False)

    assert history.doubled == {}


def test_chaos_test_fails_on_a_deleted_pod_unless_the_test_itself_caused_the_deletion(
    stage: Any, history: History
) -> None:
    history._pod(a_pod("p1"), False)
    history._pod(a_pod("p1", version=3), True)

    assert "nothing asked for that" in texts(audit._past(stage, {}))

    for excuse in ({"removed_pods": {"p1"}}, {"removed_nodes": {"n-0"}}):
        asked: Any = SimpleNamespace(**(vars(stage) | excuse))
        assert texts(audit._past(asked, {})) == ""
    stage.load.ended["s-box"] = 0.0
    assert texts(audit._past(stage, {})) == ""


@pytest.mark.parametrize(
    ("deletions", "found"),
    [
        (["kwok deletes pods"], False),
        (["kwok deletes pods", "admin deletes sandboxes"], False),
        (["kwok deletes pods", "operator deletes pods"], True),
        (["operator deletes pods"], True),
        (["admin deletes sandboxes"], True),
        ([], True),
    ],
)
def test_chaos_test_reports_an_unexpected_pod_deletion_unless_only_the_kwok_node_simulator_deleted_the_pod(
    stage: Any, history: History, deletions: list[str], found: bool
) -> None:
    history._pod(a_pod("p1"), False)
    now = time.monotonic()
    done = [Deletion(now, now, "now", *deletion.split(" deletes ")) for deletion in deletions]
    history._pod(a_pod("p1", version=3), True)

    assert bool(texts(audit._past(stage, {"box": done}))) is found


def test_chaos_test_fails_if_a_sandbox_has_more_placement_attempts_than_it_ever_had_pods(
    stage: Any, history: History
) -> None:
    history._pod(a_pod("p1", attempt=3), False)

    assert "attempts [3] for 1 Pods" in texts(audit._past(stage, {}))


@pytest.mark.parametrize(
    ("first", "gone", "is_overfilled"),
    [({}, False, True), ({}, True, False), ({"phase": "Succeeded"}, False, False), ({"node": "node-1"}, False, False)],
)
def test_chaos_test_fails_if_a_binding_overfills_a_node_even_for_a_moment(
    history: History, first: Object, gone: bool, is_overfilled: bool
) -> None:
    history._pod(a_pod("p1", "first", node=first.get("node", "node-0")), False)
    history._pod(a_pod("p2", node="", phase="Pending", version=3), False)
    history._pod(a_pod("p1", "first", version=4, **first), gone)
    history._pod(a_pod("p2", version=5), False)
    history._pod(a_pod("p1", "first", version=6, **first), True)

    expected = "overfilled: with Pod box, node node-0 held more CPU requests than fit: 2000 of 1000"
    assert texts(audit._past_bindings(history)) == (expected if is_overfilled else "")


def test_chaos_test_fails_if_a_late_mark_calls_a_bound_pod_unschedulable(history: History) -> None:
    marked = {"status": {"phase": "Pending", "conditions": [{"type": "PodScheduled", "status": "False"}]}}

    history._pod(a_pod(node="") | marked, False)
    assert texts(audit._past_bindings(history)) == ""

    history._pod(a_pod(version=3) | marked, False)
    assert "marked as unschedulable after its binding" in texts(audit._past_bindings(history))


@pytest.mark.parametrize(("last_node", "is_lost"), [("", False), ("node-0", True)])
def test_chaos_test_lets_the_operator_delete_a_pod_only_until_it_is_bound(
    stage: Any, history: History, last_node: str, is_lost: bool
) -> None:
    history._pod(a_pod(node="", phase="Pending"), False)
    history._pod(a_pod(node=last_node, phase="Pending", version=3), True)

    assert ("nothing asked for that" in texts(audit._past(stage, {}))) is is_lost


@pytest.mark.parametrize(
    ("created", "pool", "faults", "text"),
    [
        (10, 0, 1, ""),
        (11, 0, 1, "only 1 bindings for 11 Sandboxes"),
        (10, 1, 1, "no Pod of the pool was bound"),
        (10, 0, 0, "no fault hit a binding"),
    ],
)
def test_chaos_test_with_unbound_pods_fails_if_it_has_hardly_tested_them(
    stage: Any, created: int, pool: int, faults: int, text: str
) -> None:
    history = stage.history
    history._pod(a_pod("p1", "direct"), False)
    for version, node in enumerate(("", "node-1", "node-1"), 3):
        history._pod(a_pod("p2", node=node, version=version), False)
    stage.load.created = created
    stage.settings = SimpleNamespace(pool=pool)
    stage.disturbed = lambda _: faults

    assert texts(audit._enough_bindings(stage)) == text


def a_warm_pod(uid: str = "w1", **fields: Any) -> Object:
    pod = a_pod(uid, "pool", **fields)
    pod["metadata"]["name"] = f"pool-{uid}"
    pod["metadata"]["ownerReferences"][0]["kind"] = "SandboxPool"
    pod["metadata"]["labels"] |= {POOL_LABEL: "pool", WARM_LABEL: "digest"}
    return pod


def a_claimed_pod(uid: str = "w1", owner: str = "box", version: int = 3, **fields: Any) -> Object:
    pod = a_pod(uid, owner, version=version, **fields)
    pod["metadata"]["name"] = f"pool-{uid}"
    pod["metadata"]["labels"][POOL_LABEL] = "pool"
    pod["metadata"]["annotations"][CLAIMED_ANNOTATION] = uid
    return pod


def a_claim(uid: str = "w1", attempt: int = 1) -> Object:
    sandbox = a_sandbox(version=attempt)
    sandbox["status"] |= {"podName": f"pool-{uid}", "placement": {"attempt": attempt, "podUID": uid}}
    return sandbox


def with_metadata(body: Object, **metadata: Any) -> Object:
    return body | {"metadata": body["metadata"] | metadata}


def test_chaos_test_accepts_a_sandbox_that_fails_to_take_one_warm_pod_and_then_takes_another(
    stage: Any, history: History
) -> None:
    history._pod(a_warm_pod("w2"), False)
    history._sandbox(a_claim("w1"), False)
    history._sandbox(a_claim("w2", attempt=2), False)
    history._pod(a_claimed_pod("w2", attempt=2), False)

    assert [*audit._past(stage, {}), *audit._past_claims(history)] == []
    assert audit.warm_starts(stage) == 1


TWO_OWNERS = [{"kind": "Sandbox", "uid": "s-box"}, {"kind": "Sandbox", "uid": "s-other"}]


@pytest.mark.parametrize(
    ("pods", "text"),
    [
        ([a_claimed_pod(), a_pod(attempt=2)], "doubled: two live Pods of box"),
        ([a_claimed_pod(), a_claimed_pod("w2", attempt=2)], "doubled: two live Pods of box"),
        ([a_claimed_pod(), a_claimed_pod(owner="other", version=4)], "also went to Sandbox s-other"),
        ([with_metadata(a_claimed_pod(), ownerReferences=TWO_OWNERS)], "also went to Sandbox s-other"),
        ([a_claimed_pod(), a_warm_pod(version=4)], "offered by its pool after the claim"),
        ([a_claimed_pod("w2")], "got Pod w2, and its status named w1"),
        ([a_pod()], "got Pod p1, and its status named w1"),
        ([a_claimed_pod("w2", attempt=2)], "got Pod w2, and its status named None"),
        ([a_pod(attempt=3)], "attempts [3] for 1 Pods"),
    ],
)
def test_chaos_test_fails_on_an_invalid_use_of_a_warm_pod_such_as_two_sandboxes_taking_the_same_one(
    stage: Any, history: History, pods: list[Object], text: str
) -> None:
    history._sandbox(a_claim(), False)
    for pod in pods:
        history._pod(pod, False)

    assert text in texts([*audit._past(stage, {}), *audit._past_claims(history)])


def test_chaos_test_counts_a_sandbox_as_started_only_once_it_has_finished_taking_over_its_warm_pod(
    history: History,
) -> None:
    history._sandbox(a_claim(), False)
    patched = with_metadata(a_claimed_pod(), annotations={RESYNC_ANNOTATION: "due"})

    for pod, started in ((a_warm_pod(), False), (patched, False), (a_claimed_pod(version=4), True)):
        history._pod(pod, False)
        assert history.sandboxes["s-box"].has_started is started


@pytest.mark.parametrize(
    ("pods", "ready", "text"),
    [
        ([a_warm_pod(), a_claimed_pod("w2"), a_pod()], 1, ""),
        ([a_claimed_pod()], 1, "pool pool of 1 has the Pods {}"),
        ([a_warm_pod(), a_warm_pod("w2")], 1, "leaked: pool pool of 1 has the Pods {'Running': 2}"),
        ([a_warm_pod(phase="Failed")], 1, "pool pool of 1 has the Pods {'Failed': 1}"),
        ([a_warm_pod()], 0, "pool pool has 1 Pods, and its status says 0"),
        (
            [a_warm_pod(), with_metadata(a_pod(), ownerReferences=[])],
            1,
            "leaked: Pod box belongs to no Sandbox and no pool",
        ),
    ],
)
def test_chaos_test_fails_if_a_pool_does_not_end_up_at_its_desired_size(
    pods: list[Object], ready: int, text: str
) -> None:
    pool = {"metadata": {"name": "pool", "uid": "s-pool"}, "spec": {"ready": 1}, "status": {"ready": ready}}

    assert texts(audit._pools_are_full(Inventory([], pods, [], [], [pool]))) == text


@pytest.mark.parametrize(("cpu", "found"), [("1", True), ("2", False), ("3", True)])
def test_chaos_test_fails_unless_a_nodecapacity_counts_each_pod_from_a_pool_once_whether_idle_or_in_use(
    cpu: str, found: bool
) -> None:
    view = {"accounted": {"cpu": cpu, "memory": "0"}, "sandboxes": 1, "warm": 1}
    capacity = {"metadata": {"name": "node-0"}, "status": {"view": view}}

    assert bool(view_differences([a_warm_pod(), a_claimed_pod("w2")], [a_node()], [capacity])) is found


def samples(*sizes: int, connections: int = 5) -> list[Sample]:
    return [Sample(float(index), size, connections, 0.0) for index, size in enumerate(sizes)]


def test_leak_check_reports_growing_memory_but_not_noise() -> None:
    steady = samples(*[100 + index % 3 for index in range(40)])
    growing = samples(*range(100, 140))

    assert judge("operator", steady) == []
    assert "memory of operator grew" in judge("operator", growing)[0]
    assert growth(growing) > 0.2
    assert slope_per_hour(growing) == pytest.approx(3600)


def test_leak_check_reports_a_growing_number_of_connections() -> None:
    leaking = [*samples(*[100] * 20), *samples(*[100] * 20, connections=50)]

    assert "open connections of operator grew from 5 to 50" in judge("operator", leaking)[0]
