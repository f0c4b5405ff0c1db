"""Tests when the client advises a larger reservation, and that the read for this stays out of the deletes' way."""

import asyncio
import logging
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, suppress

import pytest

from sandberth import AsyncClient, Client
from sandberth.client import sizing, tallies
from sandberth.client.milestones import Snapshot
from sandberth.client.tasks import cancel
from tests.unit.client.sandbox_server import sandbox_server

SIZE = {"image": "busybox", "cpu": 1, "memory": "512Mi"}
BUILD = SIZE | {"memory_limit": "4Gi"}


def advice(held, fix=None, *, counts="3 of 3"):
    fix = fix or f'set memory="{held}"'
    return (
        f"Most Sandboxes that reserve 512Mi ({counts}) have held about {held}, so a large batch may lose some: {fix}; "
        "builds need their CPU reserved too, and agents no change unless some are lost (docs/sizing.md)"
    )


@pytest.fixture
def server(caplog):
    caplog.set_level("WARNING", tallies.LOG.name)
    with sandbox_server() as server:
        yield server


@pytest.fixture
async def client(server):
    async with AsyncClient(access=server.access) as client:
        yield client


@pytest.fixture
def endless_reads(server, monkeypatch):
    monkeypatch.setattr(sizing, "LAST_READ_SECONDS", 600)
    server.hanging.add("GET")


def set_status(server, name, held, **status):
    body = server.sandboxes[name]
    body["metadata"]["resourceVersion"] = "2"
    body["status"] |= {"startedAt": "2030-01-01T00:00:00Z", "resources": {"cpu": "1", "memory": "512Mi"}, **status}
    if held:
        body["status"]["heldMemory"] = held


async def run_batch(client, server, records, fields=BUILD, **status):
    """Create a Sandbox for each record, and then delete one after the other."""
    sandboxes = [await client.create(**fields) for _ in records]
    for sandbox, held in zip(sandboxes, records, strict=True):
        set_status(server, sandbox.name, held, **status)
        await sandbox.delete()


@pytest.mark.parametrize(
    ("records", "messages"),
    [
        (["2Gi"] * 8, [advice("2Gi", counts="8 of 8")]),
        (["3Gi", "1Gi", "1536Mi"], [advice("1536Mi")]),
        (["1Gi"] * 3 + ["2Gi"] * 4, [advice("2Gi", counts="7 of 7")]),
        (["5Gi"] * 3, [advice("4Gi")]),
        ([None, None, "2Gi", "2Gi", "2Gi"], [advice("2Gi", counts="3 of 5")]),
        (["2Gi", "2Gi", "2Gi", None], [advice("2Gi", counts="3 of 4")]),
        (["2Gi"] * 2, []),
        (["2Gi"] * 3 + [None] * 3, []),
        (["a lot"] * 3, []),
    ],
    ids=[
        "once",
        "median",
        "heavy ones end last",
        "at most the limit",
        "majority",
        "a light one ends last",
        "too few",
        "half, which end first",
        "no quantity",
    ],
)
async def test_client_advises_the_median_if_three_and_over_half_have_a_record(
    client, server, caplog, records, messages
):
    await run_batch(client, server, records)

    assert caplog.messages == messages
    assert not server.sandboxes


async def test_stream_that_never_pauses_gets_one_warning_after_a_hundred_figures(client, server, caplog):
    await client.create(**BUILD)

    for _ in range(110):
        await run_batch(client, server, ["2Gi"])

    assert caplog.messages == [advice("2Gi", counts="100 of 100")]


async def test_large_map_gets_one_warning_before_the_client_closes(client, server, caplog):
    async def build(sandbox, _item):
        set_status(server, sandbox.name, "2Gi")

    await client.map(build, range(500), **BUILD)

    (warning,) = caplog.messages
    assert warning.endswith('set memory="2Gi" (docs/sizing.md)')  # Their CPU is reserved already.


@pytest.mark.parametrize("ending", ["TTL", "failure", "interruption", "close"])
async def test_warning_that_waits_for_the_last_sandbox_comes_however_that_ends(client, server, caplog, ending):
    last = await client.create(**BUILD)
    await run_batch(client, server, ["2Gi"] * 3)
    assert not caplog.messages

    if ending == "TTL":
        server.sandboxes.clear()
        await last.delete()
    elif ending == "failure":
        set_status(server, last.name, None, phase="Failed")
        await last.delete()
    elif ending == "interruption":
        client.sizing.leave_out(last.name)
    else:
        await client.close()

    assert caplog.messages == [advice("2Gi", counts="3 of 4" if ending == "TTL" else "3 of 3")]


async def test_warning_that_waits_is_dropped_if_later_sandboxes_end_its_majority(client, server, caplog):
    light = [await client.create(**BUILD)]
    await run_batch(client, server, ["2Gi"] * 3)
    light += [await client.create(**BUILD) for _ in range(5)]
    server.sandboxes.clear()

    for sandbox in light:
        await sandbox.delete()

    assert not caplog.messages


async def test_warning_that_waits_survives_a_batch_that_starts_and_is_cut_short(client, server, caplog):
    await client.create(**BUILD)
    await run_batch(client, server, ["2Gi"] * 3)
    for _ in range(20):
        await client.create(**BUILD)
    await run_batch(client, server, ["2Gi"])

    await client.close()

    assert caplog.messages == [advice("2Gi", counts="4 of 4")]


async def test_three_heavy_builds_of_an_interrupted_batch_are_not_most(server, caplog):
    async def build(sandbox, item):
        if item >= 3:
            await asyncio.Event().wait()
        while len(server.sandboxes) + server.requests["DELETE"] < 20:  # noqa: ASYNC110 - The server has no event.
            await asyncio.sleep(0.01)
        set_status(server, sandbox.name, "2Gi")

    async with AsyncClient(access=server.access) as client:
        batch = asyncio.create_task(client.map(build, range(20), **BUILD))
        while server.requests["DELETE"] < 3:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        await cancel(batch)

    assert not caplog.messages


async def test_each_size_is_counted_apart_and_read_only_until_its_warning(client, server, caplog):
    await run_batch(client, server, [None] * 5, BUILD | {"cpu": 2})
    await run_batch(client, server, ["2Gi"] * 5)
    await run_batch(client, server, ["2Gi"] * 5)
    await run_batch(client, server, ["3Gi"] * 3, BUILD | {"memory_limit": "8Gi"})

    assert len(caplog.messages) == 2
    assert server.requests["GET"] == 5 + 5 + 0 + 3


@pytest.mark.parametrize("status", [{"phase": "Failed"}, {"startedAt": None}], ids=["failed", "never started"])
async def test_sandboxes_that_did_not_run_to_their_end_are_left_out(client, server, caplog, status):
    await run_batch(client, server, ["1Gi"] * 3 + [None] * 5, **status)
    await run_batch(client, server, ["2Gi"] * 3)

    assert caplog.messages == [advice("2Gi")]


async def test_advice_comes_also_if_the_failed_sandboxes_are_deleted_last(client, server, caplog):
    failed = [await client.create(**BUILD) for _ in range(4)]
    await run_batch(client, server, ["2Gi"] * 4)
    assert not caplog.messages

    for sandbox in failed:
        set_status(server, sandbox.name, None, phase="Failed")
        await sandbox.delete()

    assert len(caplog.messages) == 1


async def test_advice_comes_also_after_a_cancellation_that_the_program_has_survived(server, caplog):
    async def main():
        async with AsyncClient(access=server.access) as client:
            asyncio.current_task().cancel()  # A TaskGroup does this when one of its tasks fails.
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(0)
            await run_batch(client, server, ["2Gi"] * 3)

    await asyncio.create_task(main())

    assert len(caplog.messages) == 1


@pytest.mark.usefixtures("endless_reads")
async def test_closing_the_client_breaks_off_a_read_and_lets_its_delete_finish(server):
    async with AsyncClient(access=server.access) as client:
        deleting = asyncio.create_task((await client.create(**BUILD)).delete())
        await asyncio.to_thread(server.is_hanging.wait, 10)

    assert deleting.done()
    assert not server.sandboxes


@pytest.mark.usefixtures("endless_reads")
def test_closing_the_blocking_client_does_not_cost_the_delete_of_another_thread(server):
    with ThreadPoolExecutor() as threads, Client(access=server.access) as client:
        threads.submit(client.create(**BUILD).delete)
        server.is_hanging.wait(10)

    assert not server.sandboxes


async def test_delete_that_is_cancelled_after_its_read_spares_a_successor(client, server):
    await client.create(name="box", **BUILD)
    server.hanging.add("DELETE")
    deleting = asyncio.create_task(client.delete("box"))
    await asyncio.to_thread(server.is_hanging.wait, 10)
    server.hanging.clear()
    await client.create(name="box", **BUILD)

    await cancel(deleting)

    assert (server.requests["DELETE"], list(server.sandboxes)) == (2, ["box"])


async def test_slow_delete_that_is_cancelled_after_the_client_has_closed_is_not_sent_again(server, monkeypatch):
    monkeypatch.setattr(sizing, "LAST_READ_SECONDS", 0.2)
    server.hanging.add("DELETE")
    async with AsyncClient(access=server.access) as client:
        deleting = asyncio.create_task((await client.create(**BUILD)).delete())
        await asyncio.to_thread(server.is_hanging.wait, 10)

    await cancel(deleting)

    assert server.requests["DELETE"] == 1


@pytest.mark.parametrize(("limits", "advised"), [(["2Gi", "500Mi"], "2548Mi"), (["2Gi", None], "3Gi")])
async def test_advice_for_a_template_names_its_requests_within_their_limits(client, server, caplog, limits, advised):
    resources = [{"requests": {"memory": "256Mi"}, "limits": {"memory": each} if each else {}} for each in limits]
    containers = [{"name": f"c{number}", "image": "a", "resources": each} for number, each in enumerate(resources)]

    await run_batch(client, server, ["3Gi"] * 3, {"template": {"containers": containers}})

    assert caplog.messages == [advice(advised, f"raise their containers' memory requests to a sum of {advised}")]


@pytest.mark.parametrize("containers", [None, "text", ["text"], [{"resources": 1}]])
async def test_malformed_template_does_not_keep_a_sandbox_from_being_deleted(client, server, containers):
    await run_batch(client, server, ["3Gi"] * 3, {"template": {"spec": {"containers": containers}}})

    assert not server.sandboxes


async def test_advice_names_the_pool_if_any_sandbox_has_started_warm(client, server, caplog):
    await run_batch(client, server, ["2Gi"], placement={"pool": "builds"})
    await run_batch(client, server, ["2Gi"] * 2)

    assert caplog.messages == [advice("2Gi", 'set memory="2Gi", and reserve the same in SandboxPool builds')]


def test_blocks_and_deletes_by_name_count_also_in_the_blocking_client(server, caplog):
    with Client(access=server.access) as client:
        with client.open(**BUILD) as sandbox:
            set_status(server, sandbox.name, "2Gi")
        with suppress(ValueError), client.open(**BUILD) as sandbox:
            set_status(server, sandbox.name, "2Gi")
            raise ValueError("the build has failed")
        client.create(name="box", **BUILD)
        set_status(server, "box", "2Gi")
        client.delete("box")

    assert len(caplog.messages) == 1


async def test_jobs_count_when_they_are_seen_to_finish_and_only_once(client, server, caplog):
    for count in range(3):
        assert not caplog.messages
        job = await client.create(**BUILD)
        set_status(server, job.name, "2Gi", phase="Succeeded")
        await job.wait("finished")
        await job.wait("finished")
        assert len(caplog.messages) == (count == 2)


async def test_only_own_sandboxes_that_can_exceed_their_reservation_are_read(client, server):
    async with AsyncClient(access=server.access) as other:
        await other.create(name="theirs", **BUILD)

    await client.delete("theirs")
    await run_batch(client, server, [None], SIZE)

    assert server.requests["GET"] == 0


async def test_delete_of_an_earlier_sandbox_does_not_count_the_one_that_has_its_name(client, server):
    earlier = await client.create(name="box", **BUILD)
    del server.sandboxes["box"]
    await client.create(name="box", **BUILD)

    await earlier.delete()

    assert server.requests["GET"] == 0


@pytest.mark.parametrize("failure", [(403, "Forbidden"), (429, "TooManyRequests"), (503, "ServiceUnavailable")])
async def test_failed_read_is_not_repeated_and_the_delete_follows(client, server, failure):
    server.failures["GET"] = failure

    await run_batch(client, server, ["2Gi"])

    assert (server.requests["GET"], server.sandboxes) == (1, {})


async def test_heavy_sandboxes_do_not_speak_for_light_ones_that_a_ttl_has_removed(client, server, caplog):
    light = [await client.create(**BUILD) for _ in range(4)]
    server.sandboxes.clear()

    await light[0].delete()
    await run_batch(client, server, ["2Gi"] * 3)
    for sandbox in light[1:]:
        await sandbox.delete()

    assert not caplog.messages


async def test_slow_read_is_given_up_and_does_not_use_up_the_timeout_of_the_delete(server):
    server.hanging.add("GET")
    async with AsyncClient(access=server.access, request_timeout=0.9 * sizing.LAST_READ_SECONDS) as client:
        await run_batch(client, server, ["2Gi"])

    assert not server.sandboxes


async def test_only_the_first_few_of_many_deletes_make_a_read(client, server):
    sandboxes = await asyncio.gather(*(client.create(**BUILD) for _ in range(100)))

    await asyncio.gather(*(each.delete() for each in sandboxes))

    assert (server.requests["GET"], server.sandboxes) == (16, {})


@pytest.mark.usefixtures("endless_reads")
@pytest.mark.parametrize("cancelled", ["create", "block", "read", "own cleanup"])
async def test_cancellation_deletes_without_waiting_for_a_read(client, server, cancelled):
    async def job():
        async with AsyncExitStack() as stack:
            if cancelled == "own cleanup":
                stack.push_async_callback((await client.create(**BUILD)).delete)
            else:
                await stack.enter_async_context(client.sandbox(until=None, **BUILD))
            if cancelled != "read":
                is_due.set()
                await asyncio.Event().wait()

    is_due = asyncio.Event()
    task = asyncio.create_task(job())
    if cancelled == "create":
        await asyncio.sleep(0)
    else:
        await (asyncio.to_thread(server.is_hanging.wait, 10) if cancelled == "read" else is_due.wait())

    task.cancel()
    await asyncio.wait([task], timeout=10)

    assert task.cancelled()
    assert (server.requests["GET"], server.requests["DELETE"]) == (cancelled == "read", 1)


async def test_slow_reads_hold_up_no_other_delete(client, server, monkeypatch):
    monkeypatch.setattr(sizing, "LAST_READ_SECONDS", 600)
    sandboxes = await asyncio.gather(*(client.create(**BUILD) for _ in range(40)))
    server.hanging.add("GET")

    deletes = [asyncio.create_task(each.delete()) for each in sandboxes]
    await asyncio.wait(deletes[16:], timeout=10)
    assert len(server.sandboxes) == 16

    await cancel(*deletes)
    assert not server.sandboxes  # A delete is sent although its read was cancelled.


@pytest.mark.usefixtures("endless_reads")
@pytest.mark.parametrize("cleanup", ["tasks", "exit stack"])
async def test_cleanup_of_a_cancelled_program_makes_no_read(server, cleanup):
    async def main():
        async with AsyncClient(access=server.access) as client:
            stack = AsyncExitStack()
            sandbox = await stack.enter_async_context(client.sandbox(until=None, **BUILD))
            try:
                asyncio.current_task().cancel()
                await asyncio.sleep(0)
            finally:
                await asyncio.gather(*[sandbox.delete()] if cleanup == "tasks" else [])
                await stack.aclose()

    await asyncio.wait([asyncio.create_task(main())], timeout=10)

    assert (server.requests["GET"], server.sandboxes) == (0, {})


def test_blocking_delete_after_ctrl_c_makes_no_read(server):
    with suppress(KeyboardInterrupt), Client(access=server.access) as client:
        sandbox = client.create(**BUILD)
        try:
            raise KeyboardInterrupt
        finally:
            sandbox.delete()

    assert (server.requests["GET"], server.sandboxes) == (0, {})


async def test_unreadable_response_does_not_keep_a_sandbox_from_being_deleted(client, server):
    sandbox = await client.create(**BUILD)
    server.sandboxes[sandbox.name] = {"metadata": {"resourceVersion": "1"}}

    await sandbox.delete()

    assert not server.sandboxes


@pytest.mark.parametrize("ending", ["Ctrl-C", "close"])
def test_interrupted_block_of_the_blocking_client_makes_no_read(server, ending):
    with suppress(KeyboardInterrupt), Client(access=server.access) as client, ExitStack() as stack:
        stack.enter_context(client.sandbox(until=None, **BUILD))
        if ending == "Ctrl-C":
            raise KeyboardInterrupt
        client.close()

    assert (server.requests["GET"], server.sandboxes) == (0, {})


def test_counts_stay_bounded_if_sandboxes_of_ever_new_sizes_are_left_to_a_ttl(monkeypatch):
    monkeypatch.setattr(sizing, "_MAX_SANDBOXES", 50)
    monkeypatch.setattr(sizing, "_MAX_SIZES", 10)
    counts = sizing.Sizing(None, "default")

    for number in range(200):
        metadata = {"name": f"box-{number}", "uid": str(number)}
        counts.add(Snapshot({"metadata": metadata, "spec": {"resources": {"memoryLimit": f"{number}Gi"}}}))

    assert (len(counts._uncounted), len(counts._tallies)) == (50, 10)


def test_advice_goes_to_stderr_if_the_program_has_no_handler(monkeypatch, capsys):
    monkeypatch.setattr(logging.getLogger(), "handlers", [])

    tallies.LOG.warning("reserve more")

    assert capsys.readouterr().err == "reserve more\n"
