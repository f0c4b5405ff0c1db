"""Tests how changes of Pods reach the ledger, the images of nodes and the index of warm Pods."""

import json
from datetime import UTC, datetime

import pytest

from sandberth.control.cache.cluster import State
from sandberth.control.cache.eventhandlers import EventHandlers
from sandberth.control.settings import Settings
from sandberth.control.telemetry.metrics import Metrics
from sandberth.core.nodes.images import Presence, full_name
from sandberth.kube.resources.pods import Claimed
from tests.unit.control.pool_harness import POOL_UID, PoolHarness
from tests.unit.fake_api import Harness
from tests.unit.pods import a_failed_pod, a_pod, a_running_pod


@pytest.fixture
async def harness():
    return Harness()


def held_cpu(harness):
    return harness.state.fleet.by_name("node-a").account.held_cpu


async def test_pod_without_its_owner_reference_no_longer_belongs_to_the_sandbox_but_still_holds_capacity(harness):
    pods = harness.state.stores.pods
    ledger = harness.state.ledger
    pods.observe(a_running_pod(node_name="node-a"))
    assert ledger.attempt("box-uid.1") is not None

    pods.observe(a_running_pod(node_name="node-a", resource_version=8, owner_uid=None, attempt_id=None))

    assert (harness.state.pod_of("box-uid"), ledger.attempt("box-uid.1")) == (None, None)
    assert held_cpu(harness) == 2000


async def test_ordinary_pending_pod_holds_capacity_on_its_nominated_node_until_the_nomination_is_cleared(harness):
    pods = harness.state.stores.pods
    unbound = {"bound": False, "owner_uid": None, "attempt_id": None}
    pods.observe(a_pod(node_name="node-a", **unbound))
    assert held_cpu(harness) == 2000

    pods.observe(a_pod(node_name="", resource_version=8, **unbound))

    assert held_cpu(harness) == 0


async def test_unbound_pod_of_a_sandbox_holds_capacity_on_its_nominated_node_until_the_nomination_ends(harness):
    pods = harness.state.stores.pods
    pods.observe(a_pod(bound=False, node_name="", nominated_node="node-a"))
    assert held_cpu(harness) == 2000

    pods.observe(a_pod(bound=False, node_name="", resource_version=8))

    assert held_cpu(harness) == 0


async def test_image_locality_assumes_that_a_node_keeps_an_image_for_a_limited_time_after_the_pod_ends(harness):
    pods = harness.state.stores.pods
    images = harness.state.fleet.images
    image = full_name("busybox")
    pods.observe(a_failed_pod(node_name="node-a", node_uid="", images=(image,)))
    harness.now_s += 1000

    pods.observe(a_failed_pod(node_name="node-a", node_uid="", images=(image,), resource_version=8), deleted=True)

    assert images.presence("node-a", image, harness.now_s) is Presence.PRESENT
    assert images.presence("node-a", image, harness.now_s + 1000) is Presence.ABSENT


@pytest.mark.parametrize("pod_goes", ["before the new Node comes", "afterwards", "never"])
async def test_new_node_does_not_inherit_the_images_of_a_deleted_node_of_the_same_name(pod_goes):
    state = State(Settings(), None, Metrics())
    EventHandlers(state).connect()
    image = full_name("busybox")
    stores = state.stores
    old = {"metadata": {"name": "node-1", "uid": "1", "resourceVersion": "1"}}
    new = {"metadata": {"name": "node-1", "uid": "2", "resourceVersion": "2"}}
    pod = a_running_pod(node_uid="", images=(image,))
    stores.observe_node(old)
    stores.pods.observe(pod)
    assert state.fleet.images.presence("node-1", image, state.now_s()) is Presence.PRESENT

    stores.observe_node(old, deleted=True)
    if pod_goes == "before the new Node comes":
        stores.pods.observe(pod, deleted=True)
    stores.observe_node(new)
    if pod_goes == "afterwards":
        stores.pods.observe(pod, deleted=True)

    assert state.fleet.images.presence("node-1", image, state.now_s()) is Presence.ABSENT
    assert not any(store.listener_errors for store in stores.by_resource.values())


async def test_deleting_one_of_two_cached_pods_of_a_sandbox_leaves_the_other_pod_linked_to_the_sandbox(harness):
    pods = harness.state.stores.pods
    pods.observe(a_pod())
    pods.observe(a_pod(uid="second", name="second", attempt_id="box-uid.2", resource_version=8))

    pods.observe(a_pod(resource_version=9), deleted=True)

    assert harness.state.pods_of == {"box-uid": {"second"}}


@pytest.mark.parametrize(("namespace", "owner_uid"), [("team", "uid-box"), ("other", None)])
async def test_operator_ignores_the_owner_reference_of_a_pod_to_a_sandbox_in_another_namespace(
    harness, namespace, owner_uid
):
    stores = harness.state.stores
    stores.sandboxes.subscribe(EventHandlers(harness.state).apply_sandbox)
    stores.pods.observe(a_pod(namespace=namespace, owner_uid="uid-box"))

    harness.apply()

    assert stores.pods.get("pod-uid").owner_uid == owner_uid


@pytest.mark.parametrize(("namespace", "owner_uid"), [("team", "uid-box"), ("other", None)])
async def test_pod_does_not_belong_to_a_sandbox_in_another_namespace_despite_its_owner_reference(
    harness, namespace, owner_uid
):
    await harness.step(harness.apply())
    body = harness.pod()
    body["metadata"]["namespace"] = namespace

    pod = EventHandlers(harness.state).decode_pod(json.dumps(body).encode())

    assert pod.owner_uid == owner_uid


async def test_warm_pod_chosen_by_two_sandboxes_becomes_available_again_only_when_both_give_it_up():
    harness = PoolHarness()
    pod = await harness.add_ready_pod()
    warm = harness.state.warm
    pool = harness.state.stores.pools.get(POOL_UID)
    warm.hold("first", pod.uid)
    warm.hold("second", pod.uid)

    warm.release("first")
    assert warm.ready(pool, pod.warm.digest) == {}

    warm.release("second")
    assert warm.ready(pool, pod.warm.digest) == {"node-a": {pod.uid: pod}}


@pytest.mark.parametrize(("claimed_seconds_ago", "is_old"), [(5, False), (600, True), (None, False)])
async def test_claimed_pod_that_is_seen_after_a_restart_is_as_old_as_its_claim(harness, claimed_seconds_ago, is_old):
    def ago(seconds):
        if seconds is None:
            return None
        return datetime.fromtimestamp(harness.state.wall_s() - seconds, UTC).isoformat()

    claimed = Claimed("box", "pool", needs_resync=False, at=ago(claimed_seconds_ago))

    harness.state.stores.pods.observe(a_running_pod(node_name="node-a", started_at=ago(3600), claimed=claimed))

    assert harness.state.ledger.attempt("box-uid.1").is_old == is_old
