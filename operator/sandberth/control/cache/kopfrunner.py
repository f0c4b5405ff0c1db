"""Runs kopf, set up so that it writes nothing and keeps nothing for an object.

The controllers use only `on.event` handlers: the others write annotations or finalizers for each object.
"""

import asyncio
import itertools
import logging
import random
from collections.abc import Callable, Collection, Iterable, Iterator
from pathlib import Path
from typing import Any

import kopf

# kopf does not export these classes, but `spawn_tasks` needs them.
from kopf._core.reactor.inventory import ResourceMemories, ResourceMemory

from sandberth.control.cache.kopfsession import session_for
from sandberth.control.cache.streams import Streams
from sandberth.control.settings import Settings
from sandberth.kube import names
from sandberth.kube.api.kubeconfig import ClusterAccess
from sandberth.kube.api.listing import PAGE_SIZE
from sandberth.kube.api.retries import pause_seconds

# A watch that is silent this long counts as dead. The server sends a bookmark about once a minute.
IDLE_SECONDS = 70.0
_ENDING_SECONDS = 1.0
_ENDING_ROUNDS = 10
_KOPF_FOLDER = str(Path(kopf.__file__).parent)


class _Endless:
    """Endless retry delays, because kopf exits when they run out."""

    def __iter__(self) -> Iterator[float]:
        rng = random.Random()
        for failures in itertools.count(1):
            yield pause_seconds(failures, rng, first=0.1, longest=1.0)


class _Everything(Collection[Any]):
    """Matches every task, so that kopf does not cancel other components' tasks when it stops."""

    def __contains__(self, _: object) -> bool:
        return True

    def __iter__(self) -> Iterator[Any]:
        return iter(())

    def __len__(self) -> int:
        return 0


class _NoDiffs(kopf.DiffBaseStorage):
    """Keeps no last-handled state: without changing handlers nothing reads it."""

    def build(self, **_: Any) -> kopf.BodyEssence:
        return kopf.BodyEssence()

    def fetch(self, **_: Any) -> None:
        return None

    def store(self, **_: Any) -> None:
        return None


class _NoProgress(kopf.ProgressStorage):
    """Keeps no handling progress: `on.event` has none."""

    def fetch(self, **_: Any) -> None:
        return None

    def store(self, **_: Any) -> None:
        return None

    def purge(self, **_: Any) -> None:
        return None

    def touch(self, **_: Any) -> None:
        return None

    def clear(self, *, essence: kopf.BodyEssence) -> kopf.BodyEssence:
        return essence


class _NoMemories(ResourceMemories):
    """Keeps nothing between two events of an object: kopf would keep it forever after a missed delete."""

    async def recall(self, raw_body: kopf.RawBody, **_: Any) -> ResourceMemory:  # noqa: ARG002
        return ResourceMemory()


def settings_for(settings: Settings) -> kopf.OperatorSettings:
    """Return kopf's settings: no writes, no peering, no scanning, and retries without end."""
    result = kopf.OperatorSettings()
    result.persistence.diffbase_storage = _NoDiffs()
    result.persistence.progress_storage = _NoProgress()
    result.persistence.consistency_timeout = 0
    result.persistence.finalizer = "no finalizer"  # no object can carry this name, so kopf never tries to remove it
    result.posting.enabled = False
    result.scanning.disabled = True
    result.peering.standalone = True
    result.queueing.worker_limit = None
    result.queueing.idle_timeout = 0.01  # Stop idle workers quickly, because each keeps its last object in memory.
    result.queueing.exit_timeout = 1
    result.watching.inactivity_timeout = IDLE_SECONDS
    result.watching.chunk_size = PAGE_SIZE
    result.watching.server_timeout = 300
    result.watching.connect_timeout = 10
    result.watching.field_selectors["", "v1", "configmaps"] = (
        f"metadata.namespace={settings.namespace},metadata.name={names.FLAGS_CONFIGMAP}"
    )
    result.networking.request_timeout = 30
    result.networking.error_backoffs = _Endless()
    result.process.ultimate_exiting_timeout = None  # kopf may restart, so it must not kill the process
    return result


async def run(
    streams: Streams,
    handlers: Iterable[Callable[[kopf.OperatorRegistry], None]],
    access: ClusterAccess,
    settings: Settings,
    *,
    started: Callable[[], None],
    listed: Callable[[str], None],
    stop: asyncio.Event | None = None,
) -> None:
    """Run the watches until cancelled or `stop`. Some server responses stop kopf; it can then be run again.

    `started` is called once kopf has set its signal handlers, which are not wanted here.
    """
    logging.getLogger("kopf.objects").setLevel(logging.WARNING)
    registry = kopf.OperatorRegistry()
    for register in handlers:
        register(registry)

    @kopf.on.login(registry=registry)
    async def login(**_: Any) -> kopf.AiohttpSession:
        # kopf closes the session and logs in again after a 401.
        token = await asyncio.to_thread(access.tokens.reread)
        session = session_for(access, token, streams.stores, listed)
        return kopf.AiohttpSession(server=access.server, aiohttp_session=session)

    tasks = await kopf.spawn_tasks(
        registry=registry,
        memories=_NoMemories(),
        settings=settings_for(settings),
        stop_flag=stop,
        standalone=True,
        clusterwide=True,
        # kopf needs the identity only for peering, but its default looks up a user name, which a container may lack.
        identity="sandberth",  # type: ignore[arg-type]
    )
    started()
    try:
        await kopf.run_tasks(tasks, ignored=_Everything())
    finally:
        await _end_rest()


async def _end_rest() -> None:
    """Cancel kopf's leftover tasks, or old watches would keep running after a restart."""
    for _ in range(_ENDING_ROUNDS):
        rest = {task for task in asyncio.all_tasks() if _is_kopfs(task)}
        if not rest:
            return
        for task in rest:
            task.cancel()
        await asyncio.wait(
            rest, timeout=_ENDING_SECONDS
        )  # Cancel repeatedly, because a watch may mistake a cancellation for a lost connection.


def _is_kopfs(task: "asyncio.Task[Any]") -> bool:
    code = getattr(task.get_coro(), "cr_code", None)
    return code is not None and code.co_filename.startswith(_KOPF_FOLDER)
