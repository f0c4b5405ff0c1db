"""Tests what a client does and says when the API server is down, and when it starts again."""

import asyncio
from datetime import UTC, datetime

import pytest

from sandberth import Forbidden, Unreachable
from sandberth.kube.api.errors import ApiError
from tests.support.virtualtime import in_virtual_time
from tests.unit.client.virtual_plane import VirtualPlane, now, wall_s

FIELDS = {"image": "i", "cpu": 1, "memory": "1Gi"}


def said(caplog):
    """Return how often the client has warned of failing renewals, and of expired Sandboxes."""
    return caplog.text.count("could not be kept alive"), caplog.text.count("has expired")


@in_virtual_time
async def test_request_survives_the_403_of_a_starting_server(monkeypatch):
    plane = VirtualPlane(monkeypatch)
    async with plane.client() as client:
        sandbox = await client.create(**FIELDS)

        await asyncio.gather(plane.restart(5, denying_seconds=4), sandbox.refresh())


@in_virtual_time
async def test_create_outwaits_a_quota_that_has_yet_to_be_counted(monkeypatch):
    plane = VirtualPlane(monkeypatch)
    post = plane.post
    counted_at = now() + 3

    async def post_under_new_quota(*arguments):
        if now() < counted_at:
            raise ApiError(403, "Forbidden", "status unknown for quota: agents, resources: count/secrets")
        return await post(*arguments)

    monkeypatch.setattr(plane, "post", post_under_new_quota)
    async with plane.client() as client:
        sandbox = await client.create(**FIELDS)

        assert sandbox.name in plane.sandboxes
        assert now() >= counted_at


@in_virtual_time
async def test_wait_survives_the_403_of_a_starting_server(monkeypatch):
    plane = VirtualPlane(monkeypatch)
    async with plane.client() as client:
        sandbox = await client.create(**FIELDS)
        waiting = asyncio.create_task(sandbox.wait("finished", timeout=60))
        await asyncio.sleep(1)

        await plane.restart(5, denying_seconds=4)

        with pytest.raises(TimeoutError):
            await waiting


@in_virtual_time
async def test_command_survives_the_403_of_a_server_that_restarts_while_it_connects(monkeypatch):
    plane = VirtualPlane(monkeypatch)
    async with plane.client() as client:
        sandbox = await client.create(**FIELDS)
        command = asyncio.create_task(sandbox.exec(["true"]))
        await asyncio.sleep(0.01)  # It is reading its Pod.

        await plane.restart(0.05, denying_seconds=2)

        assert (await command).exit_code == 0


@pytest.mark.parametrize(("seconds_since_outage", "max_seconds"), [(None, 0.1), (11, 0.1), (0, 13)])
@in_virtual_time
async def test_true_403_is_reported_at_once_unless_an_outage_has_just_ended(
    monkeypatch, seconds_since_outage, max_seconds
):
    plane = VirtualPlane(monkeypatch)
    async with plane.client() as client:
        sandbox = await client.create(**FIELDS)
        if seconds_since_outage is not None:
            await asyncio.gather(plane.restart(1), sandbox.refresh())
            await asyncio.sleep(seconds_since_outage)
        plane.forbidden = {"get"}
        began = now()

        with pytest.raises(Forbidden):
            await sandbox.refresh()

        assert now() - began < max_seconds


@pytest.mark.parametrize("policy", ["Delete", "Retain"])
@pytest.mark.parametrize(("outage_seconds", "expiry_warnings"), [(75, 0), (180, 1)])
@in_virtual_time
async def test_client_warns_once_of_failing_renewals_and_once_of_expired_sandboxes(
    monkeypatch, caplog, policy, outage_seconds, expiry_warnings
):
    plane = VirtualPlane(monkeypatch)
    async with plane.client() as client:
        await asyncio.gather(*(client.create(keep_alive=120, shutdown_policy=policy, **FIELDS) for _ in range(100)))

        await plane.restart(outage_seconds)
        await asyncio.sleep(60)

    assert said(caplog) == (1, expiry_warnings)


@in_virtual_time
async def test_client_warns_again_in_the_next_outage(monkeypatch, caplog):
    plane = VirtualPlane(monkeypatch)
    async with plane.client() as client:
        kept, deleted = [await client.create(keep_alive=30, **FIELDS) for _ in range(2)]
        await plane.restart(22)
        await deleted.delete()
        await asyncio.sleep(3)
        await kept.refresh()

        await plane.restart(22)

    assert said(caplog) == (2, 0)


@in_virtual_time
async def test_client_does_not_warn_of_a_sandbox_that_was_deleted_or_reached_the_users_time(monkeypatch, caplog):
    plane = VirtualPlane(monkeypatch)
    async with plane.client() as client, plane.client() as other:
        deleted = await client.create(keep_alive=120, **FIELDS)
        await other.delete(deleted.name)
        await client.create(keep_alive=120, shutdown_time=datetime.fromtimestamp(wall_s() + 100, UTC), **FIELDS)

        await asyncio.sleep(300)

    assert len(plane.expired) == 1
    assert said(caplog) == (0, 0)


def waits(caplog):
    return caplog.text.count("for the API server")


@pytest.mark.parametrize("down_seconds", [28, 45, 115])
@in_virtual_time
async def test_commands_and_file_calls_wait_for_the_api_server_with_one_warning(monkeypatch, caplog, down_seconds):
    plane = VirtualPlane(monkeypatch)
    async with plane.client() as client:
        sandbox = await client.create(**FIELDS)
        restart = asyncio.create_task(plane.restart(down_seconds, denying_seconds=4))

        # Some of them wait in the Sandbox's queue, for longer than their timeout.
        commands = [sandbox.exec(["true"]) for _ in range(25)]
        content, *results = await asyncio.gather(sandbox.files.read("file"), *commands)
        await restart

    assert (content, [result.exit_code for result in results]) == ("", [0] * 25)
    assert waits(caplog) == 1


@pytest.mark.parametrize("is_silent", [False, True])
@pytest.mark.parametrize(("options", "seconds"), [({}, 120), ({"reconnect_timeout": 8}, 8)])
@in_virtual_time
async def test_commands_give_up_after_the_reconnect_timeout_even_in_a_queue(monkeypatch, options, seconds, is_silent):
    plane = VirtualPlane(monkeypatch)
    async with plane.client(**options) as client:
        sandbox = await client.create(**FIELDS)
        plane.is_down = not is_silent
        plane.seconds["get pod"] = 1000
        began_at = now()

        errors = await asyncio.gather(*(sandbox.exec(["true"]) for _ in range(25)), return_exceptions=True)

        assert {type(error) for error in errors} == {Unreachable}
        assert seconds <= now() - began_at < seconds + 4
        assert plane.requests["exec"] == 0


@in_virtual_time
async def test_past_outage_does_not_count_for_a_later_command(monkeypatch, caplog):
    plane = VirtualPlane(monkeypatch)
    async with plane.client(reconnect_timeout=0) as client:
        sandbox = await client.create(**FIELDS)
        plane.is_down = True
        with pytest.raises(Unreachable, match="reconnect_timeout of 0 s"):
            await sandbox.exec(["true"])
        plane.is_down = False
        plane.seconds["get pod"] = 3
        await asyncio.sleep(60)

        assert (await sandbox.exec(["true"])).exit_code == 0
    assert waits(caplog) == 0


@pytest.mark.parametrize("seconds", [-1, None, float("inf"), float("nan"), "5"])
def test_invalid_reconnect_timeout_is_rejected(monkeypatch, seconds):
    with pytest.raises(ValueError, match="reconnect_timeout"):
        VirtualPlane(monkeypatch).client(reconnect_timeout=seconds)
