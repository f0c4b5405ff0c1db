"""Tests that a short outage or flow control fails no request, however many others are queued."""

import asyncio

import pytest

from sandberth import ApiError
from sandberth.client.tasks import cancel
from tests.support.virtualtime import in_virtual_time
from tests.unit.client.virtual_plane import VirtualPlane, refusal

FIELDS = {"image": "i", "cpu": 1, "memory": "1Gi"}


def raising(error):
    async def fault():
        raise error

    return fault


def create_many(client, count):
    return asyncio.gather(*(client.create(**FIELDS) for _ in range(count)))


@in_virtual_time
async def test_no_create_of_a_long_queue_fails_after_an_outage_of_a_second(monkeypatch):
    plane = VirtualPlane(monkeypatch, seconds=2)  # The queue takes longer than a request's timeout.
    async with plane.client() as client:
        burst = create_many(client, 400)
        await asyncio.sleep(1.5)

        await plane.restart(down_seconds=1)

        assert len(await burst) == 400


@in_virtual_time
async def test_no_create_of_a_long_queue_fails_if_flow_control_serves_few_at_a_time(monkeypatch):
    plane = VirtualPlane(monkeypatch, seconds=1)

    async def flow_control():
        if plane.in_flight["create"] >= 8:
            raise refusal(429, "TooManyRequests", retryAfterSeconds=1)

    plane.faults["create"] = [flow_control] * 20_000
    async with plane.client() as client:
        assert len(await create_many(client, 400)) == 400


@pytest.mark.parametrize(
    "errors",
    [
        [refusal(429, "TooManyRequests", retryAfterSeconds=32)],
        [ApiError.from_response(502, b"no healthy upstream"), refusal(403, "Forbidden")],
    ],
    ids=["Retry-After beyond the timeout", "403 of a starting server behind a proxy"],
)
@in_virtual_time
async def test_create_succeeds_after_a_temporary_refusal(monkeypatch, errors):
    plane = VirtualPlane(monkeypatch)
    plane.faults["create"] = [raising(error) for error in errors]

    async with plane.client() as client:
        await client.create(**FIELDS)

    assert len(plane.sandboxes) == 1


@in_virtual_time
async def test_create_that_is_too_large_for_etcd_is_not_retried(monkeypatch):
    plane = VirtualPlane(monkeypatch)
    plane.faults["create"] = [raising(ApiError(500, "", "etcdserver: request is too large"))]

    async with plane.client() as client:
        with pytest.raises(ApiError, match="too large"):
            await client.create(**FIELDS)


class SilentPlane(VirtualPlane):
    """While it is down, packets are dropped, so that each try fails only after ten seconds."""

    async def _serve(self, verb):
        if self.is_down:
            await asyncio.sleep(10)
        await super()._serve(verb)


@in_virtual_time
async def test_wait_warns_while_every_try_to_watch_hangs(monkeypatch, caplog):
    plane = SilentPlane(monkeypatch)
    async with plane.client() as client:
        sandbox = await client.create(**FIELDS)
        waiting = asyncio.create_task(sandbox.wait("finished", timeout=None))
        await asyncio.sleep(5)

        await plane.restart(down_seconds=40)
        await cancel(waiting)

    assert "the API server cannot be watched" in caplog.text
