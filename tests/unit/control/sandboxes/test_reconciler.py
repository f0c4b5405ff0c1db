"""Tests the order of the Sandbox reconciler's writes, and its reactions to the API server's responses."""

import asyncio
from typing import Any
from unittest.mock import AsyncMock

import pytest

from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.api.paths import claim_path, pod_path, volume_path
from sandberth.kube.names import PlacedReason
from tests.builders import a_fleet, a_node
from tests.unit.fake_api import LOST_RESPONSE, Harness

OVER_QUOTA = ApiError(403, "Forbidden", "exceeded quota: q")
LATER = "2099-01-01T00:00:00Z"
ELSEWHERE = {"nodeSelectorTerms": [{"matchExpressions": [{"key": "disk", "operator": "In", "values": ["here"]}]}]}
BUSY = ApiError(503, "ServiceUnavailable", "try again")


@pytest.fixture
async def harness() -> Harness:
    return Harness()


def placed_reason(harness: Harness, name: str = "box") -> str | None:
    conditions = {condition["type"]: condition for condition in harness.status(name).get("conditions", ())}
    reason: str | None = conditions.get("Placed", {}).get("reason")
    return reason


async def test_placing_a_sandbox_takes_one_pod_create_and_one_status_write(harness: Harness) -> None:
    uid = harness.apply()

    await harness.step(uid)
    harness.deliver_pod_event(harness.pod())
    await harness.step(uid, times=3)

    assert harness.api.verbs() == ["create", "status"]
    assert harness.status()["phase"] == "Starting"


async def test_pod_create_without_a_response_is_repeated_unchanged_and_the_pod_is_adopted(harness: Harness) -> None:
    uid = harness.apply()
    harness.api.refusals = [BUSY, LOST_RESPONSE]

    await harness.step(uid, times=3)

    creates = [body for verb, body in harness.api.calls if verb == "create"]
    assert len(creates) == 3
    assert creates[0] == creates[1] == creates[2]
    assert harness.status()["placement"]["attempt"] == 1
    assert harness.status()["nodeName"] == "node-a"
    assert harness.state.fleet.by_name("node-a") is not None
    assert [account.in_progress for account in harness.state.ledger.accounts()] == [0]


async def test_sandbox_tracks_the_pod_from_a_repeated_create_even_if_its_deleted_first_pod_is_still_cached(
    harness: Harness,
) -> None:
    uid = harness.apply()
    harness.api.refusals = [LOST_RESPONSE, LOST_RESPONSE]
    await harness.step(uid)
    first = dict(harness.pod())
    harness.deliver_pod_event(first)
    # The Pod is deleted on the API server, but the operator's watch has not shown the deletion yet.
    del harness.api.objects[pod_path("team", "box")]
    with pytest.raises(Unreachable):
        # The repeated create request makes a second Pod, and its response is lost too.
        await harness.api.create_pod(harness.api.calls[0][1])

    await harness.step(uid)
    harness.deliver_pod_event(first, deleted=True)

    second = harness.pod()["metadata"]["uid"]
    pod = harness.state.pod_of(uid)
    assert pod is not None
    assert pod.uid == second != first["metadata"]["uid"]
    assert [account.held_cpu for account in harness.state.ledger.accounts()] == [1000]


async def test_unanswered_pod_create_is_repeated_if_the_pod_is_in_the_cache_but_gone_from_the_api_server(
    harness: Harness,
) -> None:
    uid = harness.apply()
    harness.api.refusals = [LOST_RESPONSE]
    await harness.step(uid)
    harness.deliver_pod_event(harness.pod())
    del harness.api.objects[pod_path("team", "box")]

    await harness.step(uid)

    assert harness.api.verbs().count("create") == 2
    assert harness.status()["placement"]["attempt"] == 1
    assert [account.held_cpu for account in harness.state.ledger.accounts()] == [1000]


async def test_pod_create_without_a_response_keeps_its_capacity_reserved(harness: Harness) -> None:
    uid = harness.apply()
    harness.api.refusals = [BUSY]

    await harness.step(uid)

    assert [account.held_cpu for account in harness.state.ledger.accounts()] == [1000]
    assert harness.woken == []


async def test_pending_sandboxes_are_retried_when_a_rejected_pod_create_releases_its_reservation(
    harness: Harness,
) -> None:
    uid = harness.apply()
    harness.api.refusals = [OVER_QUOTA]

    await harness.step(uid)

    assert [account.held_cpu for account in harness.state.ledger.accounts()] == [0]
    assert harness.woken == ["all"]
    assert placed_reason(harness) == PlacedReason.QUOTA_EXCEEDED


async def test_rejection_of_a_repeated_pod_create_is_ignored_if_the_first_request_created_the_pod(
    harness: Harness,
) -> None:
    uid = harness.apply()
    harness.api.refusals = [LOST_RESPONSE, OVER_QUOTA]

    await harness.step(uid, times=2)

    assert harness.status()["nodeName"] == "node-a"
    assert placed_reason(harness) == PlacedReason.PLACED


async def test_sandbox_whose_pod_was_rejected_is_not_retried_before_its_backoff_ends(harness: Harness) -> None:
    uid = harness.apply()
    harness.api.refusals = [OVER_QUOTA] * 2

    await harness.step(uid, times=5)
    assert harness.api.verbs().count("create") == 1
    harness.now_s += 2
    await harness.step(uid, times=5)

    assert harness.api.verbs().count("create") == 2
    assert harness.api.verbs().count("status") == 1, "the reason is the same"


async def test_placing_a_sandbox_that_waited_for_quota_retries_the_next_waiting_sandbox_in_its_namespace(
    harness: Harness,
) -> None:
    first = harness.apply("first")
    second = harness.apply("second")
    harness.api.refusals = [OVER_QUOTA]
    await harness.step(first)
    await harness.step(second)

    harness.reconciler.waits.for_quota.retry_after_recount("team")
    await harness.reconciler.reconcile(first)
    assert harness.api.verbs().count("create") == 1, "Kubernetes still recounts the quota"
    harness.now_s += 0.25
    await harness.step(second)
    assert harness.api.verbs().count("create") == 1, "it is not its turn"
    await harness.step(first)
    await harness.step(second)

    assert harness.status("first")["nodeName"]
    assert harness.status("second")["nodeName"]
    assert not harness.reconciler.waits.for_quota


async def test_deleting_the_first_sandbox_that_waits_for_quota_triggers_a_retry_of_the_next_one(
    harness: Harness,
) -> None:
    first = harness.apply("first")
    second = harness.apply("second")
    harness.api.refusals = [OVER_QUOTA]
    await harness.step(first)
    await harness.step(second)

    harness.reconciler.waits.for_quota.retry_after_recount("team")
    harness.delete("first")
    await harness.step(first)
    await harness.step(second)

    assert harness.status("second")["nodeName"]
    assert not harness.reconciler.waits.for_quota


async def test_failure_of_a_pod_is_written_to_the_sandbox_status_before_the_pod_is_deleted_or_replaced(
    harness: Harness,
) -> None:
    uid = harness.apply()
    await harness.step(uid)
    harness.deliver_pod_event(harness.pod())
    harness.set_pod_status(phase="Failed", reason="Evicted")
    harness.api.calls.clear()

    await harness.step(uid, times=3)
    assert harness.api.verbs() == ["status", "delete"]
    assert harness.status()["phase"] == "Pending"
    assert "nodeName" not in harness.status()
    harness.remove_pod()
    await harness.step(uid, times=2)

    assert harness.api.verbs() == ["status", "delete", "create", "status"]
    assert harness.status()["placement"]["attempt"] == 2


async def test_sandbox_retries_a_node_that_rejected_its_pod_after_a_growing_backoff() -> None:
    harness = Harness(a_fleet(a_node()))
    uid = harness.apply()

    async def refused() -> None:
        harness.deliver_pod_event(harness.pod())
        harness.set_pod_status(phase="Failed", reason="OutOfcpu")
        await harness.step(uid, times=2)
        harness.remove_pod()
        await harness.step(uid, times=3)

    await harness.step(uid)
    await refused()
    harness.now_s += 11
    await harness.step(uid, times=3)
    assert harness.api.verbs().count("create") == 1, "removing the rejected Pod must not trigger a retry on that node"
    assert placed_reason(harness) == PlacedReason.NODES_REFUSED

    # In total 19 s pass, which exceeds the longest backoff before the next Pod create: 15 s plus 20 % jitter.
    harness.now_s += 8
    await harness.step(uid)
    assert harness.api.verbs().count("create") == 2
    await refused()
    harness.now_s += 19
    await harness.step(uid, times=3)
    assert harness.api.verbs().count("create") == 2, "the pauses grow"


async def test_final_sandbox_status_is_stored_before_the_pod_is_deleted(harness: Harness) -> None:
    uid = harness.apply()
    await harness.step(uid)
    harness.deliver_pod_event(harness.pod())
    await harness.step(uid)
    harness.api.calls.clear()

    harness.sandbox()["spec"]["lifetime"] = {"shutdownTime": "2020-01-01T00:00:00Z"}
    harness.put_sandbox(harness.sandbox())
    await harness.step(uid, times=3)

    assert harness.api.verbs() == ["status", "delete"]
    assert harness.status()["phase"] == "Failed"


async def test_first_lost_pod_of_a_sandbox_is_replaced_immediately_and_the_second_after_a_backoff(
    harness: Harness,
) -> None:
    uid = harness.apply()
    await harness.step(uid)
    for _ in range(2):
        harness.deliver_pod_event(harness.pod())
        await harness.step(uid)
        harness.remove_pod()
        await harness.step(uid, times=3)

    assert harness.api.verbs().count("create") == 2
    harness.now_s += 2
    await harness.step(uid)
    assert harness.api.verbs().count("create") == 3
    assert harness.status()["placement"]["attempt"] == 3


async def test_start_duration_metric_counts_a_sandbox_once_if_its_pod_is_replaced_after_an_operator_restart(
    harness: Harness,
) -> None:
    def starts() -> float | None:
        return harness.state.metrics.registry.get_sample_value("sandberth_start_seconds_count")

    async def runs() -> None:
        await harness.step(uid)
        harness.set_pod_status(phase="Running", startTime="2026-01-01T00:00:00Z")
        await harness.step(uid)

    uid = harness.apply()
    await runs()
    first = starts()
    harness.reconciler.notes.clear()  # Clearing the reconciler's in-memory state simulates an operator restart.
    await harness.step(uid)
    harness.now_s += 86_400
    harness.remove_pod()
    await harness.step(uid, times=2)
    await runs()

    assert harness.status()["phase"] == "Running"
    assert harness.status()["placement"]["attempt"] == 2
    assert (first, starts()) == (1.0, 1.0)


async def test_deleted_sandbox_leaves_no_pod_behind_even_if_its_pod_create_was_unanswered(
    harness: Harness,
) -> None:
    uid = harness.apply()
    harness.api.refusals = [LOST_RESPONSE]
    await harness.step(uid)

    harness.delete()
    await harness.step(uid)  # The reconciler repeats the create request and finds that the Pod exists.
    harness.deliver_pod_event(harness.pod())
    await harness.step(uid, times=2)

    assert harness.api.verbs() == ["create", "create", "delete"]
    harness.remove_pod()
    await harness.step(uid)
    assert uid not in harness.reconciler.notes


async def test_pod_whose_owner_reference_was_just_removed_is_not_deleted_with_its_sandbox(harness: Harness) -> None:
    uid = harness.apply()
    await harness.step(uid)
    harness.deliver_pod_event(harness.pod())
    harness.pod()["metadata"] |= {"ownerReferences": [], "resourceVersion": harness.api.next_version()}

    harness.delete()
    await harness.step(uid)

    (_, options) = harness.api.calls[-1]
    assert options["resourceVersion"] != int(harness.pod()["metadata"]["resourceVersion"]), (
        "the server refuses this one"
    )
    harness.deliver_pod_event(harness.pod())
    await harness.step(uid)
    assert harness.api.verbs().count("delete") == 1


async def test_failed_reconciles_back_off_and_a_success_resets_the_backoff(harness: Harness) -> None:
    refused = ApiError(403, "Forbidden", "no")
    unclear = ApiError(500, "InternalError", "no")

    refusals = [harness.reconciler.waits.pause_after_reconcile("a", refused) for _ in range(10)]
    unclears = [harness.reconciler.waits.pause_after_reconcile("b", unclear) for _ in range(10)]

    assert refusals[0] < 2
    assert refusals[-1] > 40
    assert 5 < unclears[-1] < 10
    assert (
        harness.reconciler.waits.pause_after_reconcile(
            "b", ApiError(429, "TooManyRequests", "", retry_after_seconds=30)
        )
        >= 30
    )
    await harness.step("a")
    assert "a" not in harness.reconciler.waits._errors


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
    after = Harness()
    after.api.objects = harness.api.objects
    corrected = after.sandbox()
    corrected["spec"]["image"] = "corrected"
    corrected["metadata"]["generation"] = 2
    after.put_sandbox(corrected)

    await after.step(uid)

    assert after.api.verbs() == ["create", "delete"], "the name was taken by a Pod of the old spec"
    assert after.api.calls[1][1]["uid"] == late["metadata"]["uid"]


async def test_timer_for_the_shutdown_time_of_a_sandbox_is_set_even_if_the_pod_create_response_was_lost(
    harness: Harness,
) -> None:
    uid = harness.apply(lifetime={"shutdownTime": LATER})
    harness.api.refusals = [LOST_RESPONSE]
    await harness.step(uid)
    pod = harness.pod()
    pod["status"] = {"phase": "Running"}
    pod["metadata"]["resourceVersion"] = harness.api.next_version()
    # Remove the Sandbox's requeue timer, as the work queue does when the timer fires.
    harness.reconciler.queue._cancel_timer(uid)

    await harness.step(uid)
    # The operator has already read this version of the Pod, so the watch event tells it nothing new.
    harness.deliver_pod_event(pod)

    assert harness.status()["phase"] == "Running"
    assert uid in harness.reconciler.queue._timers


async def test_finished_pod_frees_room_for_pending_sandboxes_even_if_the_response_to_its_create_was_lost(
    harness: Harness,
) -> None:
    uid = harness.apply()
    harness.api.refusals = [LOST_RESPONSE]
    await harness.step(uid)
    harness.deliver_pod_event(harness.pod())
    harness.set_pod_status(phase="Succeeded")

    await harness.step(uid)

    assert [account.held_cpu for account in harness.state.ledger.accounts()] == [0]
    assert harness.woken == ["all"]


async def test_sandbox_is_retried_later_if_no_node_can_mount_its_volume(harness: Harness) -> None:
    claim = {"spec": {"volumeName": "disk"}}
    volume = {"spec": {"nodeAffinity": {"required": ELSEWHERE}}}
    harness.api.objects |= {claim_path("team", "data"): claim, volume_path("disk"): volume}
    mounted = {"name": "data", "persistentVolumeClaim": {"claimName": "data"}}
    template = {"containers": [{"name": "main", "image": "busybox"}], "volumes": [mounted]}
    uid = harness.apply(image=None, podTemplate={"spec": template})

    await harness.step(uid)

    assert "VolumeElsewhere" in harness.status()["placement"]["rejected"]
    assert uid in harness.reconciler.queue._timers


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


async def test_ttl_does_not_delete_a_sandbox_whose_ttl_was_extended_meanwhile(
    harness: Harness,
) -> None:
    uid = harness.apply(lifetime={"ttlSecondsAfterFinished": 0})
    status = {"phase": "Succeeded", "finishedAt": "2020-01-01T00:00:00Z", "nodeName": "node-a"}
    harness.put_sandbox(harness.sandbox() | {"status": status})
    stored = harness.sandbox()
    stored["spec"]["lifetime"] = {"ttlSecondsAfterFinished": 2**31 - 1}
    stored["metadata"]["resourceVersion"] = harness.api.next_version()

    await harness.step(uid, times=2)

    deletes = [body for verb, body in harness.api.calls if verb == "delete sandbox"]
    assert len(deletes) == 1, "it was read again and has time now"
    assert deletes[0]["resourceVersion"] != int(stored["metadata"]["resourceVersion"])


async def test_sandbox_status_mentions_a_slow_pod_create_once_and_not_again_for_each_slow_retry(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sandberth.control.sandboxes.placing.creates._REPORT_SILENCE_AFTER_SECONDS", 0.01)
    create = harness.api.create_pod

    async def slowly(body: dict[str, Any]) -> dict[str, Any]:
        async with asyncio.timeout(10):
            await asyncio.sleep(0.05)
            while not harness.api.calls:  # noqa: ASYNC110 - The delay must be reported first, even on a slow machine.
                await asyncio.sleep(0.01)
        return await create(body)

    monkeypatch.setattr(harness.api, "create_pod", slowly)
    uid = harness.apply()
    harness.api.refusals = [OVER_QUOTA] * 3
    reasons = []
    for _ in range(3):
        await harness.step(uid)
        reasons.append(placed_reason(harness))
        harness.now_s += 100.0

    assert reasons == [PlacedReason.QUOTA_EXCEEDED] * 3
    assert harness.api.verbs() == ["status", "create", "status", "create", "create"], "the delay is reported only once"


async def test_pod_create_honours_the_retry_after_header_even_if_the_sandbox_is_reconciled_earlier(
    harness: Harness,
) -> None:
    uid = harness.apply()
    harness.api.refusals = [ApiError(429, "TooManyRequests", "later", retry_after_seconds=30.0)]
    await harness.step(uid)

    harness.now_s += 20.0
    # In a real cluster, a label change could trigger a reconcile before the Retry-After delay has passed.
    await harness.step(uid, times=3)
    early = harness.api.verbs().count("create")
    harness.now_s += 20.0
    await harness.step(uid)

    assert (early, harness.api.verbs().count("create")) == (1, 2)


async def test_sandbox_that_starts_quickly_needs_only_one_status_write(
    harness: Harness,
) -> None:
    quick = harness.apply("quick")
    slow = harness.apply("slow")

    await harness.reconciler.reconcile(quick)
    await harness.reconciler.reconcile(slow)
    assert harness.api.verbs().count("status") == 0
    harness.set_pod_status("quick", phase="Running")
    await harness.reconciler.reconcile(quick)
    harness.now_s += 0.06
    await harness.reconciler.reconcile(slow)

    assert harness.api.verbs().count("status") == 2
    assert harness.status("quick")["phase"] == "Running"
    assert harness.status("quick")["placement"]["node"] == "node-a"
    assert harness.status("slow")["phase"] == "Starting"
    assert placed_reason(harness, "slow") == PlacedReason.PLACED


@pytest.mark.parametrize(("creates", "patience_s"), [(0, 0.05), (1, 0.05), (11, 2.05), (48, 9.45), (96, 10.0)])
async def test_operator_waits_longer_to_write_a_sandboxs_first_status_while_it_is_creating_many_pods(
    harness: Harness, creates: int, patience_s: float
) -> None:
    uid = harness.apply()
    harness.api.creates.in_flight = creates

    await harness.reconciler.reconcile(uid)
    harness.now_s += patience_s - 0.01
    await harness.reconciler.reconcile(uid)
    assert harness.api.verbs() == ["create"]
    harness.now_s += 0.02
    await harness.reconciler.reconcile(uid)

    assert harness.status()["phase"] == "Starting"


@pytest.mark.parametrize(
    "status",
    [
        {"containerStatuses": [{"name": "c", "state": {"waiting": {"reason": "ErrImagePull", "message": "no such"}}}]},
        {"phase": "Failed", "reason": "OutOfcpu"},
    ],
    ids=["image", "refused"],
)
async def test_pod_start_problem_is_written_to_the_sandbox_status_without_delay(
    harness: Harness, status: dict[str, Any]
) -> None:
    uid = harness.apply()
    await harness.reconciler.reconcile(uid)

    harness.set_pod_status(**status)
    await harness.reconciler.reconcile(uid)

    assert harness.api.verbs().count("status") == 1


async def test_separate_lanes_reconcile_sandboxes_that_are_new_or_starting_or_running_or_deleted(
    harness: Harness,
) -> None:
    uid = harness.apply()
    lanes = []

    lanes.append(harness.reconciler._lane_of(uid))
    await harness.reconciler.reconcile(uid)
    lanes.append(harness.reconciler._lane_of(uid))
    harness.set_pod_status(phase="Running")
    lanes.append(harness.reconciler._lane_of(uid))
    harness.delete()
    lanes.append(harness.reconciler._lane_of(uid))

    assert lanes == [("creates", "team"), ("starts", "team"), ("statuses", "team"), ("deletes", "team")]


@pytest.mark.parametrize("obstacle", ["unreadable", "paused", "failing"])
async def test_pending_sandbox_that_is_unreadable_or_in_backoff_does_not_block_the_next_pending_sandbox(obstacle):
    harness = Harness()
    first, second = (harness.apply(name, resources={"cpu": "1", "memory": "500Ti"}) for name in ("first", "second"))
    await harness.step(first)
    await harness.step(second)
    tried = []
    harness.reconciler.waits.for_node._enqueue = tried.append
    if obstacle == "unreadable":
        harness.put_sandbox(harness.sandbox("first") | {"spec": {}})
    elif obstacle == "paused":
        harness.reconciler.notes[first].backoff._replace_at_s = harness.now_s + 60
    else:
        harness.state.stores.mark_sandboxes_unverified()
        harness.api.get = AsyncMock(side_effect=ApiError(500, "InternalError", "broken"))

    await harness.step(first, 2)

    assert tried == [second]


async def test_sandbox_is_handed_to_kube_scheduler_if_no_node_has_its_extended_resource():
    harness = Harness()
    uid = harness.apply(resources={"cpu": "1", "memory": "1Gi", "extended": {"example.com/gpu": 1}})
    await harness.step(uid)

    assert "nodeName" not in harness.pod()["spec"]
    assert harness.pod()["spec"]["nodeSelector"] == {"kubernetes.io/os": "linux"}
    assert harness.status()["resources"] == {"cpu": "1", "memory": "1Gi"}
    assert "no node lists example.com/gpu" in harness.status()["conditions"][0]["message"]

    harness.pod()["metadata"]["deletionTimestamp"] = "2039-01-01T00:00:00Z"
    harness.set_pod_status()
    await harness.step(uid)

    assert (harness.status()["phase"], harness.status()["conditions"][0]["reason"]) == ("Pending", "PodLost")
