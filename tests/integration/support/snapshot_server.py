"""The real dashboard server with hand-written snapshots, for states that a cluster cannot produce on demand."""

import asyncio
import json
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Event, Thread
from typing import Any

from sandberth.control.dashboard.rows import FIELDS
from sandberth.control.dashboard.server import DashboardServer
from sandberth.flags import Flags

Snapshot = dict[str, Any]


def a_row(name: str, **fields: Any) -> list[Any]:
    """Return the row of a node with 64 CPUs and 400 % overcommit that is a fifth full and reported two seconds ago."""
    row = {
        "name": name,
        "cpu": 64_000,
        "overcommit_percent": 400,
        "confirmed": 40_000,
        "unconfirmed": 8_000,
        "in_progress": 4_000,
        "reported": 40_000,
        "used": 12_000,
        "memory": 256 * 2**30,
        "memory_held": 64 * 2**30,
        "memory_used": 32 * 2**30,
        "sandboxes": 26,
        "starting": 1,
        "creating": 0,
        "zombies": 0,
        "report_age_seconds": 2,
        "fresh": "Reported",
        "schedulable": "Schedulable",
        "warm": 0,
        "warm_cpu": 0,
        "dedicated": False,
        "for_system": False,
        "message": "",
        **fields,
    }
    return [row[field] for field in FIELDS]


def a_placement(number: int = 1, **fields: Any) -> Snapshot:
    return {
        "number": number,
        "namespace": "team",
        "name": f"box-{number}",
        "attempt": 1,
        "node": "node-1",
        "score": 0.1875,
        "view": "reconciled",
        "sampled": 3,
        "decidedAt": "2026-11-30T12:00:00+00:00",
        "message": "node-1 has the lowest load of 3 compared",
        "candidates": [["node-1", 0.1875, "48", 2, 4], ["node-0", 0.25, "64", 0, None]],
        "rejected": {},
        **fields,
    }


def a_pool(name: str, **fields: Any) -> Snapshot:
    counts = {"desired": 9, "ready": 2, "starting": 1, "used": 4, "hits": 1200, "misses": 6}
    return {"namespace": "team", "name": name, **counts, "reason": "Filling", "hasProblem": False, **fields}


def a_snapshot(*rows: list[Any], **fields: Any) -> Snapshot:
    return {
        "process": {"version": "1.2.3", "started": "life-1", "role": "leading", "leader": "", "upSeconds": 60},
        "totals": {
            "nodes": len(rows),
            "sandboxes": 26 * len(rows),
            "starting": 1,
            "waiting": 0,
            "suspended": 0,
            "queued": 0,
            "zombies": 0,
        },
        "schedulable": {"Schedulable": len(rows)},
        "stale": {"count": 0, "names": []},
        "spread": {"cv": 0.05, "maxOverMean": 1.1, "intervalSeconds": 5.0, "history": [None, 0.4, 0.2, 0.05]},
        "view": "reconciled",
        "flags": [
            {"key": key, "value": value, "default": value, "meaning": "what it means"}
            for key, value in Flags().by_key().items()
        ],
        "nodes": {"fields": list(FIELDS), "rows": list(rows)},
        "outage": None,
        "pools": [],
        "waiting": {},
        "problems": [],
        "furtherWaits": [],
        "placements": [],
        **fields,
    }


class SnapshotServer:
    """Runs the dashboard server in a thread. `show` replaces the snapshot that it serves."""

    def __init__(self) -> None:
        self._message = json.dumps(a_snapshot()).encode()
        self._loop = asyncio.new_event_loop()
        self._server: DashboardServer | None = None
        self.port = 0

    @property
    def url(self) -> str:
        return f"http://localhost:{self.port}/"

    def show(self, snapshot: Snapshot) -> None:
        self._message = json.dumps(snapshot).encode()

    def start(self) -> None:
        """Start listening. After a restart, the server uses the same port as before."""
        self._server = DashboardServer(lambda: self._message, now_s=self._loop.time)
        self._do(self._server.start("127.0.0.1", self.port))
        self.port = self._server.port

    def stop(self) -> None:
        if self._server is not None:
            self._do(self._server.stop())
            self._server = None

    def _do(self, work: Any) -> None:
        asyncio.run_coroutine_threadsafe(work, self._loop).result(10)

    def run(self, begun: Event) -> None:
        asyncio.set_event_loop(self._loop)
        self._loop.call_soon(begun.set)
        self._loop.run_forever()
        left = asyncio.all_tasks(self._loop)
        for task in left:
            task.cancel()
        self._loop.run_until_complete(asyncio.gather(*left, return_exceptions=True))
        self._loop.close()

    def end(self) -> None:
        self.stop()
        self._loop.call_soon_threadsafe(self._loop.stop)


@contextmanager
def snapshot_server() -> Iterator[SnapshotServer]:
    server = SnapshotServer()
    begun = Event()
    thread = Thread(target=server.run, args=(begun,), daemon=True)
    thread.start()
    begun.wait(10)
    try:
        server.start()
        yield server
    finally:
        server.end()
        thread.join(10)
