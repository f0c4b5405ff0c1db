"""Tests where a Sandbox with volumes is placed, and how long its Pod waits for them."""

from unittest.mock import patch

import pytest

from sandberth.control.scheduling.requirements import Validator
from sandberth.core.nodes.constraints import Rejection
from sandberth.core.nodes.facts import Taint
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.api.paths import claim_path, volume_path
from sandberth.kube.names import PlacedReason
from tests.support.builders import a_fleet, a_node
from tests.unit.control.scheduler_path import ANTI_AFFINITY, UNBOUND_CLAIMS, apply, chosen, mark_unschedulable, placed
from tests.unit.fake_api import Harness, Object


@pytest.fixture
async def harness() -> Harness:
    return Harness(a_fleet(a_node("node-a"), a_node("node-b")))


# --- Sandboxes with ephemeral volumes ---

NO_CLAIM_YET = 'waiting for ephemeral volume controller to create the persistentvolumeclaim "box-work".'
ORDERED = {"metadata": {"annotations": {"volume.kubernetes.io/selected-node": "node-a"}}, "spec": {}}


async def start_with_own_volume(harness, refusal, claim=None):
    uid = apply(harness, {"name": "work", "ephemeral": {}}, lifetime={"startDeadlineSeconds": 100})
    await create_pod(harness, uid, refusal, claim)
    return uid


async def create_pod(harness, uid, refusal, claim=None):
    await harness.step(uid)
    harness.pod()["metadata"]["creationTimestamp"] = "2026-01-02T03:04:05Z"
    harness.set_pod_status()
    if claim:
        harness.api.objects[claim_path("team", "box-work")] = claim
    if refusal:
        mark_unschedulable(harness, refusal)
    await harness.step(uid, times=2)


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
    assert harness.status()["phase"] == ("Pending" if refusal else "Failed")


@pytest.mark.parametrize("refusal", [NO_CLAIM_YET, UNBOUND_CLAIMS])
@pytest.mark.parametrize("refusing_nodes", [0, 2])
async def test_only_the_third_pod_that_gets_no_volume_fails_its_sandbox(refusal, refusing_nodes):
    harness = Harness(a_fleet(*map(a_node, "abcde")))
    uid = apply(harness, {"name": "work", "ephemeral": {}})
    for _ in range(refusing_nodes):
        await create_pod(harness, uid, ANTI_AFFINITY)
        harness.remove_pod()

    phase_by_node = {}
    for _ in range(3):
        await create_pod(harness, uid, refusal)
        harness.now_s += 601
        await harness.step(uid, times=2)
        phase_by_node[chosen(harness)] = harness.status()["phase"]
        harness.remove_pod()

    assert list(phase_by_node.values()) == ["Pending", "Pending", "Failed"]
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
        ('binding volumes: provisioning failed for PVC "box-work"', ORDERED),
        ('persistentvolumeclaim "box-work-shared" not found', None),
    ],
)
async def test_pod_with_its_own_volume_is_replaced_if_it_waits_for_something_else(harness, refusal, claim):
    uid = await start_with_own_volume(harness, refusal, claim)

    harness.now_s += 31
    await harness.step(uid, times=2)

    assert "delete" in harness.api.verbs()


@pytest.mark.parametrize(("nodes", "moves"), [("ab", 2), ("abcdefgh", 5)])
async def test_pod_waits_for_the_retry_of_a_failed_volume_after_trying_all_nodes_or_five(nodes, moves):
    harness = Harness(a_fleet(*map(a_node, nodes)))
    uid = apply(harness, {"name": "work", "ephemeral": {}})
    phases = []
    for _ in range(moves + 1):
        await create_pod(harness, uid, 'provisioning failed for PVC "box-work"', ORDERED)
        harness.now_s += 31
        await harness.step(uid, times=2)
        phases.append(harness.status()["phase"])
        harness.remove_pod()
        await harness.step(uid)
        harness.now_s += 31

    assert phases == ["Pending"] * moves + ["Starting"]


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

    with patch.object(Validator, "volumes", side_effect=error):
        harness.now_s += 50
        await harness.step(uid)
        assert NO_CLAIM_YET in str(harness.status())
        harness.now_s += 3600
        await harness.step(uid, times=2)

    assert "it got no volume in time" in placed(harness)["message"]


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
