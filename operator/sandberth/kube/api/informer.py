"""Keeps a Store in sync with the API server: list, watch, and relist if the watch loses its position.

Failures are counted, logged once per series and retried with backoff. Unlike kopf, the informer reports objects deleted
during a gap and survives every server error. It raises only after a restore of etcd: see `restores.py`.
"""

import asyncio
import logging
import time
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, suppress
from functools import partial
from math import inf
from random import Random

import msgspec

from sandberth.core.errors import SandberthError
from sandberth.kube.api.client import Client, Params
from sandberth.kube.api.errors import ApiError, IdleStream, Unreachable
from sandberth.kube.api.listing import PAGE_SIZE, PAGE_TIMEOUT_SECONDS, Page, decode_page, raw_key, read_page
from sandberth.kube.api.restores import RestoreCheck, WentBack, check_version, read_despite_lag
from sandberth.kube.api.retries import API_SERVER_STARTUP_SECONDS, retry_after_seconds, watch_pause
from sandberth.kube.api.store import Key, Store

LOG = logging.getLogger(__name__)
_MAX_RETRY_AFTER_SECONDS = 30.0
_SHORT_WATCH_SECONDS = 1.0
# A busy API server closes slow watches. A watch that delivered this many events is reopened without backoff.
_WORKING_EVENTS = 50
_ROLLBACK_CHECK_SECONDS = 2.0
_MAX_REPORTED = 1000
# The API server sends a bookmark about 2 s before a watch's timeout, so this is the shortest watch that gets one.
_REPLAY_SECONDS = 3
_MIN_OBJECTS_FOR_REPLAY = 1000  # Fewer are listed before that bookmark would arrive.


class _Event(msgspec.Struct):
    type: str
    object: msgspec.Raw


class _Metadata(msgspec.Struct, rename="camel"):
    uid: str = ""
    namespace: str = ""
    name: str = ""
    resource_version: str = ""


class _Header(msgspec.Struct):
    """The metadata of a bookmark, or of an object that cannot be decoded."""

    metadata: _Metadata


_EVENTS = msgspec.json.Decoder(_Event)
_HEADERS = msgspec.json.Decoder(_Header)


class BrokenStream(SandberthError):  # noqa: N818 - The name describes the event, so it needs no "Error" suffix.
    """A watch sent an error or unreadable data. Changes may be missing, so a relist is needed."""


class Informer[T]:
    """Lists and watches one collection, and keeps its objects in a store.

    The counters only grow. `decode` converts one object's JSON for the store. An object that fails to decode is counted
    in `undecodable` and skipped; its earlier version stays.
    """

    def __init__(
        self,
        client: Client,
        path: str,
        store: Store[T],
        decode: Callable[[bytes], T],
        *,
        params: Params | None = None,
        rng: Random | None = None,
        page_size: int = PAGE_SIZE,
        idle_seconds: float = 90.0,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.store = store
        self.lists = 0
        self.errors = 0
        self.undecodable = 0
        self._client = client
        self.path = path
        self._decode = decode
        self._params = dict(params or {})
        self._rng = rng or Random()
        self._page_size = page_size
        self._idle_seconds = idle_seconds
        self._clock = clock
        self._position: str | None = None  # The resourceVersion to watch from. None means that a list is needed first.
        self._failures = 0  # The number of list or watch requests that have failed in a row.
        self._was_unreachable = False
        self._unreachable_at = -inf
        self._synced = asyncio.Event()
        self.obstacle: str | None = None  # The reason why list requests fail, or None while they succeed.
        self._failing_since: float | None = None
        self.is_unserved = False  # True if listing fails because the API server does not know the resource.
        self._active_at = clock()
        self._reported: set[str] = set()

    @property
    def is_synced(self) -> bool:
        """Whether one complete list has been applied to the cache."""
        return self._synced.is_set()

    async def synced(self) -> None:
        """Return once one complete list has been applied to the cache."""
        await self._synced.wait()

    def start_at(self, version: int) -> None:
        """Skip the first list, because the store already holds a complete one with this resourceVersion."""
        self.store.bookmark(version)
        self._position = str(version)
        self._synced.set()

    async def catch_up(self) -> None:
        """Wait until every change stored before this call is in the cache. Raises the errors of `read`.

        Only a complete list or a watch without gaps advances the store's version, so either is proof enough.
        """
        try:
            version = await self._newest_version()
        except WentBack:
            await self.read()  # It tells a restore from a lagging server.
            return
        if self.store.resource_version < version and len(self.store) >= _MIN_OBJECTS_FOR_REPLAY:
            with suppress(SandberthError, TimeoutError):
                await self._replay_until(version)
        if self.store.resource_version < version:
            await self.read()

    async def _replay_until(self, version: int) -> None:
        """Open a second, short watch, because the first may lag, or get no bookmark for a minute."""
        if self._position is None:
            return
        lines = self._open_watch(self._position, timeout_seconds=_REPLAY_SECONDS)
        async with asyncio.timeout(_REPLAY_SECONDS), aclosing(lines):
            async for line in lines:
                if line:
                    self._apply_event(line)
                if self.store.resource_version >= version:
                    return

    def seconds_since_activity(self) -> float:
        """Return the time since the last watch line, list or error response."""
        return self._clock() - self._active_at

    def seconds_without_list(self) -> float:
        """Return how long the informer has needed a new list without getting one, or 0 if it needs none."""
        return 0.0 if self._failing_since is None else self._clock() - self._failing_since

    @property
    def has_lasting_obstacle(self) -> bool:
        """Whether `obstacle` has lasted for longer than a restart of the API server can explain."""
        seconds_since_outage = self._clock() - self._unreachable_at
        return min(self.seconds_without_list(), seconds_since_outage) >= API_SERVER_STARTUP_SECONDS

    @property
    def is_unanswered(self) -> bool:
        """Whether the last failed request got no response."""
        return self._was_unreachable

    async def run(self) -> None:
        """List and watch until cancelled. Raises WentBack."""
        while True:
            try:
                if self._position is None:
                    self._position = await self.read()
                    await self._watch(self._position)
                else:
                    await self._resume_watch(self._position)
            except WentBack:
                raise
            except IdleStream:
                # List again, because a silent watch may have a dead connection. Do not count a failure: an idle API
                # server may just be sending no bookmark events.
                LOG.debug("The watch of %s was silent for %g s; listing again.", self.path, self._idle_seconds)
                self._position = None
                self._failures = 0
            except Exception as error:  # noqa: BLE001 - The informer must keep running after any error.
                await self._recover(error)

    async def _resume_watch(self, position: str) -> None:
        """Resume a watch, and concurrently check that the API server's resourceVersion has not fallen below `position`.

        Checking first would be slow: a busy server ends watches and can take two seconds to return its newest version.
        """
        checking = asyncio.create_task(self._check_rollback())
        watching = asyncio.create_task(self._watch(position))
        try:
            await asyncio.wait((checking, watching), return_when=asyncio.FIRST_COMPLETED)
            if checking.done():
                await checking
            await watching
        except WentBack:
            # Let a list tell a restore from a lagging server. Asking only for the version again could miss a restore,
            # because new writes raise it meanwhile.
            self._position = None
        finally:
            checking.cancel()
            watching.cancel()
            await asyncio.gather(checking, watching, return_exceptions=True)

    async def _recover(self, error: Exception) -> None:
        """Decide whether a new list is needed after an error, then wait for the backoff delay."""
        self.errors += 1
        self._failures += 1
        if isinstance(error, ApiError):
            self._active_at = self._clock()
        is_unreachable = isinstance(error, Unreachable)
        if self._was_unreachable and not is_unreachable:
            # Even an error response shows that the outage is over, so reset the backoff. After an outage, a watch often
            # gets 410 Gone, and the new list should then follow quickly.
            self._failures = 1
        self._was_unreachable = is_unreachable
        if is_unreachable:
            self._unreachable_at = self._clock()
        # After a long time without any event, only a new list shows whether the watch has missed changes.
        is_silent = self.seconds_since_activity() >= self._idle_seconds
        if is_silent or not _keeps_position(error):
            self._position = None
        if self._position is None:
            self.is_unserved = isinstance(error, ApiError) and error.not_found
            what = "it is not served: are the CRDs installed?" if self.is_unserved else str(error)
            self.obstacle = f"{self.path} cannot be read: {what}"
            if self._failing_since is None:
                self._failing_since = self._clock()
        pause = max(watch_pause(self._failures, self._rng), min(retry_after_seconds(error), _MAX_RETRY_AFTER_SECONDS))
        level = logging.WARNING if self._failures == 1 else logging.DEBUG
        is_bug = not isinstance(error, SandberthError)
        LOG.log(level, "The stream of %s broke (%s); next try in %.1f s.", self.path, error, pause, exc_info=is_bug)
        await asyncio.sleep(pause)

    async def read(self) -> str:
        """Apply one consistent list to the store, page by page, and return its resourceVersion.

        Raises ApiError, Unreachable, BrokenStream or WentBack.
        """
        passed = self.store.resource_version
        restore = RestoreCheck(self.store, self.path)
        return await read_despite_lag(partial(self._read_once, passed, restore))

    async def _read_once(self, passed: int, restore: RestoreCheck) -> str:
        items: list[T] = []
        params: dict[str, str | int] = {**self._params, "limit": self._page_size}
        while True:
            page = await self._page(params)
            self._active_at = self._clock()
            decoded = (self._listed_item(raw) for raw in page.items or ())
            items += (item for item in decoded if item is not None)
            if not page.metadata.continue_token:
                break
            params["continue"] = page.metadata.continue_token
        version = self._checked_version(page, passed)
        for item in items:
            restore.check(self.store.key_of(item))
        self.store.replace(items, version)
        self.lists += 1
        self.obstacle = None
        self._failing_since = None
        self.is_unserved = False
        self._synced.set()
        return page.metadata.resource_version

    def _listed_item(self, raw: msgspec.Raw) -> T | None:
        """Reuse the cached object if it is unchanged, so that a new list does not double the cache."""
        with suppress(msgspec.MsgspecError):
            key = raw_key(raw)
            cached = self.store.get(key.uid)
            if cached is not None and self.store.key_of(cached) == key:
                return cached
        return self._decoded_or_known(bytes(raw))

    async def _page(self, params: Params, *, timeout_seconds: float = PAGE_TIMEOUT_SECONDS) -> Page:
        content = await read_page(self._client, self.path, params, timeout_seconds=timeout_seconds)
        try:
            return decode_page(content)
        except msgspec.MsgspecError as error:
            raise BrokenStream(f"no list: {error}") from error

    async def _newest_version(self, *, timeout_seconds: float = PAGE_TIMEOUT_SECONDS) -> int:
        """Return the API server's newest resourceVersion. Raises WentBack if the cache has seen a higher one."""
        passed = self.store.resource_version
        page = await self._page({**self._params, "limit": 1}, timeout_seconds=timeout_seconds)
        return self._checked_version(page, passed)

    async def _check_rollback(self) -> None:
        """Raise WentBack if the server's resourceVersion is older than the watch's, which would then get no events."""
        try:
            await self._newest_version(timeout_seconds=_ROLLBACK_CHECK_SECONDS)
        except WentBack:
            raise
        except SandberthError as error:
            # Log the failed version check only at debug level, because the watch fails too and logs the cause.
            LOG.debug("The newest version of %s is not known: %s", self.path, error)

    def _checked_version(self, page: Page, passed: int) -> int:
        """Return a list's resourceVersion. Raises WentBack if it is below `passed`, which the cache had reached."""
        version = _number(page.metadata.resource_version)
        check_version(self.path, version, known=passed)
        return version

    def _open_watch(self, position: str, *, timeout_seconds: int) -> AsyncGenerator[bytes]:
        params: dict[str, str | int] = {
            **self._params,
            "resourceVersion": position,
            "allowWatchBookmarks": "true",
            "timeoutSeconds": timeout_seconds,
        }
        return self._client.watch_lines(self.path, params, idle_seconds=self._idle_seconds)

    async def _watch(self, position: str) -> None:
        """Follow the changes after `position` until the server ends the watch."""
        opened_at = self._clock()
        lines = self._open_watch(position, timeout_seconds=self._rng.randint(240, 300))
        events = 0
        try:
            async with aclosing(lines):
                async for line in lines:
                    self._active_at = self._clock()
                    if line:
                        self._position = self._apply_event(line)
                        events += 1
        finally:
            was_short = self._clock() - opened_at < _SHORT_WATCH_SECONDS
            if events >= (_WORKING_EVENTS if was_short else 1):
                self._failures = 0
        if was_short and events < _WORKING_EVENTS:
            raise Unreachable("GET", self.path, EOFError("the watch ended at once"))
        self._failures = 0
        if was_short:
            await asyncio.sleep(watch_pause(1, self._rng))

    def _apply_event(self, line: bytes) -> str:
        """Apply one watch event to the store, and return its resourceVersion."""
        try:
            event = _EVENTS.decode(line)
            content = bytes(event.object)
            if event.type == "ERROR":
                raise BrokenStream(str(ApiError.from_status(msgspec.json.decode(content, type=dict))))
            header = _HEADERS.decode(content).metadata
            version = _number(header.resource_version)
        except msgspec.MsgspecError as error:
            raise BrokenStream(f"no event: {error}") from error
        if event.type != "BOOKMARK":
            key = Key(header.uid, header.namespace, header.name, version)
            if event.type == "DELETED":
                self._apply_deletion(key, content)
            elif not self.store.has_seen(key) and (item := self._decoded_or_known(content)) is not None:
                self.store.observe(item)
        self.store.bookmark(version)
        return header.resource_version

    def _apply_deletion(self, key: Key, content: bytes) -> None:
        if self.store.last_state_listener is not None:  # Otherwise decoding would be wasted.
            with suppress(Exception):  # An unreadable object is deleted all the same.
                self.store.observe(self._decode(content), deleted=True)
        self.store.end(key)

    def _decoded_or_known(self, content: bytes) -> T | None:
        """Return the decoded object, or its cached version if decoding fails.

        Returning the cached version keeps a list from reporting the object as deleted.
        """
        try:
            return self._decode(content)
        except Exception as error:  # noqa: BLE001 - One invalid object must not stop the watch.
            problem = str(error)
        self.undecodable += 1
        try:
            metadata = _HEADERS.decode(content).metadata
        except msgspec.MsgspecError:
            metadata = _Metadata(name="(unreadable)")
        label = f"{metadata.namespace}/{metadata.name}"
        if label not in self._reported and len(self._reported) < _MAX_REPORTED:
            self._reported.add(label)
            LOG.warning("An object of %s cannot be read and is left out: %s: %s", self.path, label, problem)
        return self.store.get(metadata.uid)


def _keeps_position(error: Exception) -> bool:
    """Return whether the watch can resume at its position because no event was lost."""
    if isinstance(error, BrokenStream) or not isinstance(error, SandberthError):
        return False
    return not isinstance(error, ApiError) or (error.is_transient and not error.gone)


def _number(resource_version: str) -> int:
    if not (resource_version.isascii() and resource_version.isdecimal()):
        raise BrokenStream(f"the resourceVersion {resource_version!r} is not a number")
    return int(resource_version)
