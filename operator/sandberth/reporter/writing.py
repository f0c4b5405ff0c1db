"""Writes reports in a reliable order: epochs are claimed by compare-and-swap, and sequences are never reused.

Each NodeCapacity UID has one history. The first report claims the next epoch with a merge patch that carries the
resourceVersion, so only one of two concurrent reporters succeeds. Later reports are JSON patches that test UID and
epoch. They never change a replaced object or one that another reporter has taken over.

On the status of a custom resource the API server ignores a metadata.uid inside a merge patch, but it does check the
resourceVersion (which no two objects share), and a JSON patch may test both.
"""

import logging
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Protocol

from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import JSON, JSON_PATCH, MERGE_PATCH, capacity_path
from sandberth.reporter.capacity import Capacity, decode_capacity

LOG = logging.getLogger(__name__)
Body = dict[str, Any]
# Builds `status.report` from the newest snapshot, given the epoch and the sequence number.
Make = Callable[[int, int], Body]
# Takes method, path, body and content type, and returns the response body. Raises ApiError or Unreachable.
Send = Callable[[str, str, Any, str], Awaitable[bytes]]

_ATTEMPTS = 5
_SILENT_INTERVALS = 10
_OPTIONAL = ("capacity", "used")  # These fields must be cleared explicitly, because a merge patch keeps omitted fields.


class ReportApi(Protocol):
    """The two requests that reporting needs, each raising ApiError and Unreachable."""

    async def patch_status(self, name: str, body: Any, content_type: str) -> None:
        """Patch the status of the NodeCapacity of that name."""

    async def read(self, name: str) -> Capacity | None:
        """Return the NodeCapacity of that name by a consistent read, None if there is none."""


class Outcome(StrEnum):
    """The result of one report."""

    WRITTEN = "written"
    OUTDONE = "outdone"  # Another reporter has taken over this node with a higher epoch.
    GONE = "gone"  # the object was deleted or replaced; the watch will report it


@dataclass(slots=True)
class History:
    """This reporter's history for one NodeCapacity. Epoch 0 means that none is claimed yet."""

    epoch: int = 0
    sequence: int = 0
    highest: int = 0  # the highest epoch seen from any reporter
    other: tuple[int, int] | None = None  # The epoch and sequence number last seen from a reporter that has taken over.
    other_seen_s: float = 0.0


class Writer:
    """Sends reports; one call at a time for each object."""

    def __init__(self, api: ReportApi, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._api = api
        self._histories: dict[str, History] = {}  # What this reporter has written to each NodeCapacity, by UID.

    def knows(self, uid: str) -> bool:
        """Return whether a report to the object of that UID was ever tried."""
        return uid in self._histories

    def is_outdone(self, current: Capacity) -> bool:
        """Return whether another reporter has taken that object over, and has reported within ten of its intervals."""
        history = self._histories.get(current.uid)
        if history is None or history.other is None:
            return False
        if history.other != (current.epoch, current.sequence):
            history.other, history.other_seen_s = (current.epoch, current.sequence), self._clock()
        if self._clock() - history.other_seen_s <= _SILENT_INTERVALS * current.interval_seconds:
            return True
        LOG.info("The other reporter of node %s is silent; this one reports it again.", current.name)
        history.other, history.epoch = None, 0
        return False

    def forget(self, uid: str) -> None:
        """Drop the history of an object that is gone; UIDs never come back."""
        self._histories.pop(uid, None)

    async def write(self, seen: Capacity, make: Make) -> Outcome:
        """Write one report to this object.

        Raises ApiError or Unreachable on failure. The next call continues the history.
        """
        history = self._histories.setdefault(seen.uid, History())
        history.highest = max(history.highest, seen.epoch)
        current: Capacity | None = seen
        for attempt in range(1, _ATTEMPTS + 1):
            if current is None or current.uid != seen.uid:
                return Outcome.GONE
            if history.other is not None or self._is_overtaken(history, current):
                return Outcome.OUTDONE
            try:
                if history.epoch:
                    await self._continue(history, current, make)
                else:
                    await self._begin(history, current, make)
            except ApiError as error:
                if error.not_found:
                    return Outcome.GONE
                # A failed JSON Patch `test` and a schema or policy rejection all return 422. Read the object to tell
                # them apart.
                is_test = bool(history.epoch) and error.status == 422
                if attempt == _ATTEMPTS or not (is_test or error.conflict):
                    raise
                current = await self._api.read(seen.name)
                if is_test and current is not None and current.uid == seen.uid and not self._is_lost(history, current):
                    raise
            else:
                return Outcome.WRITTEN
        raise AssertionError("the last attempt returns or raises")

    async def _begin(self, history: History, current: Capacity, make: Make) -> None:
        """Take the next epoch with our first report."""
        epoch = max(history.highest, current.epoch) + 1
        report = {**dict.fromkeys(_OPTIONAL), **make(epoch, 1)}
        version = {"uid": current.uid, "resourceVersion": str(current.resource_version)}
        await self._api.patch_status(current.name, {"metadata": version, "status": {"report": report}}, MERGE_PATCH)
        history.epoch = history.highest = epoch
        history.sequence = 1

    async def _continue(self, history: History, current: Capacity, make: Make) -> None:
        """Send the next report of our epoch. Its sequence number is used up even without a response."""
        history.sequence += 1
        tests = (("/metadata/uid", current.uid), ("/status/report/epoch", history.epoch))
        patch = [{"op": "test", "path": path, "value": value} for path, value in tests]
        report = make(history.epoch, history.sequence)
        await self._api.patch_status(
            current.name, [*patch, {"op": "replace", "path": "/status/report", "value": report}], JSON_PATCH
        )

    def _is_overtaken(self, history: History, current: Capacity) -> bool:
        if not history.epoch or current.epoch <= history.epoch:
            return False
        history.other, history.other_seen_s = (current.epoch, current.sequence), self._clock()
        LOG.warning(
            "Another reporter has taken over node %s (epoch %d, ours was %d); this one leaves the node to it.",
            current.name,
            current.epoch,
            history.epoch,
        )
        return True

    def _is_lost(self, history: History, current: Capacity) -> bool:
        """Return whether the object lost our epoch. If its epoch is lower, a new one must be claimed."""
        history.highest = max(history.highest, current.epoch)
        if current.epoch < history.epoch:
            LOG.warning("The report of node %s has vanished or gone back; claiming a new epoch.", current.name)
            history.epoch = 0
            return True
        return current.epoch > history.epoch


class HttpReportApi:
    """`ReportApi` on top of any request function. Write responses are not decoded."""

    def __init__(self, send: Send) -> None:
        self._send = send

    async def patch_status(self, name: str, body: Any, content_type: str) -> None:
        """Patch the status of the NodeCapacity of that name."""
        await self._send("PATCH", capacity_path(name, "status"), body, content_type)

    async def read(self, name: str) -> Capacity | None:
        """Return the NodeCapacity of that name by a consistent read, None if there is none."""
        try:
            content = await self._send("GET", capacity_path(name), None, JSON)
        except ApiError as error:
            if error.not_found:
                return None
            raise
        return decode_capacity(content)
