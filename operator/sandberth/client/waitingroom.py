"""Tells a Sandbox that waits for its turn from one that cannot start, and limits both kinds of wait.

A batch or an evaluation is often larger than the cluster, and a full cluster must not fail any of its work. A wait for
room may therefore last a day, and does not count towards the limit for the start. A limit that the user sets covers
both.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from itertools import count
from math import inf

from sandberth.client.errors import Forbidden
from sandberth.client.fields import SandboxFields
from sandberth.client.milestones import obstacle_of
from sandberth.client.room import is_full_quota, is_too_large, lacks_only_room
from sandberth.client.sandbox import AsyncSandbox
from sandberth.core.errors import SandberthError
from sandberth.kube.api.retries import backoff_seconds
from sandberth.kube.names import PlacedReason

MAX_ROOM_SECONDS = 86_400.0
_WARNING_SECONDS = 30.0
_MIN_STEP_SECONDS = 0.01
# What decides which nodes suit a Sandbox, among its fields and in its Pod template.
_DEMAND_FIELDS = (
    *("cpu", "min_cpu", "memory", "memory_limit", "ephemeral_storage", "extended"),
    *("architecture", "node_selector", "tolerations", "runtime_class_name"),
)
_DEMAND_POD_KEYS = ("resources", "nodeSelector", "affinity", "tolerations", "runtimeClassName")


class StartTimeoutError(SandberthError):
    """A Sandbox has not started in time. The message names the cause and the remedy."""

    def __init__(self, seconds: float, obstacle: str, option: str) -> None:
        super().__init__(
            f"the Sandbox has not started after {seconds:g} s: {obstacle}. If it only needs more time, raise {option}"
        )
        self.seconds = seconds


def _demand_of(fields: SandboxFields) -> str:
    """Return a text that is equal for Sandboxes which ask the same of a node, whatever their images."""
    template = fields.get("template") or {}
    pod = template.get("spec") or template  # `map` also takes a bare pod spec.
    # A manifest's template can have any form. The cluster will reject a wrong one, and name the field.
    lists = [pod[key] for key in ("initContainers", "containers") if isinstance(pod.get(key), list)]
    sizes = [each.get("resources") for containers in lists for each in containers if isinstance(each, dict)]
    of_sandbox = [fields.get(key) for key in _DEMAND_FIELDS]
    of_pod = [pod.get(key) for key in _DEMAND_POD_KEYS]
    return repr((of_sandbox, of_pod, sizes))


class WaitingRoom(ABC):
    """The starting Sandboxes of one batch or run. A subclass words the warnings, each of which is given once."""

    def __init__(self, *, timeout_seconds: float | None, timeout_option: str, max_start_seconds: float) -> None:
        """`timeout_seconds` is the user's limit for a whole wait, if any, and `timeout_option` is what sets it."""
        self.timeout_seconds = timeout_seconds
        self.timeout_option = timeout_option
        self.max_start_seconds = max_start_seconds
        self.lack_of_room: dict[str, str] = {}
        """For each demand, the newest message about nodes, if that says that they only lack room."""
        self._has_warned_of_room = False
        self._has_warned_of_size = False

    @property
    def limit_text(self) -> str:
        return "a day" if self.timeout_seconds is None else f"{self.timeout_seconds:g} s"

    async def note_long_wait(self, cause: str) -> None:
        if not self._has_warned_of_room:
            self._has_warned_of_room = True
            await self.warn_of_room(cause)

    def note_too_large(self, obstacle: str) -> None:
        """Warn at once. The Sandbox fails only later, because a larger node may still join."""
        if not self._has_warned_of_size:
            self._has_warned_of_size = True
            self.warn_of_size(obstacle)

    @abstractmethod
    async def warn_of_room(self, cause: str) -> None:
        """Say that Sandboxes wait for room, with one remedy."""

    @abstractmethod
    def warn_of_size(self, obstacle: str) -> None:
        """Say that a Sandbox is too large for every node, or for the whole quota."""

    @abstractmethod
    def with_shrinking_advice(self, cause: str) -> str:
        """Add how to reserve less to the message of a Sandbox that is too large."""


class Wait:
    """The time that it takes to get one Sandbox."""

    def __init__(self, room: WaitingRoom) -> None:
        self.on_lack_of_room: Callable[[], object] = lambda: None
        self.obstacle = ""
        """Why the Sandbox has not started, with the remedy."""
        self.max_start_seconds = room.max_start_seconds
        """The limit for the time in which it does not wait for room."""
        self._room = room
        self._start_seconds = 0.0
        self._room_seconds = 0.0
        self._demand = ""
        self._message = ""

    @property
    def room_seconds(self) -> float:
        return self._room_seconds

    def within_timeout(self, seconds: float) -> float:
        """Shorten a pause that would end after the user's limit."""
        limit_seconds = inf if self._room.timeout_seconds is None else self._room.timeout_seconds
        seconds_left = limit_seconds - self._start_seconds - self._room_seconds
        return max(_MIN_STEP_SECONDS, min(seconds, seconds_left))

    def begin(self, fields: SandboxFields) -> None:
        """Note the Sandbox whose statuses follow."""
        self._demand = _demand_of(fields)
        self._message = ""

    async def create_within_quota(self, create: Callable[[], Awaitable[AsyncSandbox]]) -> AsyncSandbox:
        """Repeat `create` while a quota on the number of Sandboxes is full. Raises StartTimeoutError."""
        tries = count(1)
        while True:
            try:
                return await create()
            except Forbidden as error:
                if not is_full_quota(error):
                    raise
                seconds = self.within_timeout(backoff_seconds(next(tries), first_seconds=0.5, max_seconds=10))
                await asyncio.sleep(seconds)
                await self.count_lack_of_room(seconds, str(error))

    async def count_status(self, seconds: float, sandbox: AsyncSandbox) -> None:
        """Add time in which the Sandbox had its present status. Raises StartTimeoutError."""
        status = sandbox.status
        reason, message = obstacle_of(status)
        cause = message or reason
        lacks_room = lacks_only_room(status)
        if reason == PlacedReason.NO_ELIGIBLE_NODE:
            # The operator checks only the first of equal Sandboxes again. The others still say that no node suits
            # them after an autoscaler has added some, so the newest message among them counts for all.
            shared = self._room.lack_of_room
            if message != self._message:
                shared[self._demand] = cause if lacks_room else ""
            if not lacks_room and shared.get(self._demand):
                lacks_room = True
                cause = shared[self._demand]
        self._message = message
        is_oversized = is_too_large(message)
        sandbox.is_wait_explained = lacks_room or is_oversized
        if lacks_room:
            await self.count_lack_of_room(seconds, cause)
            return
        self.obstacle = cause
        if is_oversized:
            self.obstacle = self._room.with_shrinking_advice(cause)
            self._room.note_too_large(self.obstacle)
        self._start_seconds += seconds
        self._check(self._start_seconds, self.max_start_seconds)

    async def count_lack_of_room(self, seconds: float, cause: str) -> None:
        """Add time in which others held the room. Raises StartTimeoutError."""
        self.obstacle = cause
        self._room_seconds += seconds
        self.on_lack_of_room()
        self._check(self._room_seconds, MAX_ROOM_SECONDS)
        if self._room_seconds >= _WARNING_SECONDS:
            await self._room.note_long_wait(cause)

    def _check(self, seconds: float, limit_seconds: float) -> None:
        if self._room.timeout_seconds is not None:
            seconds = self._start_seconds + self._room_seconds
            limit_seconds = self._room.timeout_seconds
        if seconds >= limit_seconds:
            raise StartTimeoutError(limit_seconds, self.obstacle, self._room.timeout_option)
