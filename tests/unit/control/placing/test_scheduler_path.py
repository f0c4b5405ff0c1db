"""Tests Sandboxes whose Pod is bound by kube-scheduler."""

from dataclasses import replace
from typing import Any
from unittest.mock import patch

import pytest

from sandberth.control.scheduling.requirements import Validator
from sandberth.core.nodes.constraints import Rejection
from sandberth.core.nodes.facts import Taint
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.api.paths import claim_path, volume_path
from sandberth.kube.names import NODE_NAME_ANNOTATION, PlacedReason
from tests.long.prove.sums import verify_sums
from tests.support.builders import a_fleet, a_node
from tests.unit.fake_api import LOST_RESPONSE, Harness, Object

CLAIM = {"name": "data", "persistentVolumeClaim": {"claimName": "data"}}
SIZE = {"requests": {"cpu": "1", "memory": "1Gi"}}
UNBOUND_CLAIMS = "0/2 nodes are available: pod has unbound immediate PersistentVolumeClaims"
ANTI_AFFINITY = "0/2 nodes are available: 1 node(s) didn't match pod anti-affinity rules"


@pytest.fixture
async def harness() -> Harness:
    return Harness(a_fleet(a_node("node-a"), a_node("node-b")))


def apply(harness: Harness, volume: Object = CLAIM, **fields: Any) -> str:
    containers = [{"name": "main", "image": "busybox", "resources": SIZE}]
    spec = {"podTemplate": {"spec": {"containers": containers, "volumes": [volume]}}, **fields}
    harness.put_sandbox(
        {"metadata": {"name": "box", "namespace": "team", "uid": "uid-box", "generation": 1}, "spec": spec}
    )
    return "uid-box"


def held(harness: Harness) -> dict[str, int]:
    """Return the CPU that is held on each node, omitting nodes where none is held."""
    accounts = {account.node_name: account.held_cpu for account in harness.state.ledger.accounts()}
    verify_sums(harness.state.ledger)
    return {name: cpu for name, cpu in accounts.items() if cpu}


def placed(harness: Harness) -> Object:
    conditions: list[Object] = harness.status()["conditions"]
    return next(item for item in conditions if item["type"] == "Placed")


def chosen(harness: Harness) -> str:
    return str(harness.pod()["metadata"]["annotations"][NODE_NAME_ANNOTATION])


def mark_unschedulable(harness, message=UNBOUND_CLAIMS, **status):
    condition = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": message}
    harness.set_pod_status(conditions=[condition], **status)


async def refuse(harness, uid, message=ANTI_AFFINITY, **status):
    """Let kube-scheduler refuse the Pod's node, without any time passing. Return whether the Pod is replaced."""
    harness.api.calls.clear()
    mark_unschedulable(harness, message, **status)
    await harness.step(uid, times=2)
    if "delete" not in harness.api.verbs():
        return False
    harness.remove_pod()
    await harness.step(uid)
    return True


def bind(harness: Harness, node_name: str) -> None:
    harness.pod()["spec"]["nodeName"] = node_name
    harness.set_pod_status(conditions=[{"type": "PodScheduled", "status": "True"}])


async def give_up(harness: Harness, uid: str) -> None:
    """Simulate that kube-scheduler cannot bind the Pod within the time limit, and then remove the Pod."""
    mark_unschedulable(harness)
    await harness.step(uid)
    harness.now_s += 30.1
    await harness.step(uid, times=2)
    harness.remove_pod()


async def test_starting_a_sandbox_through_kube_scheduler_takes_one_pod_create_and_two_status_writes(
    harness: Harness,
) -> None:
    uid = apply(harness)
    await harness.step(uid)
    harness.deliver_pod_event(harness.pod())
    await harness.step(uid)
    assert harness.status()["phase"] == "Starting"
    assert harness.status()["nodeName"] == chosen(harness)
    assert "needs kube-scheduler for volumes[0].persistentVolumeClaim" in placed(harness)["message"]

    bind(harness, chosen(harness))
    await harness.step(uid, times=2)
    assert harness.api.verbs() == ["create", "status"], "the binding needs no status write"
    harness.set_pod_status(phase="Running")
    await harness.step(uid, times=2)

    assert harness.api.verbs() == ["create", "status", "status"]
    assert harness.status()["phase"] == "Running"


async def test_unbound_pod_is_counted_once_on_the_node_it_is_pinned_to(harness: Harness) -> None:
    uid = apply(harness)
    await harness.step(uid)
    node = chosen(harness)
    assert held(harness) == {node: 1000}
    harness.deliver_pod_event(harness.pod())
    assert held(harness) == {node: 1000}

    bind(harness, node)

    assert held(harness) == {node: 1000}


async def test_restarted_operator_counts_the_capacity_of_an_unbound_pod(harness: Harness) -> None:
    uid = apply(harness)
    await harness.step(uid)

    successor = Harness(a_fleet(a_node("node-a"), a_node("node-b")))
    successor.api.objects = harness.api.objects
    successor.state.stores.observe_sandbox(harness.sandbox())
    successor.deliver_pod_event(harness.pod())
    await successor.step(uid, times=2)

    assert held(successor) == {chosen(harness): 1000}
    assert "create" not in successor.api.verbs()


async def test_pod_bound_to_another_node_than_chosen_moves_its_allocation_and_updates_the_status(
    harness: Harness,
) -> None:
    uid = apply(harness)
    await harness.step(uid)
    other = "node-b" if chosen(harness) == "node-a" else "node-a"

    bind(harness, other)
    await harness.step(uid)

    assert held(harness) == {other: 1000}
    assert harness.status()["nodeName"] == harness.status()["placement"]["node"] == other
    assert placed(harness)["message"].startswith(f"runs on {other};")


async def test_operator_does_not_delete_an_unschedulable_pod_during_the_first_30_seconds(
    harness: Harness,
) -> None:
    uid = apply(harness)
    await harness.step(uid)
    mark_unschedulable(harness)
    await harness.step(uid, times=2)
    assert harness.api.verbs() == ["create", "status"], "a briefly unschedulable Pod must cause no extra status write"
    harness.now_s += 29
    await harness.step(uid, times=2)

    assert harness.api.verbs() == ["create", "status", "status"]
    ready = next(item for item in harness.status()["conditions"] if item["type"] == "Ready")
    assert (ready["reason"], ready["message"]) == ("Starting", f"kube-scheduler: {UNBOUND_CLAIMS}")
    assert "delete" not in harness.api.verbs()


async def test_pod_that_stays_unschedulable_is_replaced_by_a_pod_on_another_node(
    harness: Harness,
) -> None:
    uid = apply(harness)
    await harness.step(uid)
    first = chosen(harness)
    mark_unschedulable(harness)
    await harness.step(uid)
    harness.api.calls.clear()
    harness.now_s += 30.1

    await harness.step(uid)
    assert harness.api.verbs() == ["status"]
    assert (placed(harness)["reason"], placed(harness)["status"]) == (PlacedReason.UNSCHEDULABLE, "False")
    assert UNBOUND_CLAIMS in placed(harness)["message"]
    assert "nodeName" not in harness.status()
    version = int(harness.pod()["metadata"]["resourceVersion"])
    await harness.step(uid)
    assert harness.api.calls[-1] == ("delete", {"uid": harness.pod()["metadata"]["uid"], "resourceVersion": version})
    assert held(harness) == {first: 1000}, "until the Pod is gone"
    harness.remove_pod()
    await harness.step(uid)

    assert chosen(harness) != first
    assert held(harness) == {chosen(harness): 1000}
    assert harness.status()["placement"]["attempt"] == 2


async def test_pod_is_kept_if_kube_scheduler_binds_it_just_before_the_operator_deletes_it(harness: Harness) -> None:
    uid = apply(harness)
    await harness.step(uid)
    mark_unschedulable(harness)
    await harness.step(uid)
    harness.now_s += 30.1
    await harness.step(uid)
    # kube-scheduler binds the Pod, but the operator's watch has not shown the binding yet.
    harness.pod()["spec"]["nodeName"] = chosen(harness)
    harness.pod()["metadata"]["resourceVersion"] = harness.api.next_version()

    await harness.step(uid)
    harness.deliver_pod_event(harness.pod())
    await harness.step(uid, times=2)

    assert harness.api.verbs().count("delete") == 1, "the server rejects it, because the Pod has changed"
    assert harness.status()["nodeName"] == chosen(harness)
    assert harness.status()["phase"] == "Starting"
    assert held(harness) == {chosen(harness): 1000}


async def test_new_leader_deletes_an_unschedulable_pod_that_the_previous_leader_had_given_up_on(
    harness: Harness,
) -> None:
    uid = apply(harness)
    await harness.step(uid)
    mark_unschedulable(harness)
    await harness.step(uid)
    harness.now_s += 30.1
    await harness.step(uid)

    successor = Harness(a_fleet(a_node("node-a"), a_node("node-b")))
    successor.api.objects = harness.api.objects
    successor.state.stores.observe_sandbox(harness.sandbox())
    successor.deliver_pod_event(harness.pod())
    await successor.step(uid, times=2)

    assert successor.api.verbs() == ["delete"]


async def test_sandbox_unschedulable_on_every_node_reports_why_and_retries_after_a_backoff(
    harness: Harness,
) -> None:
    uid = apply(harness)
    await harness.step(uid)
    await give_up(harness, uid)
    await harness.step(uid)
    await give_up(harness, uid)
    await harness.step(uid, times=5)

    assert harness.api.verbs().count("create") == 2
    assert placed(harness)["reason"] == PlacedReason.UNSCHEDULABLE
    assert UNBOUND_CLAIMS in placed(harness)["message"]
    assert f"2 {Rejection.EXCLUDED}" in placed(harness)["message"]
    assert harness.status()["phase"] == "Pending"
    assert held(harness) == {}
    harness.now_s += 11
    await harness.step(uid, times=5)
    assert harness.api.verbs().count("create") == 2
    # In total 19 s pass, which exceeds the longest backoff before the next Pod create: 15 s plus 20 % jitter.
    harness.now_s += 8
    await harness.step(uid)
    assert harness.api.verbs().count("create") == 3


@pytest.mark.parametrize(
    ("message", "is_preempting", "moves"),
    [
        (ANTI_AFFINITY, False, True),
        ("1 node(s) didn't satisfy existing pods anti-affinity rules", False, True),
        ("1 node(s) didn't match pod topology spread constraints", False, True),
        ("1 node(s) had volume node affinity conflict", False, True),
        ("1 node(s) exceed max volume count", False, True),
        (ANTI_AFFINITY, True, False),
        (UNBOUND_CLAIMS, False, False),
        ("waiting for ephemeral volume controller to create the persistentvolumeclaim", False, False),
        ("1 Insufficient cpu", False, False),
    ],
)
async def test_sandbox_moves_at_once_only_if_the_refusal_will_last(harness, message, is_preempting, moves):
    uid = apply(harness)
    await harness.step(uid)
    first = chosen(harness)

    await refuse(harness, uid, message, nominatedNodeName=first if is_preempting else "")

    assert (chosen(harness) != first) == moves
    assert held(harness) == {chosen(harness): 1000}


async def test_sandbox_tries_every_node_once_however_long_that_takes_and_waits_on_the_last():
    harness = Harness(a_fleet(*(a_node(f"node-{number}") for number in range(6))))
    uid = apply(harness, placement={"preferredNode": "node-0"})
    await harness.step(uid)
    nodes = [chosen(harness)]

    while len(nodes) < 9 and await refuse(harness, uid):
        nodes.append(chosen(harness))
        harness.now_s += 400
        for node in harness.state.fleet.nodes.values():
            node.fact_changes += 1

    assert len(set(nodes)) == len(nodes) == 6


async def test_sandbox_backs_off_after_ten_unschedulable_pods_until_its_spec_changes():
    harness = Harness(a_fleet(*(a_node(f"node-{number}") for number in range(20))))
    uid = apply(harness)
    await harness.step(uid)
    for _ in range(10):
        await refuse(harness, uid)

    assert harness.status()["phase"] == "Pending"
    harness.edit(lifetime={"shutdownTime": "2099-01-01T00:00:00Z"})
    await harness.step(uid)
    assert "create" not in harness.api.verbs(), "extending the lifetime must not end the backoff"
    harness.edit(resources={"cpu": "2", "memory": "1Gi"})
    await harness.step(uid)
    assert "create" in harness.api.verbs()


async def test_unbound_pod_pinned_to_a_deleted_node_is_replaced_even_if_the_recovery_policy_is_never(
    harness: Harness,
) -> None:
    uid = apply(harness, recovery="Never")
    await harness.step(uid)
    harness.deliver_pod_event(harness.pod())
    first = chosen(harness)
    harness.state.fleet.forget_node(f"uid-of-{first}")

    await harness.step(uid, times=2)
    harness.remove_pod()
    await harness.step(uid)

    assert chosen(harness) != first
    assert harness.status()["phase"] == "Starting"


async def test_deleting_a_sandbox_with_an_unbound_pod_frees_its_pod_and_capacity(harness: Harness) -> None:
    uid = apply(harness)
    await harness.step(uid)
    harness.deliver_pod_event(harness.pod())

    harness.delete()
    await harness.step(uid)
    harness.remove_pod()
    await harness.step(uid)

    assert harness.api.verbs() == ["create", "status", "delete"]
    assert held(harness) == {}
    assert uid not in harness.reconciler.notes


async def test_unanswered_create_of_a_pod_pinned_to_a_node_is_repeated_unchanged(harness: Harness) -> None:
    uid = apply(harness)
    harness.api.refusals = [LOST_RESPONSE]

    await harness.step(uid, times=2)

    first, second = [body for verb, body in harness.api.calls if verb == "create"]
    assert first == second
    assert held(harness) == {chosen(harness): 1000}


async def test_unbound_pod_holds_no_capacity_if_the_annotation_that_names_its_chosen_node_is_removed(
    harness: Harness,
) -> None:
    uid = apply(harness)
    harness.api.refusals = [LOST_RESPONSE]
    await harness.step(uid)
    del harness.pod()["metadata"]["annotations"][NODE_NAME_ANNOTATION]

    await harness.step(uid, times=2)

    assert held(harness) == {}
    assert harness.status()["phase"] == "Pending"
    assert "waits for kube-scheduler to bind it to any node" in placed(harness)["message"]
    bind(harness, "node-b")
    await harness.step(uid)
    assert harness.status()["nodeName"] == "node-b"
    assert held(harness) == {"node-b": 1000}


async def test_start_deadline_fails_a_sandbox_whose_pod_is_never_bound(harness: Harness) -> None:
    uid = apply(harness, lifetime={"startDeadlineSeconds": 60})
    await harness.step(uid)
    harness.pod()["metadata"]["creationTimestamp"] = "2026-01-02T03:04:05Z"
    harness.set_pod_status()
    harness.now_s += 61

    await harness.step(uid, times=2)

    assert harness.status()["phase"] == "Failed"
    finished = next(item for item in harness.status()["conditions"] if item["type"] == "Finished")
    assert "kube-scheduler did not bind it" in finished["message"]


# --- Sandboxes with ephemeral volumes ---

NO_CLAIM_YET = 'waiting for ephemeral volume controller to create the persistentvolumeclaim "box-work".'
ORDERED = {"metadata": {"annotations": {"volume.kubernetes.io/selected-node": "node-a"}}, "spec": {}}


async def start_with_own_volume(harness, refusal, claim=None):
    uid = apply(harness, {"name": "work", "ephemeral": {}}, lifetime={"startDeadlineSeconds": 100})
    await harness.step(uid)
    harness.pod()["metadata"]["creationTimestamp"] = "2026-01-02T03:04:05Z"
    harness.set_pod_status()
    if claim:
        harness.api.objects[claim_path("team", "box-work")] = claim
    if refusal:
        mark_unschedulable(harness, refusal)
    await harness.step(uid, times=2)
    return uid


@pytest.mark.parametrize(
    ("refusal", "claim"),
    [
        ("", ORDERED),
        (NO_CLAIM_YET, None),
        (UNBOUND_CLAIMS, None),
        ('persistentvolumeclaim "box-work" is being deleted.', None),
        ("PVC team/box-work was not created for pod team/box (pod is not owner).", None),
        ("binding volumes: context deadline exceeded", None),
        (ANTI_AFFINITY, ORDERED),
    ],
)
async def test_pod_that_waits_for_its_own_volume_is_kept_until_its_start_deadline(harness, refusal, claim):
    uid = await start_with_own_volume(harness, refusal, claim)
    assert harness.api.verbs().count("status") == 1

    harness.now_s += 99
    await harness.step(uid, times=2)
    assert harness.status()["phase"] == "Starting"
    assert "delete" not in harness.api.verbs()

    harness.now_s += 2
    await harness.step(uid)
    finished = harness.status()["conditions"][1]
    assert finished["reason"] == "StartDeadlineExceeded"
    assert "can get a volume: box-work" in finished["message"]
    assert refusal in finished["message"]


@pytest.mark.parametrize(
    ("refusal", "claim"),
    [
        (ANTI_AFFINITY, {"metadata": {}, "spec": {}}),
        (ANTI_AFFINITY, ORDERED | {"spec": {"volumeName": "done"}}),
        (UNBOUND_CLAIMS, ORDERED | {"spec": {"volumeName": "done"}}),
        ('binding volumes: provisioning failed for PVC "box-work"', None),
        ('persistentvolumeclaim "box-work-shared" not found', None),
    ],
)
async def test_pod_with_its_own_volume_is_replaced_if_it_waits_for_something_else(harness, refusal, claim):
    uid = await start_with_own_volume(harness, refusal, claim)

    harness.now_s += 31
    await harness.step(uid, times=2)

    assert "delete" in harness.api.verbs()


async def test_pod_that_waits_for_its_own_volume_leaves_a_node_that_is_cordoned(harness):
    uid = await start_with_own_volume(harness, "1 node(s) were unschedulable", ORDERED)
    harness.state.fleet.observe_node(a_node(harness.state.pod_of(uid).node_name, cordoned=True))

    for _ in range(2):
        harness.now_s += 31
        await harness.step(uid, times=2)

    assert "delete" in harness.api.verbs()


@pytest.mark.parametrize("refusal", [NO_CLAIM_YET, ANTI_AFFINITY])
@pytest.mark.parametrize(("nodes", "taint_seconds", "leaves"), [("ab", 60, True), ("ab", 20, False), ("a", 60, False)])
async def test_pod_that_waits_for_its_own_volume_leaves_a_lasting_taint_for_another_node(
    refusal, nodes, taint_seconds, leaves
):
    harness = Harness(a_fleet(*map(a_node, nodes)))
    uid = await start_with_own_volume(harness, refusal, ORDERED)
    node = chosen(harness)
    taint = Taint("node.kubernetes.io/disk-pressure", "", "NoSchedule")

    for seconds in range(0, 60, 10):
        harness.state.fleet.observe_node(a_node(node, taints=(taint,) if seconds < taint_seconds else ()))
        harness.now_s += 10
        await harness.step(uid, times=2)

    assert ("delete" in harness.api.verbs()) is leaves


@pytest.mark.parametrize("error", [ApiError(500, "InternalError", ""), Unreachable("GET", "", TimeoutError())])
async def test_wait_for_a_volume_ends_at_the_deadline_although_other_volumes_cannot_be_read(harness, error):
    uid = await start_with_own_volume(harness, NO_CLAIM_YET, ORDERED)

    harness.now_s += 3600
    with patch.object(Validator, "volumes", side_effect=error):
        await harness.step(uid, times=2)

    assert harness.status()["phase"] == "Failed"


# --- Sandboxes with PersistentVolumeClaims ---


def bind_claim(harness: Harness, node_name: str) -> None:
    """Bind the PersistentVolumeClaim to a volume that only one node can mount."""
    here = {"key": "metadata.name", "operator": "In", "values": [node_name]}
    affinity = {"required": {"nodeSelectorTerms": [{"matchFields": [here]}]}}
    harness.api.objects[claim_path("team", "data")] = {"spec": {"volumeName": "volume"}}
    harness.api.objects[volume_path("volume")] = {"spec": {"nodeAffinity": affinity}}


@pytest.mark.parametrize("node_name", ["node-a", "node-b"])
async def test_sandbox_with_a_bound_volume_claim_is_placed_on_a_node_that_can_mount_the_volume(
    harness: Harness, node_name: str
) -> None:
    bind_claim(harness, node_name)

    await harness.step(apply(harness))

    assert chosen(harness) == node_name


async def test_volume_that_no_node_can_mount_is_named_in_the_status(harness: Harness) -> None:
    bind_claim(harness, "node-z")

    await harness.step(apply(harness))

    assert placed(harness)["reason"] == PlacedReason.NO_ELIGIBLE_NODE
    assert f"2 {Rejection.VOLUME}" in placed(harness)["message"]


async def test_sandbox_is_placed_even_if_the_operator_is_forbidden_to_read_its_volume_claim(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    bind_claim(harness, "node-z")
    read = harness.api.get

    async def forbidden(path: str) -> Object | None:
        if "persistentvolume" in path:
            raise ApiError(403, "Forbidden", "persistentvolumeclaims is forbidden")
        return await read(path)

    monkeypatch.setattr(harness.api, "get", forbidden)
    await harness.step(apply(harness))

    assert chosen(harness) in {"node-a", "node-b"}


# --- Sandboxes that fit no node for a long time and are handed to kube-scheduler, because the operator may not bind ---


def without_capacity(after_seconds: float | None) -> Harness:
    harness = Harness(a_fleet(a_node("node-a", cordoned=True)))
    harness.state.settings = replace(harness.state.settings, scheduler_after_seconds=after_seconds)
    harness.api.may_bind = False
    return harness


async def test_sandbox_that_fits_no_node_is_handed_to_kube_scheduler_after_the_configured_time() -> None:
    harness = without_capacity(60)
    uid = harness.apply(placement={"architecture": "arm64"}, lifetime={"startDeadlineSeconds": 600})
    await harness.step(uid)
    harness.now_s += 59
    await harness.step(uid)
    assert harness.api.verbs() == ["status"]

    harness.now_s += 1.1
    await harness.step(uid, times=2)
    spec = harness.pod()["spec"]
    assert "nodeName" not in spec
    assert "affinity" not in spec
    assert spec["nodeSelector"] == {"kubernetes.io/arch": "arm64", "kubernetes.io/os": "linux"}
    assert spec["containers"][0]["resources"]["requests"]["cpu"] == "250m"
    assert held(harness) == {}
    mark_unschedulable(harness)
    await harness.step(uid)
    harness.now_s += 11
    await harness.step(uid, times=2)
    assert harness.status()["phase"] == "Pending"
    assert placed(harness)["message"].endswith(f"bind it to any node: {UNBOUND_CLAIMS}")

    harness.pod()["metadata"]["creationTimestamp"] = "2026-01-02T03:04:05Z"
    harness.now_s += 10_000
    harness.set_pod_status()
    await harness.step(uid)
    harness.state.fleet.observe_node(a_node("node-new"))
    bind(harness, "node-new")
    await harness.step(uid, times=2)
    assert harness.status()["phase"] == "Starting", "the deadline counts from the binding"
    assert harness.status()["nodeName"] == harness.status()["placement"]["node"] == "node-new"
    assert held(harness) == {"node-new": 1000}
    assert harness.api.verbs().count("create") == 1


async def test_changing_a_sandbox_spec_deletes_its_pod_if_the_pod_is_waiting_for_kube_scheduler() -> None:
    harness = without_capacity(60)
    uid = harness.apply()
    await harness.step(uid)
    harness.now_s += 61
    await harness.step(uid, times=2)
    body = harness.sandbox()
    body["spec"]["image"] = "corrected"
    body["metadata"]["generation"] = 2
    harness.put_sandbox(body)

    await harness.step(uid)
    assert harness.api.verbs()[-1] == "delete"
    harness.remove_pod()
    await harness.step(uid, times=2)

    assert harness.status()["phase"] == "Pending"
    assert harness.api.verbs().count("create") == 1, "it waits again first"
