"""Tests that the Sandbox reconciler asks the API server before it acts on a cache that may be stale."""

import pytest

from sandberth.control.sandboxes.reconcile.reads import Reader
from sandberth.kube import names
from sandberth.kube.api.paths import node_path
from tests.support.builders import a_fleet, a_node
from tests.unit.fake_api import Harness


@pytest.fixture
async def harness():
    return Harness()


async def test_new_leader_creates_the_pod_from_the_current_spec_if_its_cached_sandbox_is_stale(harness):
    uid = harness.apply()
    harness.state.stores.unverified.add(uid)
    harness.edit(is_seen=False, image="alpine")

    await harness.step(uid)
    assert (harness.api.verbs(), len(harness.reconciler.queue)) == ([], 1)
    await harness.step(uid)

    assert harness.pod()["spec"]["containers"][0]["image"] == "alpine"


@pytest.mark.parametrize(
    ("stored_uid", "verbs"),
    [("uid-box", []), ("uid-new", ["delete"]), (None, ["delete"])],
    ids=["Sandbox exists", "Sandbox was replaced", "Sandbox is gone"],
)
async def test_operator_asks_the_api_server_before_it_deletes_a_pod_whose_sandbox_is_not_in_its_cache(
    harness, stored_uid, verbs
):
    uid = harness.apply()
    await harness.step(uid)
    if stored_uid is None:
        harness.delete()
    else:
        harness.sandbox()["metadata"]["uid"] = stored_uid
    successor = Harness()
    successor.api.objects = harness.api.objects
    successor.deliver_pod_event(harness.pod())

    await successor.step(uid)

    assert successor.api.verbs() == verbs


@pytest.mark.parametrize(("node_uid", "is_gone"), [("uid-of-node-a", False), ("uid-new", True)])
async def test_operator_asks_the_api_server_before_it_treats_a_node_missing_from_its_cache_as_deleted(
    harness, node_uid, is_gone
):
    uid = harness.apply()
    await harness.step(uid)
    successor = Harness(a_fleet(a_node("node-b")))
    metadata = {"name": "node-a", "uid": node_uid, "resourceVersion": "1"}
    successor.api.objects[node_path("node-a")] = {"metadata": metadata, "spec": {}, "status": {}}

    assert await Reader(successor.state).confirm_node_gone(harness.state.pod_of(uid)) is is_gone
    assert node_uid in successor.state.stores.nodes


async def test_isolated_sandbox_is_not_refused_if_its_network_field_is_missing_only_from_the_cached_copy(harness):
    uid = harness.apply()
    body = harness.sandbox()
    body["metadata"]["annotations"] = {names.REQUIRES_NETWORK_ANNOTATION: "true"}
    harness.put_sandbox(body)
    # The Sandbox on the API server has `spec.network`, but the operator's cached copy of the same version lacks it.
    body["spec"]["network"] = "Isolated"

    await harness.step(uid)
    assert (harness.api.verbs(), len(harness.reconciler.queue)) == ([], 1)
    await harness.step(uid)

    reasons = {each["type"]: each["reason"] for each in harness.status()["conditions"]}
    assert reasons["Placed"] == names.PlacedReason.NETWORK_POLICY_MISSING
