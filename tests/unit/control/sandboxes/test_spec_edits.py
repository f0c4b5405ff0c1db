"""Tests which Pods are replaced, and what is forgotten, if a Sandbox is edited before its status knows a Pod."""

from typing import Any
from unittest import mock

import pytest

from sandberth.control.sandboxes.reconcile.endings import MAX_FAILED_STARTS
from sandberth.kube.api.errors import ApiError
from sandberth.kube.resources.pods import REJECTION_PREFIX
from tests.support.builders import a_fleet, a_node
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


@pytest.mark.parametrize(
    ("change", "is_non_root"),
    [({"runAs": "AlwaysRoot"}, False), ({"image": "new"}, False), ({"lifetime": {"shutdownTime": LATER}}, True)],
)
async def test_fallback_to_non_root_ends_with_a_spec_edit_but_not_with_a_lifetime_edit(harness, change, is_non_root):
    uid = harness.apply()
    harness.api.refusals = [
        ApiError(403, "Forbidden", 'violates PodSecurity "restricted:latest"'),
        ApiError(403, "Forbidden", "exceeded quota: q"),
    ]
    await harness.step(uid, times=2)

    harness.edit(**change)
    harness.now_s += 100
    await harness.step(uid, times=2)

    user = harness.pod()["spec"]["containers"][0]["securityContext"].get("runAsUser")
    assert (user == 65532) is is_non_root
    assert ("non-root" in str(harness.status()["conditions"])) is is_non_root


@pytest.mark.parametrize(("change", "phase"), [({"image": "new"}, "Pending"), ({"lifetime": {}}, "Failed")])
async def test_failed_starts_of_an_old_spec_use_up_no_tries_of_the_new_one(change, phase):
    harness = Harness(a_fleet(*(a_node(name) for name in "abcd")))
    uid = harness.apply()

    for number in range(1, MAX_FAILED_STARTS + 1):
        if number == MAX_FAILED_STARTS:
            harness.edit(**change)
        await harness.step(uid)
        harness.set_pod_status(phase="Failed", reason="SysctlForbidden", message=f"{REJECTION_PREFIX} no")
        await harness.step(uid, times=2)
        harness.remove_pod()

    assert harness.status()["phase"] == phase


async def test_spec_edit_allows_the_remedies_again_that_are_tried_only_once(harness):
    uid = harness.apply(resources={"cpu": "1", "memory": "500Ti"})
    await harness.step(uid)
    notes = harness.reconciler.notes[uid]
    notes.placing.has_rebuilt_pod = True
    notes.placing.has_replaced_ineffective_pod = True
    notes.claim.rejection = "denied"

    harness.edit(image="new")
    await harness.step(uid)

    assert not notes.placing.has_rebuilt_pod
    assert not notes.placing.has_replaced_ineffective_pod
    assert not notes.claim.rejection


async def test_running_sandbox_keeps_its_pod_although_a_new_one_with_its_template_is_refused():
    harness = Harness()
    template = {"spec": {"containers": [{"name": "main", "image": "busybox"}], "workloadRef": {"name": "gang"}}}
    with mock.patch("sandberth.kube.podbuilding.template.refusals", return_value=[]):
        uid = harness.apply(image=None, podTemplate=template)
        await harness.step(uid)
    harness.set_pod_status(phase="Running")

    harness.edit(lifetime={"ttlSecondsAfterFinished": 60})
    await harness.step(uid, times=2)

    assert harness.status()["phase"] == "Running"
    assert "delete" not in harness.api.verbs()
