"""Tests that whatever frees a ResourceQuota retries the Sandboxes and pools that wait for it, and nothing else does."""

from unittest.mock import AsyncMock

import pytest

from sandberth.control.scheduling.quotapoller import QuotaPoller
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import quota_path
from tests.unit.control.pool_harness import POOL_UID, PoolHarness


class QuotaHarness(PoolHarness):
    def __init__(self):
        super().__init__()
        self.poller = QuotaPoller(self.api, [self.reconciler.waits, self.controller])

    def reject_next_create(self, resource, name="q"):
        amounts = f"requested: {resource}=1, used: {resource}=2, limited: {resource}=2"
        self.api.refusals = [ApiError(403, "Forbidden", f"exceeded quota: {name}, {amounts}")]

    async def add_waiting_sandbox(self, resource, name="q"):
        uid = self.apply()
        self.reject_next_create(resource, name)
        await self.step(uid)
        self.reconciler.notes[uid].backoff._retry_at_s = self.now_s + 60

    async def add_waiting_pool(self, resource):
        self.apply_pool()
        self.reject_next_create(resource)
        await self.reconcile_pool()
        self.controller._notes[POOL_UID].backoff.retry_at_s = self.now_s + 60

    async def creates_after_a_moment(self):
        before = len(self.created())
        await self.reconcile_pool(after_seconds=2)
        await self.step("uid-box")
        return len(self.created()) - before


@pytest.fixture
async def harness():
    return QuotaHarness()


CHANGES = {
    "raised": ("pods", {"pods": "3"}, {"pods": "2"}, 1),
    "deleted": ("pods", None, None, 1),
    "resource no longer limited": ("pods", {"cpu": "2"}, {"cpu": "2"}, 1),
    "Pod resized": ("limits.cpu", {"limits.cpu": "2"}, {"limits.cpu": "1500m"}, 1),
    "recounted": ("pods", {"pods": "2", "count/pods": "5"}, {"pods": "1", "count/pods": "5"}, 1),
    "unchanged": ("requests.cpu", {"requests.cpu": "2"}, {"requests.cpu": "2000m"}, 0),
    "lowered": ("pods", {"pods": "1"}, {"pods": "2"}, 0),
    "another resource freed": ("count/pods", {"count/pods": "2", "pods": "2"}, {"count/pods": "2", "pods": "0"}, 0),
}


@pytest.mark.parametrize("add_waiter", [QuotaHarness.add_waiting_sandbox, QuotaHarness.add_waiting_pool])
@pytest.mark.parametrize("change", CHANGES)
async def test_backoff_ends_only_if_the_quota_has_more_room_than_at_the_rejection(harness, add_waiter, change):
    resource, hard, used, creates = CHANGES[change]
    await add_waiter(harness, resource)
    if hard is not None:
        harness.api.objects[quota_path("team", "q")] = {"status": {"hard": hard, "used": used}}

    await harness.poller.poll()

    assert await harness.creates_after_a_moment() == creates


@pytest.mark.parametrize(("resource", "creates"), [("count/pods", 1), ("pods", 0)])
async def test_deleting_a_finished_pod_retries_a_sandbox_only_if_its_quota_counts_such_pods(harness, resource, creates):
    harness.reconciler.resync()
    await harness.step(harness.apply("done"))
    harness.set_pod_status("done", phase="Succeeded")
    await harness.add_waiting_sandbox(resource)

    harness.remove_pod("done")

    assert await harness.creates_after_a_moment() == creates


@pytest.mark.parametrize(("status", "pause_seconds"), [(403, 300), (500, 2)])
async def test_unreadable_quota_keeps_the_backoff_and_is_read_rarely_if_forbidden(harness, status, pause_seconds):
    await harness.add_waiting_sandbox("pods")
    harness.api.get = AsyncMock(side_effect=ApiError(status, "", "no"))

    assert await harness.poller.poll() == pause_seconds
    assert await harness.creates_after_a_moment() == 0


async def test_webhook_that_rejects_in_the_words_of_a_quota_keeps_the_backoff(harness):
    await harness.add_waiting_sandbox("pods", name="ask your administrator")

    await harness.poller.poll()

    assert await harness.creates_after_a_moment() == 0
