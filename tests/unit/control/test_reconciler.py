"""Tests the order of the Sandbox reconciler's writes, and its reactions to the API server's responses."""

import asyncio
from typing import Any
from unittest.mock import AsyncMock

import pytest

from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.api.paths import claim_path, pod_path, volume_path
from sandberth.kube.names import PlacedReason
from tests.builders import a_fleet, a_node
from tests.unit.fake_api import LOST_ANSWER, Bench

OVER_QUOTA = ApiError(403, "Forbidden", "exceeded quota: q")
LATER = "2099-01-01T00:00:00Z"
ELSEWHERE = {"nodeSelectorTerms": [{"matchExpressions": [{"key": "disk", "operator": "In", "values": ["here"]}]}]}
BUSY = ApiError(503, "ServiceUnavailable", "try again")


@pytest.fixture
async def bench() -> Bench:
    return Bench()


def placed_reason(bench: Bench, name: str = "box") -> str | None:
    conditions = {condition["type"]: condition for condition in bench.status(name).get("conditions", ())}
    reason: str | None = conditions.get("Placed", {}).get("reason")
    return reason


async def test_placing_a_sandbox_costs_one_create_and_one_status_write(bench: Bench) -> None:
    uid = bench.apply()

    await bench.step(uid)
    bench.show(bench.pod())
    await bench.step(uid, times=3)

    assert bench.api.verbs() == ["create", "status"]
    assert bench.status()["phase"] == "Starting"


async def test_unanswered_create_is_repeated_unchanged_and_its_pod_is_adopted(bench: Bench) -> None:
    uid = bench.apply()
    bench.api.refusals = [BUSY, LOST_ANSWER]

    await bench.step(uid, times=3)

    creates = [body for verb, body in bench.api.calls if verb == "create"]
    assert len(creates) == 3
    assert creates[0] == creates[1] == creates[2]
    assert bench.status()["placement"]["attempt"] == 1
    assert bench.status()["nodeName"] == "node-a"
    assert bench.state.fleet.by_name("node-a") is not None
    assert [account.in_progress for account in bench.state.ledger.accounts()] == [0]


async def test_unanswered_create_adopts_the_newer_pod_if_the_cache_shows_a_deleted_one(bench: Bench) -> None:
    uid = bench.apply()
    bench.api.refusals = [LOST_ANSWER, LOST_ANSWER]
    await bench.step(uid)
    first = dict(bench.pod())
    bench.show(first)
    del bench.api.objects[pod_path("team", "box")]  # The Pod is deleted, but the watch has not shown that yet.
    with pytest.raises(Unreachable):
        await bench.api.create_pod(bench.api.calls[0][1])  # The response to a second try is lost too.

    await bench.step(uid)
    bench.show(first, deleted=True)

    second = bench.pod()["metadata"]["uid"]
    pod = bench.state.pod_of(uid)
    assert pod is not None
    assert pod.uid == second != first["metadata"]["uid"]
    assert [account.held_cpu for account in bench.state.ledger.accounts()] == [1000]


async def test_unanswered_create_is_repeated_if_its_cached_pod_no_longer_exists(bench: Bench) -> None:
    uid = bench.apply()
    bench.api.refusals = [LOST_ANSWER]
    await bench.step(uid)
    bench.show(bench.pod())
    del bench.api.objects[pod_path("team", "box")]

    await bench.step(uid)

    assert bench.api.verbs().count("create") == 2
    assert bench.status()["placement"]["attempt"] == 1
    assert [account.held_cpu for account in bench.state.ledger.accounts()] == [1000]


async def test_unanswered_create_keeps_its_reservation(bench: Bench) -> None:
    uid = bench.apply()
    bench.api.refusals = [BUSY]

    await bench.step(uid)

    assert [account.held_cpu for account in bench.state.ledger.accounts()] == [1000]
    assert bench.woken == []


async def test_rejected_create_releases_its_reservation_and_retries_waiting_sandboxes(bench: Bench) -> None:
    uid = bench.apply()
    bench.api.refusals = [OVER_QUOTA]

    await bench.step(uid)

    assert [account.held_cpu for account in bench.state.ledger.accounts()] == [0]
    assert bench.woken == ["all"]
    assert placed_reason(bench) == PlacedReason.QUOTA_EXCEEDED


async def test_rejection_of_a_repeated_create_is_ignored_if_the_first_try_made_the_pod(bench: Bench) -> None:
    uid = bench.apply()
    bench.api.refusals = [LOST_ANSWER, OVER_QUOTA]

    await bench.step(uid, times=2)

    assert bench.status()["nodeName"] == "node-a"
    assert placed_reason(bench) == PlacedReason.PLACED


async def test_rejected_sandbox_is_not_retried_before_its_backoff_ends(bench: Bench) -> None:
    uid = bench.apply()
    bench.api.refusals = [OVER_QUOTA] * 2

    await bench.step(uid, times=5)
    assert bench.api.verbs().count("create") == 1
    bench.now_s += 2
    await bench.step(uid, times=5)

    assert bench.api.verbs().count("create") == 2
    assert bench.api.verbs().count("status") == 1, "the reason is the same"


async def test_admitting_a_sandbox_within_quota_retries_the_next_in_its_namespace(bench: Bench) -> None:
    first, second = bench.apply("first"), bench.apply("second")
    bench.api.refusals = [OVER_QUOTA] * 2
    await bench.step(first)
    await bench.step(second)

    bench.reconciler.waits.for_quota.retry_after_recount("team")
    await bench.reconciler.reconcile(first)
    assert bench.api.verbs().count("create") == 2, "Kubernetes still recounts the quota"
    bench.now_s += 0.25
    await bench.step(second)
    assert bench.api.verbs().count("create") == 2, "it is not its turn"
    await bench.step(first)
    await bench.step(second)

    assert bench.status("first")["nodeName"]
    assert bench.status("second")["nodeName"]
    assert not bench.reconciler.waits.for_quota


async def test_deleting_the_first_sandbox_over_quota_retries_the_next(bench: Bench) -> None:
    first, second = bench.apply("first"), bench.apply("second")
    bench.api.refusals = [OVER_QUOTA] * 2
    await bench.step(first)
    await bench.step(second)

    bench.reconciler.waits.for_quota.retry_after_recount("team")
    bench.delete("first")
    await bench.step(first)
    await bench.step(second)

    assert bench.status("second")["nodeName"]
    assert not bench.reconciler.waits.for_quota


async def test_end_of_an_attempt_is_stored_before_its_pod_is_deleted_or_replaced(
    bench: Bench,
) -> None:
    uid = bench.apply()
    await bench.step(uid)
    bench.show(bench.pod())
    bench.pod_becomes(phase="Failed", reason="Evicted")
    bench.api.calls.clear()

    await bench.step(uid, times=3)
    assert bench.api.verbs() == ["status", "delete"]
    assert bench.status()["phase"] == "Pending"
    assert "nodeName" not in bench.status()
    bench.pod_goes()
    await bench.step(uid, times=2)

    assert bench.api.verbs() == ["status", "delete", "create", "status"]
    assert bench.status()["placement"]["attempt"] == 2


async def test_node_that_rejected_a_pod_is_retried_after_growing_pauses_even_if_unchanged() -> None:
    bench = Bench(a_fleet(a_node()))
    uid = bench.apply()

    async def refused() -> None:
        bench.show(bench.pod())
        bench.pod_becomes(phase="Failed", reason="OutOfcpu")
        await bench.step(uid, times=2)
        bench.pod_goes()
        await bench.step(uid, times=3)

    await bench.step(uid)
    await refused()
    bench.now_s += 11
    await bench.step(uid, times=3)
    assert bench.api.verbs().count("create") == 1, "its own Pod's end is no change"
    assert placed_reason(bench) == PlacedReason.NODES_REFUSED

    bench.now_s += 8  # In total this exceeds the 15 s pause and its 20 % jitter.
    await bench.step(uid)
    assert bench.api.verbs().count("create") == 2
    await refused()
    bench.now_s += 19
    await bench.step(uid, times=3)
    assert bench.api.verbs().count("create") == 2, "the pauses grow"


async def test_final_status_is_stored_before_the_pod_is_deleted(bench: Bench) -> None:
    uid = bench.apply()
    await bench.step(uid)
    bench.show(bench.pod())
    await bench.step(uid)
    bench.api.calls.clear()

    bench.sandbox()["spec"]["lifetime"] = {"shutdownTime": "2020-01-01T00:00:00Z"}
    bench.put_sandbox(bench.sandbox())
    await bench.step(uid, times=3)

    assert bench.api.verbs() == ["status", "delete"]
    assert bench.status()["phase"] == "Failed"


async def test_first_lost_pod_is_replaced_at_once_and_the_second_after_a_pause(bench: Bench) -> None:
    uid = bench.apply()
    await bench.step(uid)
    for _ in range(2):
        bench.show(bench.pod())
        await bench.step(uid)
        bench.pod_goes()
        await bench.step(uid, times=3)

    assert bench.api.verbs().count("create") == 2
    bench.now_s += 2
    await bench.step(uid)
    assert bench.api.verbs().count("create") == 3
    assert bench.status()["placement"]["attempt"] == 3


async def test_replacing_a_lost_pod_after_an_operator_restart_does_not_count_as_a_start(bench: Bench) -> None:
    def starts() -> float | None:
        return bench.state.metrics.registry.get_sample_value("sandberth_start_seconds_count")

    async def runs() -> None:
        await bench.step(uid)
        bench.pod_becomes(phase="Running", startTime="2026-01-01T00:00:00Z")
        await bench.step(uid)

    uid = bench.apply()
    await runs()
    first = starts()
    bench.reconciler.memories.clear()  # A restart loses the memory.
    await bench.step(uid)
    bench.now_s += 86_400
    bench.pod_goes()
    await bench.step(uid, times=2)
    await runs()

    assert bench.status()["phase"] == "Running"
    assert bench.status()["placement"]["attempt"] == 2
    assert (first, starts()) == (1.0, 1.0)


async def test_deleted_sandbox_repeats_its_unanswered_create_and_then_deletes_the_pod(bench: Bench) -> None:
    uid = bench.apply()
    bench.api.refusals = [LOST_ANSWER]
    await bench.step(uid)

    bench.delete()
    await bench.step(uid)  # This repeats the create and finds that the Pod exists.
    bench.show(bench.pod())
    await bench.step(uid, times=2)

    assert bench.api.verbs() == ["create", "create", "delete"]
    bench.pod_goes()
    await bench.step(uid)
    assert uid not in bench.reconciler.memories


async def test_pod_orphaned_meanwhile_is_not_deleted_with_its_sandbox(bench: Bench) -> None:
    uid = bench.apply()
    await bench.step(uid)
    bench.show(bench.pod())
    bench.pod()["metadata"] |= {"ownerReferences": [], "resourceVersion": bench.api.next_version()}

    bench.delete()
    await bench.step(uid)

    (_, options) = bench.api.calls[-1]
    assert options["resourceVersion"] != int(bench.pod()["metadata"]["resourceVersion"]), "the server refuses this one"
    bench.show(bench.pod())
    await bench.step(uid)
    assert bench.api.verbs().count("delete") == 1


async def test_failed_reconciles_back_off_and_a_success_resets_the_backoff(bench: Bench) -> None:
    refused = ApiError(403, "Forbidden", "no")
    unclear = ApiError(500, "InternalError", "no")

    refusals = [bench.reconciler.waits.retry_reconcile("a", refused) for _ in range(10)]
    unclears = [bench.reconciler.waits.retry_reconcile("b", unclear) for _ in range(10)]

    assert refusals[0] < 2
    assert refusals[-1] > 40
    assert 5 < unclears[-1] < 10
    assert (
        bench.reconciler.waits.retry_reconcile("b", ApiError(429, "TooManyRequests", "", retry_after_seconds=30)) >= 30
    )
    await bench.step("a")
    assert "a" not in bench.reconciler.waits._errors


@pytest.mark.parametrize(
    ("change", "stays"), [({"lifetime": {"shutdownTime": LATER}}, True), ({"image": "new"}, False)]
)
async def test_spec_change_before_the_first_status_replaces_the_pod_unless_only_lifetime_changed(
    bench: Bench, change: dict[str, Any], stays: bool
) -> None:
    uid = bench.apply()
    await bench.reconciler.reconcile(uid)
    changed = bench.sandbox()
    changed["spec"] |= change
    changed["metadata"]["generation"] = 2
    bench.put_sandbox(changed)

    bench.pod_becomes(phase="Running")
    await bench.step(uid)

    assert ("delete" not in bench.api.verbs()) is stays
    assert (bench.status().get("phase") == "Running") is stays


async def test_pod_that_a_former_leader_made_from_an_older_spec_is_replaced(bench: Bench) -> None:
    uid = bench.apply()
    await bench.reconciler.reconcile(uid)
    late = bench.pod()
    after = Bench()  # The new leader has seen neither that Pod nor that spec.
    after.api.objects = bench.api.objects
    corrected = after.sandbox()
    corrected["spec"]["image"] = "corrected"
    corrected["metadata"]["generation"] = 2
    after.put_sandbox(corrected)

    await after.step(uid)

    assert after.api.verbs() == ["create", "delete"], "the name was taken by a Pod of the old spec"
    assert after.api.calls[1][1]["uid"] == late["metadata"]["uid"]


async def test_shutdown_timer_is_set_even_if_the_create_response_was_lost(bench: Bench) -> None:
    uid = bench.apply(lifetime={"shutdownTime": LATER})
    bench.api.refusals = [LOST_ANSWER]
    await bench.step(uid)
    pod = bench.pod()
    pod["status"] = {"phase": "Running"}
    pod["metadata"]["resourceVersion"] = bench.api.next_version()
    bench.reconciler.queue._cancel_timer(uid)  # Act as if the timer had fired.

    await bench.step(uid)
    bench.show(pod)  # The watch event brings nothing new.

    assert bench.status()["phase"] == "Running"
    assert uid in bench.reconciler.queue._timers


async def test_resolving_a_create_whose_pod_has_ended_retries_waiting_sandboxes(bench: Bench) -> None:
    uid = bench.apply()
    bench.api.refusals = [LOST_ANSWER]
    await bench.step(uid)
    bench.show(bench.pod())
    bench.pod_becomes(phase="Succeeded")

    await bench.step(uid)

    assert [account.held_cpu for account in bench.state.ledger.accounts()] == [0]
    assert bench.woken == ["all"]


async def test_sandbox_whose_volume_fits_no_node_is_requeued_by_a_timer(bench: Bench) -> None:
    claim, volume = {"spec": {"volumeName": "disk"}}, {"spec": {"nodeAffinity": {"required": ELSEWHERE}}}
    bench.api.objects |= {claim_path("team", "data"): claim, volume_path("disk"): volume}
    mounted = {"name": "data", "persistentVolumeClaim": {"claimName": "data"}}
    template = {"containers": [{"name": "main", "image": "busybox"}], "volumes": [mounted]}
    uid = bench.apply(image=None, podTemplate={"spec": template})

    await bench.step(uid)

    assert "VolumeElsewhere" in bench.status()["placement"]["rejected"]
    assert uid in bench.reconciler.queue._timers


async def test_pod_with_a_later_generation_than_the_cached_sandbox_is_not_deleted(bench: Bench) -> None:
    uid = bench.apply()
    await bench.step(uid)
    pod = bench.pod()
    pod["metadata"]["annotations"]["sandberth.dev/generation"] = "2"
    pod["metadata"]["resourceVersion"] = bench.api.next_version()
    bench.sandbox()["status"] = {}
    bench.put_sandbox(bench.sandbox())
    bench.show(pod)

    await bench.step(uid)

    assert "delete" not in bench.api.verbs()


async def test_ttl_does_not_delete_a_sandbox_whose_ttl_was_extended_meanwhile(
    bench: Bench,
) -> None:
    uid = bench.apply(lifetime={"ttlSecondsAfterFinished": 0})
    status = {"phase": "Succeeded", "finishedAt": "2020-01-01T00:00:00Z", "nodeName": "node-a"}
    bench.put_sandbox(bench.sandbox() | {"status": status})
    stored = bench.sandbox()
    stored["spec"]["lifetime"] = {"ttlSecondsAfterFinished": 2**31 - 1}
    stored["metadata"]["resourceVersion"] = bench.api.next_version()

    await bench.step(uid, times=2)

    deletes = [body for verb, body in bench.api.calls if verb == "delete sandbox"]
    assert len(deletes) == 1, "it was read again and has time now"
    assert deletes[0]["resourceVersion"] != int(stored["metadata"]["resourceVersion"])


async def test_slow_rejected_create_reports_the_delay_once_and_then_the_rejection(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sandberth.control.sandboxes.creates._REPORT_SILENCE_AFTER_SECONDS", 0.01)
    create = bench.api.create_pod

    async def slowly(body: dict[str, Any]) -> dict[str, Any]:
        async with asyncio.timeout(10):
            await asyncio.sleep(0.05)
            while not bench.api.calls:  # noqa: ASYNC110 - The delay must be reported first, even on a slow machine.
                await asyncio.sleep(0.01)
        return await create(body)

    monkeypatch.setattr(bench.api, "create_pod", slowly)
    uid = bench.apply()
    bench.api.refusals = [OVER_QUOTA] * 3
    reasons = []
    for _ in range(3):
        await bench.step(uid)
        reasons.append(placed_reason(bench))
        bench.now_s += 100.0

    assert reasons == [PlacedReason.QUOTA_EXCEEDED] * 3
    assert bench.api.verbs() == ["status", "create", "status", "create", "create"], "the delay is reported only once"


async def test_create_waits_for_retry_after_even_if_the_sandbox_is_reconciled_earlier(bench: Bench) -> None:
    uid = bench.apply()
    bench.api.refusals = [ApiError(429, "TooManyRequests", "later", retry_after_seconds=30.0)]
    await bench.step(uid)

    bench.now_s += 20.0
    await bench.step(uid, times=3)  # Label changes would cause such reconciles.
    early = bench.api.verbs().count("create")
    bench.now_s += 20.0
    await bench.step(uid)

    assert (early, bench.api.verbs().count("create")) == (1, 2)


async def test_first_status_is_delayed_so_that_a_quick_start_costs_one_write(
    bench: Bench,
) -> None:
    quick, slow = bench.apply("quick"), bench.apply("slow")

    await bench.reconciler.reconcile(quick)
    await bench.reconciler.reconcile(slow)
    assert bench.api.verbs().count("status") == 0
    bench.pod_becomes("quick", phase="Running")
    await bench.reconciler.reconcile(quick)
    bench.now_s += 0.06
    await bench.reconciler.reconcile(slow)

    assert bench.api.verbs().count("status") == 2
    assert bench.status("quick")["phase"] == "Running"
    assert bench.status("quick")["placement"]["node"] == "node-a"
    assert bench.status("slow")["phase"] == "Starting"
    assert placed_reason(bench, "slow") == PlacedReason.PLACED


@pytest.mark.parametrize(("creates", "patience_s"), [(0, 0.05), (1, 0.05), (11, 2.05), (48, 9.45), (96, 10.0)])
async def test_first_status_delay_grows_with_the_number_of_concurrent_creates(
    bench: Bench, creates: int, patience_s: float
) -> None:
    uid = bench.apply()
    bench.api.creates.in_flight = creates

    await bench.reconciler.reconcile(uid)
    bench.now_s += patience_s - 0.01
    await bench.reconciler.reconcile(uid)
    assert bench.api.verbs() == ["create"]
    bench.now_s += 0.02
    await bench.reconciler.reconcile(uid)

    assert bench.status()["phase"] == "Starting"


@pytest.mark.parametrize(
    "status",
    [
        {"containerStatuses": [{"name": "c", "state": {"waiting": {"reason": "ErrImagePull", "message": "no such"}}}]},
        {"phase": "Failed", "reason": "OutOfcpu"},
    ],
    ids=["image", "refused"],
)
async def test_start_problem_is_written_to_the_status_without_delay(bench: Bench, status: dict[str, Any]) -> None:
    uid = bench.apply()
    await bench.reconciler.reconcile(uid)

    bench.pod_becomes(**status)
    await bench.reconciler.reconcile(uid)

    assert bench.api.verbs().count("status") == 1


async def test_sandbox_is_queued_in_the_worker_pool_of_its_next_step(bench: Bench) -> None:
    uid, lanes = bench.apply(), []

    lanes.append(bench.reconciler._pool_of(uid))
    await bench.reconciler.reconcile(uid)
    lanes.append(bench.reconciler._pool_of(uid))
    bench.pod_becomes(phase="Running")
    lanes.append(bench.reconciler._pool_of(uid))
    bench.delete()
    lanes.append(bench.reconciler._pool_of(uid))

    assert lanes == [("creates", "team"), ("starts", "team"), ("statuses", "team"), ("deletes", "team")]


@pytest.mark.parametrize("obstacle", ["unreadable", "paused", "failing"])
async def test_waiting_sandbox_that_cannot_be_tried_lets_the_next_one_go_first(obstacle):
    bench = Bench()
    first, second = (bench.apply(name, resources={"cpu": "1", "memory": "500Ti"}) for name in ("first", "second"))
    await bench.step(first)
    await bench.step(second)
    tried = []
    bench.reconciler.waits.for_node._enqueue = tried.append
    if obstacle == "unreadable":
        bench.put_sandbox(bench.sandbox("first") | {"spec": {}})
    elif obstacle == "paused":
        bench.reconciler.memories[first].backoff._replace_at_s = bench.now_s + 60
    else:
        bench.state.streams.mark_sandboxes_unverified()
        bench.api.get = AsyncMock(side_effect=ApiError(500, "InternalError", "broken"))

    await bench.step(first, 2)

    assert tried == [second]


async def test_unlisted_resource_goes_to_kube_scheduler_and_a_deleted_unbound_pod_is_reported_lost():
    bench = Bench()
    uid = bench.apply(resources={"cpu": "1", "memory": "1Gi", "extended": {"example.com/gpu": 1}})
    await bench.step(uid)

    assert "nodeName" not in bench.pod()["spec"]
    assert bench.pod()["spec"]["nodeSelector"] == {"kubernetes.io/os": "linux"}
    assert bench.status()["resources"] == {"cpu": "1", "memory": "1Gi"}
    assert "no node lists example.com/gpu" in bench.status()["conditions"][0]["message"]

    bench.pod()["metadata"]["deletionTimestamp"] = "2039-01-01T00:00:00Z"
    bench.pod_becomes()
    await bench.step(uid)

    assert (bench.status()["phase"], bench.status()["conditions"][0]["reason"]) == ("Pending", "PodLost")
