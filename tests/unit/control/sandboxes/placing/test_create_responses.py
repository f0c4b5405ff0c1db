"""Tests what the Sandbox reconciler does if a Pod create is rejected, is slow or gets no response."""

import asyncio
from typing import Any

import pytest

from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.api.paths import pod_path
from sandberth.kube.names import PlacedReason
from tests.unit.control.sandboxes.conditions import placed_reason
from tests.unit.fake_api import LOST_RESPONSE, Harness

OVER_QUOTA = ApiError(403, "Forbidden", "exceeded quota: q")
LATER = "2099-01-01T00:00:00Z"
BUSY = ApiError(503, "ServiceUnavailable", "try again")


@pytest.fixture
async def harness() -> Harness:
    return Harness()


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
    assert [account.optimistic.creates_in_progress for account in harness.state.ledger.accounts()] == [0]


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
    assert pod.uid == second
    assert second != first["metadata"]["uid"]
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


async def test_sandbox_status_mentions_a_slow_pod_create_once_and_not_again_for_each_slow_retry(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sandberth.control.sandboxes.placing.creates._REPORT_UNANSWERED_AFTER_SECONDS", 0.01)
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


@pytest.mark.parametrize("loop_iterations", range(6))
async def test_start_is_counted_and_dated_correctly_however_soon_after_the_create_response_the_pod_runs(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, loop_iterations: int
) -> None:
    create = harness.api.create_pod
    started_at = "2026-01-01T00:00:00Z"

    async def run_pod():
        for _ in range(loop_iterations):
            await asyncio.sleep(0)
        harness.set_pod_status(phase="Running", startTime=started_at)

    async def create_and_run(body):
        response = await create(body)
        tasks.create_task(run_pod())
        return response

    monkeypatch.setattr(harness.api, "create_pod", create_and_run)
    uid = harness.apply()
    async with asyncio.TaskGroup() as tasks:
        await harness.step(uid)
    await harness.step(uid)

    assert harness.status()["phase"] == "Running"
    assert harness.state.metrics.registry.get_sample_value("sandberth_start_seconds_count") == 1
    assert harness.status()["startedAt"] == started_at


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
