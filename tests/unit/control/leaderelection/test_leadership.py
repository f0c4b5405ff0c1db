"""Tests that only the leader may write, and that the client blocks writes without leadership."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import pytest

from sandberth.control.leaderelection.leadership import Leadership, NotLeading
from sandberth.kube.api.client import Client
from tests.support.scripted_server import scripted_server, stream

WATCHED = """
import sys, threading, time
from sandberth.control.leaderelection.leadership import Leadership, clock
from sandberth.control.leaderelection.watchdog import start_watchdog
leadership = Leadership(uses_election=True)
leadership.extend(clock() + 3600)
start_watchdog(leadership)
print("begun", flush=True)
if sys.argv[1] == "ends":
    leadership.end()
leadership.extend(clock() + 0.4)
time.sleep(1.5 if sys.argv[1] == "ends" else 100)
"""


def test_replica_is_always_the_leader_if_leader_election_is_disabled() -> None:
    leadership = Leadership(uses_election=False, now_s=lambda: 1e12)

    leadership.check()

    assert leadership.holds


def test_replica_stops_being_the_leader_when_its_lease_renewal_deadline_passes() -> None:
    now_s = 10.0
    leadership = Leadership(uses_election=True, now_s=lambda: now_s)
    with pytest.raises(NotLeading):
        leadership.check()

    leadership.extend(20.0)
    now_s = 19.9
    leadership.check()
    now_s = 20.0

    with pytest.raises(NotLeading):
        leadership.check()


def test_replica_cannot_extend_its_leadership_after_the_leadership_has_ended() -> None:
    leadership = Leadership(uses_election=True, now_s=lambda: 0.0)
    leadership.extend(20.0)

    leadership.end()
    leadership.extend(40.0)

    assert not leadership.holds


async def test_api_client_of_a_replica_that_is_not_the_leader_blocks_writes_and_allows_reads() -> None:
    leadership = Leadership(uses_election=True)
    async with scripted_server() as server, Client(server.access, before_write=leadership.check) as client:
        for method in ("POST", "PUT", "PATCH", "DELETE"):
            with pytest.raises(NotLeading):
                await client.request(method, "/api/v1/pods", body={})
        server.answer({"kind": "PodList"})

        assert await client.get("/api/v1/pods") == {"kind": "PodList"}
        with pytest.raises(NotLeading):
            # A standby replica must not write even if an earlier read has left a connection to the API server open.
            await client.post("/api/v1/pods", {})

        assert [request.method for request in server.seen] == ["GET"]


async def test_api_write_is_blocked_if_leadership_expires_while_the_write_waits_for_a_connection() -> None:
    now_s = 0.0
    leadership = Leadership(uses_election=True, now_s=lambda: now_s)
    leadership.extend(10.0)
    async with (
        scripted_server() as server,
        Client(server.access, connections=1, before_write=leadership.check) as client,
    ):
        server.requests.append(stream(server, then="hang"))
        held = asyncio.create_task(client.get("/api/v1/pods"))
        await server.until_seen(1)
        write = asyncio.create_task(client.post("/api/v1/pods", {}))
        await asyncio.sleep(0)

        now_s = 11.0
        held.cancel()

        with pytest.raises(NotLeading):
            await write
        server.answer({"kind": "PodList"})
        assert await client.get("/api/v1/pods") == {"kind": "PodList"}, "the connection is free again"
        assert [request.method for request in server.seen] == ["GET", "GET"]


@pytest.mark.slow
@pytest.mark.parametrize(("how", "code"), [("expires", 1), ("ends", 0)])
def test_watchdog_kills_a_leader_that_stops_renewing_its_lease_but_not_one_that_has_stepped_down(
    how: str, code: int
) -> None:
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[4] / "operator")}

    done = subprocess.run(
        [sys.executable, "-c", WATCHED, how], capture_output=True, text=True, check=False, timeout=90, env=environment
    )

    assert done.stdout == "begun\n"
    assert done.returncode == code
    assert ("was not renewed in time" in done.stderr) == (code == 1)
