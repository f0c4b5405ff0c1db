"""Tests that a short outage or flow control fails no request, however many others are queued."""

import asyncio
from collections import Counter

import pytest

from sandberth import ApiError
from sandberth.client.tasks import cancel
from tests.support.virtualtime import in_virtual_time
from tests.unit.client.virtual_plane import VirtualPlane, now, refusal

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


@in_virtual_time
async def test_create_that_is_throttled_until_its_timeout_fails_no_other_of_a_long_queue(monkeypatch):
    plane = VirtualPlane(monkeypatch, seconds=1)
    post = plane.post
    tries = Counter()

    async def post_under_flow_control(path, body, params):
        name = body["metadata"]["name"]
        tries[name] += 1
        if name == "s0" or tries[name] == 1:
            raise refusal(429, "TooManyRequests", retryAfterSeconds=1)
        return await post(path, body, params)

    plane.post = post_under_flow_control
    async with plane.client() as client:
        creates = (client.create(name=f"s{number}", **FIELDS) for number in range(1000))
        await asyncio.gather(*creates, return_exceptions=True)

    assert len(plane.sandboxes) == 999


@pytest.mark.parametrize("retry_after_seconds", [1, 4], ids=["retries keep their slots", "retries go ahead"])
@in_virtual_time
async def test_commands_do_not_wait_for_throttled_creates(monkeypatch, retry_after_seconds):
    plane = VirtualPlane(monkeypatch)
    throttle = raising(refusal(429, "TooManyRequests", retryAfterSeconds=retry_after_seconds))
    durations = []
    async with plane.client() as client:
        sandbox = await client.create(**FIELDS)
        plane.faults["create"] = ([throttle] * 19 + [lambda: asyncio.sleep(0)]) * 100
        burst = asyncio.gather(*(client.create(**FIELDS) for _ in range(200)), return_exceptions=True)

        while not burst.done():
            began = now()
            await sandbox.exec(["true"])
            durations.append(now() - began)
            await asyncio.sleep(1)

    assert max(durations) < 0.5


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
