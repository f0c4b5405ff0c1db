"""Watches the Sandboxes of one namespace for waiting callers.

All waiters share one watch, which runs only while there are waiters. For a single name the watch selects that name, so
the API server does not send each change to every client. The watch starts at the current version, so the namespace is
never listed. Each waiter reads its Sandbox first, and again if changes may have been missed.
"""

import asyncio
import logging
import time
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass
from random import Random
from typing import Any, Final

import msgspec

from sandberth.client.requests import Requests
from sandberth.client.tasks import cancel
from sandberth.core.errors import SandberthError
from sandberth.kube.api.client import Client as Connection
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.api.paths import sandbox_path
from sandberth.kube.api.retries import watch_pause
from sandberth.kube.names import SANDBOXES

LOG = logging.getLogger(__name__)
_SHORT_WATCH_SECONDS = 1.0


class _Metadata(msgspec.Struct, rename="camel"):
    name: str = ""
    resource_version: str = ""


class _Header(msgspec.Struct):
    metadata: _Metadata


class _Event(msgspec.Struct):
    type: str
    object: msgspec.Raw


_EVENTS = msgspec.json.Decoder(_Event)
_HEADERS = msgspec.json.Decoder(_Header)


class ReadAgain:
    """Tells a waiting caller to read its Sandbox again, because the watch may have missed changes."""


@dataclass(frozen=True, slots=True)
class Gone:
    """Tells a waiting caller that its Sandbox was deleted at the resourceVersion `version`."""

    version: int


READ_AGAIN: Final = ReadAgain()
Update = ReadAgain | Gone | dict[str, Any]


class _LostPosition(Exception):  # noqa: N818
    pass


class Mailbox:
    """Holds the latest update of one Sandbox until a waiting caller takes it."""

    def __init__(self) -> None:
        self._update: Update | None = None
        self._error: SandberthError | None = None
        self._arrival = asyncio.Event()

    async def next(self) -> Update:
        """Wait for the next update. Raises the error that ended the watch permanently."""
        await self._arrival.wait()
        if self._error is not None:
            raise self._error
        update = self._update or READ_AGAIN
        self._update = None
        self._arrival.clear()
        return update

    def put(self, update: Update) -> None:
        """Store an update for the waiting caller. It replaces an unread update, unless that one is READ_AGAIN."""
        if not isinstance(self._update, ReadAgain):
            self._update = update
        self._arrival.set()

    def fail(self, error: SandberthError) -> None:
        """Make the waiting caller raise `error`, which has ended the watch permanently."""
        self._error = error
        self._arrival.set()


class Follower:
    """Runs one shared watch on the Sandboxes of a namespace and delivers updates to waiting callers."""

    def __init__(self, requests: Requests, namespace: str) -> None:
        self._requests = requests
        self._namespace = namespace
        self._path = sandbox_path(namespace)
        self._mailboxes: dict[str, list[Mailbox]] = {}
        self._task: asyncio.Task[None] | None = None
        self._position: str | None = None  # The resourceVersion from which the watch resumes.
        self._only: str | None = None  # If the open watch is limited to one Sandbox, this is that Sandbox's name.
        self._narrow = asyncio.Timeout(None)
        self.last_error: str | None = None  # The error that keeps the watch from connecting, or None.
        self._rng = Random()

    @asynccontextmanager
    async def subscribe(self, name: str) -> AsyncIterator[Mailbox]:
        """Yield a mailbox that receives the updates of the named Sandbox.

        The first update, READ_AGAIN, tells the caller to read the Sandbox itself. It is sent once the watch is certain
        to deliver every later change.
        """
        mailbox = Mailbox()
        self._mailboxes.setdefault(name, []).append(mailbox)
        if self._task is None or self._task.done():
            self._position = None
            self._task = asyncio.create_task(self._run())
        elif self._position is not None:
            if self._only not in {None, name}:
                self._only = None
                # The open watch covers only one Sandbox, and not the one requested now. End the watch, so that it is
                # reopened for the whole namespace.
                self._narrow.reschedule(0)
            mailbox.put(READ_AGAIN)
        try:
            yield mailbox
        finally:
            self._mailboxes[name].remove(mailbox)
            if not self._mailboxes[name]:
                del self._mailboxes[name]
            if not self._mailboxes:
                await self.stop()

    async def stop(self) -> None:
        task = self._task
        self._task = None
        if task is not None:
            await cancel(task)

    def _each(self) -> list[Mailbox]:
        return [mailbox for mailboxes in self._mailboxes.values() for mailbox in mailboxes]

    async def _run(self) -> None:
        """Watch Sandboxes until cancelled. If the API server rejects the watch, every waiting caller gets the error."""
        try:
            connection = await self._requests.connection()
            failures = 0
            while True:
                await asyncio.sleep(watch_pause(failures, self._rng) if failures else 0)
                began = time.monotonic()
                try:
                    if self._position is None:
                        self._position = await self._current_version()
                        for mailbox in self._each():
                            mailbox.put(READ_AGAIN)
                    self.last_error = None
                    if await self._watch_until_widened(connection):
                        continue
                except (_LostPosition, Unreachable, ApiError) as error:
                    self.last_error = str(error)
                    LOG.debug("The watch of %s broke: %s", self._path, error)
                    if isinstance(error, _LostPosition) or (isinstance(error, ApiError) and error.gone):
                        self._position = None
                    elif isinstance(error, ApiError) and error.is_definite_refusal:
                        raise
                was_short = time.monotonic() - began < _SHORT_WATCH_SECONDS
                failures = failures + 1 if was_short else 0
        except SandberthError as error:
            for mailbox in self._each():
                mailbox.fail(self._requests.translated(error, "watch", SANDBOXES, self._namespace, ""))

    async def _current_version(self) -> str:
        async def send(connection: Connection) -> bytes:
            return await connection.list(self._path, {"limit": 1}, timeout_seconds=None)

        page = await self._requests.send("list", SANDBOXES, self._namespace, send)
        return str(msgspec.json.decode(page, type=_Header).metadata.resource_version)

    async def _watch_until_widened(self, connection: Connection) -> bool:
        """Deliver changes until the server ends the watch, or a single-name watch must cover more names."""
        if len(self._mailboxes) == 1:
            (self._only,) = self._mailboxes
        try:
            async with asyncio.timeout(None) as self._narrow:
                await self._watch(connection)
        except TimeoutError:
            return True
        finally:
            self._only = None
        return False

    async def _watch(self, connection: Connection) -> None:
        """Deliver the changes after the last seen resourceVersion until the server ends the watch."""
        params: dict[str, str | int] = {
            "resourceVersion": self._position or "",
            "allowWatchBookmarks": "true",
            "timeoutSeconds": self._rng.randint(240, 300),
        }
        if self._only is not None:
            params["fieldSelector"] = f"metadata.name={self._only}"
        async with aclosing(connection.watch_lines(self._path, params)) as lines:
            async for line in lines:
                self._deliver(line)

    def _deliver(self, line: bytes) -> None:
        try:
            event = _EVENTS.decode(line)
            if event.type == "ERROR":
                raise _LostPosition(bytes(event.object).decode("utf-8", "replace"))
            header = _HEADERS.decode(bytes(event.object)).metadata
            mailboxes = self._mailboxes.get(header.name, ())
            if event.type != "BOOKMARK" and mailboxes:
                is_gone = event.type == "DELETED"
                update = Gone(int(header.resource_version)) if is_gone else msgspec.json.decode(bytes(event.object))
                for mailbox in mailboxes:
                    mailbox.put(update)
        except (msgspec.MsgspecError, ValueError) as error:
            raise _LostPosition(str(error)) from error
        self._position = header.resource_version
