"""Buffers undelivered changes, at most one for each Sandbox, so that a slow reader costs little memory."""

import asyncio
from typing import Any, Literal, NamedTuple

Change = Literal["ADDED", "MODIFIED", "DELETED"]


class WatchEvent(NamedTuple):
    change: Change
    body: dict[str, Any]


class Changes:
    """A FIFO queue of Sandbox watch events. A new event for a Sandbox is merged into its queued event."""

    def __init__(self) -> None:
        # For each Sandbox UID, the watch event that the caller has not read yet.
        self._pending: dict[str, WatchEvent] = {}
        self._wakeup = asyncio.Event()

    def put(self, old: dict[str, Any] | None, new: dict[str, Any] | None) -> None:
        """Queue the change of a Sandbox from `old` to `new`. `old` is None if it is new, `new` if it was deleted."""
        body = new or old or {}
        uid = body["metadata"]["uid"]
        is_known = old is not None  # Whether the reader has already been told of this Sandbox.
        if uid in self._pending:
            is_known = self._pending[uid].change != "ADDED"
        if new is not None:
            self._pending[uid] = WatchEvent("MODIFIED" if is_known else "ADDED", new)
        elif is_known:
            self._pending[uid] = WatchEvent("DELETED", body)
        else:
            # Drop the event: the Sandbox was created and deleted before the reader learned of it.
            self._pending.pop(uid, None)
        self.wake()

    def wake(self) -> None:
        """Wake a caller that waits in `next`, even if no change is queued."""
        self._wakeup.set()

    async def next(self) -> WatchEvent | None:
        """Wait for the oldest change. Return None if woken without one."""
        if not self._pending:
            await self._wakeup.wait()
        self._wakeup.clear()
        if not self._pending:
            return None
        oldest_uid = next(iter(self._pending))
        return self._pending.pop(oldest_uid)
