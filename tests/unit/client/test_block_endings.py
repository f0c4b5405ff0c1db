"""Tests what the end of a `with` block deletes and raises, after an error, an outage or the client's close."""

import asyncio
import signal
import subprocess
import sys
from contextlib import AsyncExitStack, ExitStack

import pytest

from sandberth import ApiError, AsyncClient, Client, Forbidden
from tests.unit.client.sandbox_server import sandbox_server

FIELDS = {"image": "busybox", "cpu": "100m", "memory": "32Mi"}
OUTAGE = (503, "ServiceUnavailable")
SHORT_TIMEOUT_SECONDS = 0.5


@pytest.fixture
def server():
    with sandbox_server() as server:
        yield server


def blocking_map(server, items, **options):
    with Client(access=server.access, request_timeout=SHORT_TIMEOUT_SECONDS) as client:
        return client.map(lambda _, item: item, items, **FIELDS, **options)


def asynchronous_map(server, items, **options):
    async def echo(_, item):
        return item

    async def main():
        async with AsyncClient(access=server.access, request_timeout=SHORT_TIMEOUT_SECONDS) as client:
            return await client.map(echo, items, **FIELDS, **options)

    return asyncio.run(main())


BOTH_CLIENTS = pytest.mark.parametrize("run_map", [blocking_map, asynchronous_map])


@pytest.mark.slow
@BOTH_CLIENTS
def test_outage_during_the_delete_costs_no_result_and_is_logged(server, run_map, caplog):
    server.failures["DELETE"] = OUTAGE

    assert run_map(server, "ab") == ["a", "b"]
    assert caplog.text.count("is left to expire") == 2


@BOTH_CLIENTS
def test_refused_delete_ends_a_batch_before_sandboxes_pile_up(server, run_map):
    server.failures["DELETE"] = (403, "Forbidden")

    with pytest.raises(Forbidden):
        run_map(server, range(100), limit=4)
    assert server.most_sandboxes <= 4


@pytest.mark.slow
@BOTH_CLIENTS
@pytest.mark.parametrize("options", [{"shutdown_policy": "Retain"}, {"keep_alive": None}, {"name": "mine"}], ids=str)
def test_outage_during_the_delete_is_raised_if_the_sandbox_stays_or_has_a_chosen_name(server, run_map, options):
    server.failures["DELETE"] = OUTAGE

    with pytest.raises(ApiError, match="503"):
        run_map(server, "a", **options)


@pytest.mark.slow
@BOTH_CLIENTS
def test_rejected_login_during_the_delete_is_raised(server, run_map):
    server.failures["DELETE"] = (401, "Unauthorized")

    with pytest.raises(ApiError, match="401"):
        run_map(server, "a")


def gather_with_an_error_during_a_create(server, **fields):
    async def rollout(client):
        async with client.sandbox(until=None, **FIELDS, **fields):
            await asyncio.Event().wait()

    async def fail():
        await asyncio.to_thread(server.is_hanging.wait)
        raise ValueError("a bug in one rollout")

    async def main():
        async with AsyncClient(access=server.access) as client:
            await asyncio.gather(rollout(client), fail())

    server.hanging.add("POST")
    with pytest.raises(ValueError, match="a bug"):
        asyncio.run(main())


def test_block_that_outlives_its_client_deletes_its_sandbox_when_the_event_loop_ends(server):
    gather_with_an_error_during_a_create(server)

    assert server.most_sandboxes == 1
    assert not server.sandboxes


def test_end_of_the_event_loop_spares_somebody_elses_sandbox_with_the_chosen_name(server):
    server.sandboxes["theirs"] = {"metadata": {"name": "theirs", "uid": "other", "resourceVersion": "1"}}

    gather_with_an_error_during_a_create(server, name="theirs")

    assert "theirs" in server.sandboxes


async def test_closing_an_async_client_leaves_the_sandbox_of_an_open_block(server):
    client = AsyncClient(access=server.access)
    notebook = AsyncExitStack()

    async with client:
        sandbox = await notebook.enter_async_context(client.sandbox(**FIELDS))
    assert sandbox.name in server.sandboxes
    async with client:
        await notebook.aclose()

    assert not server.sandboxes
    assert server.requests["DELETE"] == 1


def test_closing_a_blocking_client_deletes_the_sandbox_of_an_open_block_once(server):
    with ExitStack() as stack, Client(access=server.access) as client:
        stack.enter_context(client.open(**FIELDS))

    assert not server.sandboxes
    assert server.requests["DELETE"] == 1


INTERRUPTED_PROGRAM = """
import asyncio, signal, sys
from sandberth import AsyncClient
from sandberth.kube.api.kubeconfig import ClusterAccess

async def main():
    client = AsyncClient(access=ClusterAccess(sys.argv[1]))
    await client.close()  # A close before the block must not count.
    async with client.sandbox(image="busybox", cpu="100m", memory="32Mi"):
        pass

signal.signal(signal.SIGINT, signal.default_int_handler)
asyncio.run(main())
"""


@pytest.mark.slow
def test_second_ctrl_c_exits_without_waiting_for_the_api_server(server):
    server.hanging |= {"POST", "DELETE"}
    with subprocess.Popen([sys.executable, "-c", INTERRUPTED_PROGRAM, server.access.server]) as program:
        assert server.is_hanging.wait(60)
        program.send_signal(signal.SIGINT)
        with pytest.raises(subprocess.TimeoutExpired):
            program.wait(0.5)

        program.send_signal(signal.SIGINT)

        assert program.wait(20) != 0  # A delete would hang for 30 s.
    assert server.requests["DELETE"] == 0
