"""Tests when a claim says Ready, and when its Sandbox gets another Pod if the warm one ends during the hand-over."""

import copy

import pytest

from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import pod_path
from sandberth.kube.resources.poddecoding import convert_pod
from tests.property.kubelet import deletion, disrupted
from tests.support.claims import PoolHarness
from tests.unit.fake_api import LOST_RESPONSE


@pytest.fixture
async def harness():
    return PoolHarness("OnClaim")


def ready_condition(harness):
    return next(each for each in harness.status()["conditions"] if each["type"] == "Ready")


def remove_silently(harness):
    """Delete the warm Pod, and return the body of the watch event, which has yet to arrive."""
    pod = harness.api.objects.pop(pod_path("team", harness.warm))
    pod["metadata"]["resourceVersion"] = harness.api.next_version()
    return pod


def say_ready_as_earlier_releases_do(harness):
    ready_condition(harness).update(status="True", reason="PodReady", message="")
    harness.put_sandbox(harness.sandbox())


def orphan(harness):
    del harness.pod(harness.warm)["metadata"]["ownerReferences"]
    harness.set_pod_status(harness.warm)


def evict(harness):
    harness.set_pod_status(harness.warm, conditions=disrupted("EvictionByEvictionAPI"))


def remove(harness):
    harness.remove_pod(harness.warm)


def terminate_and_relist(harness):
    harness.pod(harness.warm)["metadata"] |= deletion()
    harness.set_pod_status(harness.warm)
    remove_and_relist(harness)


def remove_and_relist(harness):
    remove_silently(harness)
    harness.state.stores.pods.replace([], int(harness.api.next_version()))


async def test_claim_is_running_at_once_but_ready_only_after_the_hand_over(harness):
    uid = await harness.begin_claim()
    assert (harness.status()["phase"], ready_condition(harness)["status"]) == ("Running", "False")

    await harness.step(uid, times=2)

    assert harness.api.verbs() == ["patch", "status"]
    assert ready_condition(harness)["status"] == "True"


async def test_claim_of_an_earlier_release_is_completed_without_a_status_write(harness):
    uid = await harness.begin_claim()
    say_ready_as_earlier_releases_do(harness)

    await harness.step(uid, times=2)

    assert (harness.api.verbs(), harness.warm_pod_owner()) == (["patch"], uid)


async def test_failed_claim_is_reported_in_one_line(harness):
    uid = await harness.begin_claim()
    harness.patch_error = ApiError(422, "Invalid", "pod updates may not change fields\n@@ -1 +1 @@\n+ TOKEN")

    await harness.step(uid)

    assert harness.placed()["message"].endswith("pod updates may not change fields")


@pytest.mark.parametrize(
    ("disturb", "verbs"),
    [
        (remove, ["status"]),
        (terminate_and_relist, ["status"]),
        (orphan, ["delete", "status"]),
        (evict, ["delete", "status"]),
    ],
)
async def test_sandbox_without_recovery_gets_another_pod_if_its_warm_one_provably_never_ran(harness, disturb, verbs):
    uid = await harness.begin_claim(recovery="Never")

    disturb(harness)
    await harness.step(uid)

    assert (harness.api.verbs(), harness.status()["phase"]) == (verbs, "Pending")
    assert not harness.reconciler.notes[uid].claim.rejection, "it may claim again"


@pytest.mark.parametrize("disturb", [remove, orphan])
async def test_claim_that_said_ready_counts_as_lost_with_its_pod(harness, disturb):
    uid = await harness.begin_claim(recovery="Never")
    say_ready_as_earlier_releases_do(harness)

    disturb(harness)
    await harness.step(uid)

    assert harness.status()["phase"] == "Failed"


@pytest.mark.parametrize(("recovery", "phase"), [("Never", "Failed"), ("Recreate", "Pending")])
async def test_warm_pod_that_vanishes_in_a_relist_counts_as_lost_after_a_short_wait(harness, recovery, phase):
    uid = await harness.begin_claim(recovery=recovery)

    remove_and_relist(harness)
    await harness.step(uid)
    assert harness.status()["phase"] == "Running"
    harness.now_s += 10
    await harness.step(uid)

    assert harness.status()["phase"] == phase


async def test_sandbox_waits_for_the_event_of_a_deletion_that_a_read_has_revealed(harness):
    uid = await harness.begin_claim(recovery="Never")
    last_state = remove_silently(harness)
    await harness.step(uid, times=3)

    harness.now_s += 9
    harness.deliver_pod_event(last_state, deleted=True)
    await harness.step(uid)

    assert harness.status()["phase"] == "Pending"


@pytest.mark.parametrize("events", ["none", "only the deletion", "all"])
async def test_program_counts_as_run_if_the_response_is_lost_and_the_cache_still_says_warm(harness, events):
    uid = await harness.begin_claim(recovery="Never")
    bodies = []

    async def hand_over_and_lose_everything(pod, patch):
        bodies.append(copy.deepcopy(await harness.patch_pod(pod, patch)))
        bodies.append(remove_silently(harness))
        raise LOST_RESPONSE

    harness.api.patch_pod = hand_over_and_lose_everything
    await harness.step(uid, times=2)
    if events == "all":
        harness.state.stores.pods.observe(convert_pod(bodies[0]))
    if events != "none":
        harness.deliver_pod_event(bodies[1], deleted=True)
    harness.now_s += 10
    await harness.step(uid, times=2)

    assert harness.status()["phase"] == "Failed"
