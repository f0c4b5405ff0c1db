"""Tests how a Sandbox claims a warm Pod, and what happens if the Pod or the Sandbox changes during the claim."""

import copy
from datetime import datetime

import pytest

from sandberth.kube import names
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import pod_path
from sandberth.kube.names import PlacedReason
from tests.support.builders import NOW_S, a_node, a_report, a_size, hold
from tests.support.claims import SPEC, PoolHarness
from tests.unit.fake_api import LOST_RESPONSE, Harness

DENIED = ApiError(403, "Forbidden", "a policy denies this")
SHUTDOWN_TIME = "2099-01-01T00:00:00Z"


@pytest.fixture
async def harness():
    return PoolHarness()


async def test_handing_a_warm_pod_over_to_a_sandbox_takes_only_one_patch_request(harness):
    uid = await harness.begin_claim()

    await harness.step(uid)

    assert (harness.api.verbs(), harness.warm_pod_owner()) == (["patch"], uid)
    assert (harness.cached.hits, harness.cached.misses) == (1, 0)


async def test_sandbox_keeps_its_chosen_warm_pod_if_writing_that_choice_to_its_status_gets_no_response(harness):
    uid = harness.apply(**SPEC)
    harness.lose_next_status_write()
    await harness.step(uid)
    assert harness.status() == {}
    # The operator never picks an unready warm Pod, so the Sandbox gets this Pod only if the operator remembers having
    # picked it earlier.
    harness.set_pod_status(harness.warm, conditions=[])

    await harness.step(uid)

    assert harness.status()["placement"]["podUID"] == "uid-warm"


async def test_sandbox_takes_no_warm_pod_if_the_sandbox_spec_is_edited_at_the_last_moment(harness):
    async def edit_meanwhile(body):
        harness.edit(image="alpine")
        return await harness.dry_run_pod(body)

    harness.api.dry_run_pod = edit_meanwhile
    uid = harness.apply(**SPEC)

    await harness.step(uid)

    assert harness.api.verbs() == []
    assert not harness.state.warm.is_held("uid-warm")
    assert len(harness.reconciler.queue) == 1


async def test_start_metric_does_not_count_a_sandbox_again_when_it_restarts_in_a_warm_pod(harness, monkeypatch):
    starts = []
    monkeypatch.setattr(harness.state.metrics, "count_start", lambda *_, **__: starts.append(1))
    uid = harness.apply(**SPEC)
    harness.put_sandbox(harness.sandbox() | {"status": {"phase": "Pending", "startedAt": "2020-01-01T00:00:00Z"}})

    await harness.step(uid)

    assert (harness.status()["podName"], starts) == (harness.warm, [])


async def test_sandbox_still_takes_its_chosen_warm_pod_if_the_pool_is_deleted_after_the_choice(harness):
    uid = await harness.begin_claim()
    harness.state.warm.apply_pool(harness.cached.pool, None)

    await harness.step(uid)

    assert (harness.warm_pod_owner(), harness.state.pod_of(uid).uid) == (uid, "uid-warm")


async def test_sandbox_gets_a_new_pod_if_taking_a_warm_pod_is_denied_even_though_another_warm_pod_is_ready(harness):
    uid = await harness.begin_claim()
    other = copy.deepcopy(harness.pod(harness.warm))
    other["metadata"] |= {"name": "pool-2", "uid": "uid-other"}
    other["metadata"]["labels"][names.ATTEMPT_LABEL] = "uid-pool.2"
    harness.api.objects[pod_path("team", "pool-2")] = other
    harness.set_pod_status("pool-2")
    harness.patch_error = DENIED

    await harness.step(uid)
    harness.now_s += 60
    await harness.step(uid, times=2)

    assert (harness.api.verbs().count("patch"), harness.status()["podName"]) == (1, "box")
    assert DENIED.message in harness.cached.last_miss


async def test_rejected_claim_of_a_warm_pod_is_not_repeated_even_if_the_next_status_write_gets_no_response(harness):
    uid = await harness.begin_claim()
    harness.patch_error = DENIED
    harness.lose_next_status_write()

    await harness.step(uid, times=2)

    assert harness.api.verbs() == ["patch", "delete", "status"]
    assert harness.status()["phase"] == "Pending"
    assert DENIED.message in harness.placed()["message"]


async def test_warm_pod_survives_a_rejected_claim_if_the_operator_saw_an_outdated_version_of_the_pod(harness):
    uid = await harness.begin_claim()
    harness.patch_error = DENIED
    version = harness.api.next_version()
    harness.pod(harness.warm)["metadata"]["resourceVersion"] = version

    await harness.step(uid)

    assert (harness.api.verbs(), harness.status()["phase"]) == (["patch", "delete"], "Running")
    assert harness.state.stores.pods.get("uid-warm").resource_version == int(version)


async def test_warm_pod_is_removed_from_the_cache_if_handing_it_to_a_sandbox_fails_and_the_pod_no_longer_exists(
    harness,
):
    uid = await harness.begin_claim()
    del harness.api.objects[pod_path("team", harness.warm)]
    harness.patch_error = LOST_RESPONSE

    await harness.step(uid)

    assert harness.state.stores.pods.get("uid-warm") is None


async def test_sandbox_is_pending_even_with_recovery_disabled_if_its_chosen_warm_pod_ends_before_the_handover(harness):
    uid = await harness.begin_claim(recovery="Never")
    harness.set_pod_status(harness.warm, phase="Failed")

    await harness.step(uid)

    assert (harness.api.verbs(), harness.status()["phase"]) == (["status"], "Pending")
    assert "ended before it was claimed" in harness.placed()["message"]


async def test_sandbox_is_pending_and_leaves_the_warm_pod_alone_if_another_sandbox_claimed_it_first(harness):
    uid = await harness.begin_claim()
    harness.claim_as_another_leader("other")
    harness.set_pod_status(harness.warm)

    await harness.step(uid)

    assert (harness.api.verbs(), harness.status()["phase"]) == (["status"], "Pending")
    assert "another Sandbox claimed" in harness.placed()["message"]


async def test_new_leader_does_not_hand_over_a_warm_pod_again_if_the_sandbox_already_owns_it_on_the_api_server(harness):
    uid = await harness.begin_claim()
    harness.claim_as_another_leader("box")
    successor = Harness()  # `successor` acts as a newly elected operator replica whose Pod cache is still empty.
    successor.api.objects = harness.api.objects
    successor.state.stores.observe_sandbox(copy.deepcopy(harness.sandbox()))

    await successor.step(uid)

    assert (successor.api.verbs(), successor.state.pod_of(uid).uid) == ([], "uid-warm")
    assert len(successor.reconciler.queue) == 1


async def test_sandbox_that_expires_after_choosing_a_warm_pod_deletes_the_pod_instead_of_taking_it(harness):
    uid = await harness.begin_claim(lifetime={"shutdownTime": SHUTDOWN_TIME})
    harness.state.wall_s = lambda: datetime.fromisoformat(SHUTDOWN_TIME).timestamp() + 1

    await harness.step(uid)

    assert harness.api.verbs() == ["delete", "status"]
    assert "was not handed over in time" in harness.placed()["message"]


async def test_sandbox_takes_its_warm_pod_if_the_sandbox_has_expired_in_the_cache_but_not_on_the_api_server(harness):
    uid = await harness.begin_claim(lifetime={"shutdownTime": SHUTDOWN_TIME})
    harness.state.wall_s = lambda: datetime.fromisoformat(SHUTDOWN_TIME).timestamp() + 1
    harness.edit(is_seen=False, lifetime={"shutdownTime": "2100-01-01T00:00:00Z"})

    await harness.step(uid, times=2)

    assert (harness.api.verbs(), harness.warm_pod_owner()) == (["patch"], uid)


@pytest.mark.parametrize("has_restarted", [False, True], ids=["same operator", "restarted operator"])
async def test_warm_pod_awaiting_its_command_is_patched_again_after_the_handover_in_case_the_kubelet_missed_it(
    has_restarted,
):
    harness = PoolHarness(start="OnClaim")
    uid = await harness.begin_claim()
    await harness.step(uid)
    if has_restarted:
        harness.reconciler.notes.clear()
        harness.now_s += 60

    await harness.step(uid)
    assert harness.api.verbs().count("patch") == 1
    harness.now_s += 1
    await harness.step(uid, times=3)

    assert harness.api.verbs().count("patch") == 2
    assert names.RESYNC_ANNOTATION not in harness.pod(harness.warm)["metadata"]["annotations"]


async def test_pod_created_by_a_former_leader_is_deleted_if_its_sandbox_has_already_chosen_a_warm_pod(harness):
    uid = await harness.begin_claim()
    former = Harness()
    await former.step(former.apply(**SPEC))
    cold = former.pod()
    harness.api.objects[pod_path("team", "box")] = cold
    harness.set_pod_status()

    await harness.step(uid)

    assert [call["uid"] for verb, call in harness.api.calls if verb == "delete"] == [cold["metadata"]["uid"]]
    assert harness.warm_pod_owner() == uid


async def test_sandbox_status_reports_that_admission_denies_its_pod_even_if_no_node_has_room(harness):
    async def deny(_body):
        raise DENIED

    harness.api.dry_run_pod = deny
    uid = harness.apply(resources={"cpu": "1", "memory": "32Gi"})

    await harness.step(uid)

    assert harness.placed()["reason"] == PlacedReason.REFUSED_BY_POLICY
    assert uid not in harness.reconciler.waits.for_node


async def test_valid_sandbox_that_fits_no_node_waits_for_an_eligible_node(harness):
    uid = harness.apply(resources={"cpu": "1", "memory": "32Gi"})

    await harness.step(uid)

    assert harness.placed()["reason"] == PlacedReason.NO_ELIGIBLE_NODE
    assert uid in harness.reconciler.waits.for_node


@pytest.mark.parametrize(("other_cpu", "starts_warm"), [(0, False), (6_000, True)])
async def test_warm_pod_on_a_silent_node_is_claimed_once_the_other_nodes_load_outweighs_the_penalty(
    other_cpu, starts_warm
):
    harness = PoolHarness()
    harness.now_s = NOW_S + 240
    fleet = harness.state.fleet
    fleet.observe_node(a_node("other"))
    hold(fleet, "other", pod_uid="load", nominal=a_size(other_cpu))
    fleet.accept_report(a_report("uid-of-other", allocated=a_size(other_cpu)), harness.now_s)

    await harness.step(harness.apply(**SPEC))

    assert (harness.status().get("podName") == harness.warm) == starts_warm
