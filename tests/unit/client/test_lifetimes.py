"""Tests in virtual time that renewals and cleanup neither shorten nor extend a lifetime against the user's will."""

import asyncio
import copy
from datetime import UTC, datetime

import pytest

from sandberth.cli.sandboxes.shell import running
from sandberth.frameworks.evaluations.plan import Plan
from sandberth.frameworks.evaluations.samples import KEPT_FOR, Samples
from sandberth.frameworks.inspect_ai.framework import INSPECT
from tests.support.virtualtime import in_virtual_time
from tests.unit.client.virtual_plane import VirtualPlane, refusal, wall_s

FIELDS = {"name": "box", "image": "i", "cpu": 1, "memory": "1Gi"}


class Plane(VirtualPlane):
    """Gives each Sandbox a UID of its own, and checks it. Responses are copies."""

    async def post(self, path, body, params):
        sandbox = await super().post(path, body, params)
        sandbox["metadata"]["uid"] = f"uid-{self.requests['create']}"
        return copy.deepcopy(sandbox)

    async def patch(self, path, body, **options):
        if self._is_another(path, body["metadata"].get("uid")):
            raise refusal(422, "Invalid", causes=[{"field": "metadata.uid", "message": "field is immutable"}])
        if stored := self.sandboxes.get(path.rpartition("/")[2]):
            stored["spec"].setdefault("lifetime", {})
        return copy.deepcopy(await super().patch(path, body, **options))

    async def delete(self, path, uid=None, **options):
        if self._is_another(path, uid):
            raise refusal(409, "Conflict")
        await super().delete(path, **options)

    def _is_another(self, path, uid):
        stored = self.sandboxes.get(path.rpartition("/")[2])
        return uid and stored and stored["metadata"]["uid"] != uid

    def lifetime(self):
        return dict(self.sandboxes["box"]["spec"].get("lifetime", {}))


@pytest.fixture
def plane(monkeypatch):
    return Plane(monkeypatch)


def after(seconds):
    return datetime.fromtimestamp(wall_s() + seconds, UTC)


@pytest.mark.parametrize("seconds", [10, 200])
@pytest.mark.parametrize(("first", "second"), [(60, None), (None, 60), (60, 3600)], ids=["create", "get", "both"])
@in_virtual_time
async def test_keep_alive_ends_at_the_shutdown_time_of_the_user(plane, seconds, first, second):
    async with plane.client() as client:
        await client.create(**FIELDS, shutdown_time=after(seconds), keep_alive=first)
        await client.get("box", keep_alive=second)

        await asyncio.sleep(seconds - 2)
        assert plane.expired == []
        await asyncio.sleep(4)
        assert plane.expired == ["box"]


@pytest.mark.parametrize("policy", ["Retain", "Delete", None])
@pytest.mark.parametrize(("first", "second"), [(60, None), (None, 60)], ids=["create", "get"])
@in_virtual_time
async def test_keep_alive_and_stop_keep_the_shutdown_policy_of_the_user(plane, policy, first, second):
    async with plane.client() as client:
        await client.create(**FIELDS, shutdown_time=after(500), shutdown_policy=policy, keep_alive=first)
        sandbox = await client.get("box", keep_alive=second)
        await asyncio.sleep(100)
        assert plane.lifetime()["shutdownPolicy"] == (policy or "Delete")

        await sandbox.stop()
        await asyncio.sleep(1)

    assert ("box" in plane.sandboxes) == (policy == "Retain")


@pytest.mark.parametrize("policy", ["Retain", None])
@in_virtual_time
async def test_take_over_leaves_an_expired_sandbox_unchanged(plane, policy):
    async with plane.client() as client:
        await client.create(**FIELDS, shutdown_time=after(5), shutdown_policy=policy)
        await asyncio.sleep(10)
        expired = plane.lifetime()

        await client.get("box", keep_alive=60)
        await asyncio.sleep(100)

    assert plane.lifetime() == expired


@pytest.mark.parametrize("is_taken_over", [False, True])
@pytest.mark.parametrize(
    ("verb", "end"),
    [
        ("patch", lambda _, sandbox: sandbox.stop()),
        ("delete", lambda _, sandbox: sandbox.delete()),
        ("delete", lambda client, _: client.delete("box")),
    ],
    ids=["stop", "delete", "delete_by_name"],
)
@pytest.mark.parametrize("is_refused", [False, True])
@in_virtual_time
async def test_renewals_end_before_a_stop_or_delete_is_sent(plane, is_taken_over, verb, end, is_refused):
    async def refuse():
        raise refusal(400, "BadRequest")

    async with plane.client() as client:
        sandbox = await client.create(**FIELDS, keep_alive=60, shutdown_policy="Retain")
        if is_taken_over:
            await client.get("box", keep_alive=60)
        plane.faults[verb] = [refuse] if is_refused else []
        patches = plane.requests["patch"] + (verb == "patch")

        await asyncio.gather(end(client, sandbox), return_exceptions=True)
        await asyncio.sleep(100)

    assert plane.requests["patch"] == patches


@in_virtual_time
async def test_renewals_end_when_the_client_closes(plane):
    async with plane.client() as client:
        await client.create(**FIELDS, keep_alive=60)

    await asyncio.sleep(62)

    assert plane.expired == ["box"]


@in_virtual_time
async def test_renewals_spare_a_successor(plane):
    async with plane.client() as client, plane.client() as other:
        await client.create(**FIELDS, keep_alive=60)
        await other.delete("box")
        await other.create(**FIELDS)

        await asyncio.sleep(100)

    assert plane.lifetime() == {}


@pytest.mark.parametrize("method", ["stop", "delete"])
@in_virtual_time
async def test_ending_a_replaced_sandbox_does_not_end_the_renewals_of_its_successor(plane, method):
    async with plane.client() as client:
        earlier = await client.create(**FIELDS)
        await earlier.delete()
        await client.create(**FIELDS, keep_alive=60)

        await asyncio.gather(getattr(earlier, method)(), return_exceptions=True)
        await asyncio.sleep(200)

        assert "box" in plane.sandboxes


@pytest.mark.parametrize("is_renewal_in_flight", [False, True])
@in_virtual_time
async def test_earlier_renewals_do_not_undo_a_longer_keep_alive(plane, is_renewal_in_flight):
    async with plane.client() as client:
        await client.create(**FIELDS, keep_alive=60)
        if is_renewal_in_flight:
            # A request that has been sent takes effect even if its caller is cancelled.
            patch = plane.patch
            plane.patch = lambda *arguments, **options: asyncio.shield(patch(*arguments, **options))
            plane.faults["patch"] = [lambda: asyncio.sleep(5)]
            await asyncio.sleep(21)

        await client.get("box", keep_alive=3600)
        await asyncio.sleep(100)

        assert plane.seconds_left("box") > 3400


@pytest.mark.parametrize(
    ("keep", "detach", "error", "outcome"),
    [
        (True, False, ZeroDivisionError, "running"),
        (True, False, asyncio.CancelledError, "stopped"),
        (False, True, ZeroDivisionError, "deleted"),
        (False, False, ZeroDivisionError, "deleted"),
    ],
)
@in_virtual_time
async def test_failed_run_command_deletes_its_sandbox_only_without_keep(
    plane, monkeypatch, *, keep, detach, error, outcome
):
    async def fail(*_):
        raise error

    monkeypatch.setattr(running, "_prepare", fail)
    unset = dict.fromkeys(("replaces_entrypoint", "by_exec", "stdin", "tty"), False) | {"env": {}, "workdir": None}
    fields = {"image": "i", "cpu": 1, "memory": "1Gi"}
    options = running.RunOptions("box", fields, [], copies=[], keep=keep, detach=detach, start_seconds=9, **unset)

    async with plane.client() as client:
        with pytest.raises(error):
            await running.run(client, options)
    await asyncio.sleep(1)

    assert ("box" not in plane.sandboxes) == (outcome == "deleted")
    assert ("box" in plane.expired) == (outcome == "stopped")


def samples_on(plane):
    return Samples(INSPECT, plane.client(), keep_alive_seconds=60, start_seconds=60)


def start(samples):
    return samples.start(lambda _: Plan({"image": "python"}), "task", 1)


@in_virtual_time
async def test_sample_that_is_cancelled_during_its_create_leaves_no_sandbox(plane):
    plane.seconds["create"] = 3
    samples = samples_on(plane)
    starting = asyncio.create_task(start(samples))
    await asyncio.sleep(1)

    starting.cancel()
    await asyncio.gather(starting, return_exceptions=True)
    await asyncio.sleep(10)

    assert plane.requests["create"] == 1
    assert plane.sandboxes == {}
    await samples.close(keep=False)


@pytest.mark.parametrize("keep", [False, True])
@in_virtual_time
async def test_closing_samples_spares_kept_sandboxes_and_those_of_another_run(plane, keep):
    samples = samples_on(plane)
    other_run = samples_on(plane)
    for each in (samples, samples, other_run):
        await start(each)
    kept, remaining, foreign = plane.sandboxes
    await samples.keep(kept)

    await samples.close(keep=keep)
    assert (remaining in plane.sandboxes) == keep
    await asyncio.sleep(200)

    assert set(plane.sandboxes) == {kept, foreign} | ({remaining} if keep else set())
    assert plane.seconds_left(kept) > KEPT_FOR.total_seconds() - 300
    await other_run.close(keep=False)


@in_virtual_time
async def test_kept_sandbox_of_a_sample_expires_a_day_after_the_run(plane):
    samples = samples_on(plane)
    await start(samples)
    await samples.keep(*plane.sandboxes)

    await samples.close(keep=False)
    await asyncio.sleep(KEPT_FOR.total_seconds() + 2)

    assert plane.sandboxes == {}
