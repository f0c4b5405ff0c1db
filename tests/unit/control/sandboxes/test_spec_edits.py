"""Tests which Pods are replaced if a Sandbox is edited before its status knows the Pod."""

from typing import Any

import pytest

from tests.unit.fake_api import Harness

LATER = "2099-01-01T00:00:00Z"


@pytest.fixture
async def harness() -> Harness:
    return Harness()


@pytest.mark.parametrize(
    ("change", "stays"), [({"lifetime": {"shutdownTime": LATER}}, True), ({"image": "new"}, False)]
)
async def test_spec_edit_before_the_first_status_write_replaces_the_pod_but_a_lifetime_edit_does_not(
    harness: Harness, change: dict[str, Any], stays: bool
) -> None:
    uid = harness.apply()
    await harness.reconciler.reconcile(uid)
    changed = harness.sandbox()
    changed["spec"] |= change
    changed["metadata"]["generation"] = 2
    harness.put_sandbox(changed)

    harness.set_pod_status(phase="Running")
    await harness.step(uid)

    assert ("delete" not in harness.api.verbs()) is stays
    assert (harness.status().get("phase") == "Running") is stays


async def test_pod_that_a_former_leader_made_from_an_older_spec_is_replaced(harness: Harness) -> None:
    uid = harness.apply()
    await harness.reconciler.reconcile(uid)
    late = harness.pod()
    # A second operator takes over as leader. It has seen neither the Sandbox's Pod nor the original spec.
    successor = Harness()
    successor.api.objects = harness.api.objects
    corrected = successor.sandbox()
    corrected["spec"]["image"] = "corrected"
    corrected["metadata"]["generation"] = 2
    successor.put_sandbox(corrected)

    await successor.step(uid)

    assert successor.api.verbs() == ["create", "delete"], "the name was taken by a Pod of the old spec"
    assert successor.api.calls[1][1]["uid"] == late["metadata"]["uid"]


async def test_pod_built_from_a_newer_sandbox_spec_than_the_cached_one_is_not_deleted(harness: Harness) -> None:
    uid = harness.apply()
    await harness.step(uid)
    pod = harness.pod()
    pod["metadata"]["annotations"]["sandberth.dev/generation"] = "2"
    pod["metadata"]["resourceVersion"] = harness.api.next_version()
    harness.sandbox()["status"] = {}
    harness.put_sandbox(harness.sandbox())
    harness.deliver_pod_event(pod)

    await harness.step(uid)

    assert "delete" not in harness.api.verbs()
