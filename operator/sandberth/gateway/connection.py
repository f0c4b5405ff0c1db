"""One connection from a Sandbox: the host that it may reach, and the memory that it holds."""

import asyncio
import socket
from contextlib import suppress
from dataclasses import dataclass, field

from sandberth.gateway import metrics, sockets
from sandberth.gateway.budget import MIB, WIDENING_BYTES, Budget
from sandberth.gateway.callers import Caller, Callers
from sandberth.gateway.lookups import Resolver
from sandberth.gateway.rules import Reach

OPENING_SECONDS = 30.0  # The limit for each wait before a host is named. Afterwards there is none.
_LONG_TRANSFER_BYTES = MIB // 2
_MAX_HARMLESS_WAIT_SECONDS = 2  # A client may give up after a few seconds, and its Sandbox must learn why.


@dataclass(frozen=True, slots=True)
class Replica:
    """What all connections share."""

    callers: Callers
    reach: Reach
    resolver: Resolver
    budget: Budget


@dataclass(eq=False, slots=True)
class Connection:
    replica: Replica
    caller: Caller
    near: socket.socket  # The socket to the Sandbox. That to the host is called `far`.
    port: int
    task: asyncio.Task[None] = field(init=False)  # Cancelling it resets the connection.
    _reserved_bytes: int = 0
    _relayed_bytes: int = 0
    _is_wide: bool = False

    async def reserve(self, size_bytes: int) -> None:
        """Wait until the replica has memory for this connection, and give it its buffers."""
        waited_seconds = 0
        while not self.replica.budget.reserve(self.caller, size_bytes):
            if waited_seconds == _MAX_HARMLESS_WAIT_SECONDS:
                self.replica.callers.note_shortage(self.caller)
            with metrics.WAITING.track_inprogress():
                await self.replica.callers.next_second()
            waited_seconds += 1
        self._reserved_bytes += size_bytes
        sockets.size_buffers(self.near, sockets.NARROW_BYTES)

    def close(self) -> None:
        self.near.close()
        self.replica.budget.release(self.caller, self._reserved_bytes)

    async def addresses_of(self, text: str) -> list[str]:
        """Return the addresses to dial for the host that the Sandbox names. Raises Refused, or OSError without any.

        Only these are dialled, so a second answer for the name cannot lead elsewhere.
        """
        callers = self.replica.callers
        name = callers.admit(self.caller, text)
        if self.task.done() or self.caller.entry is None:
            raise ConnectionAbortedError
        self.caller.connections[self.task] = name  # From here on, a narrower list ends the connection.
        found = await self.replica.resolver.addresses(name, self.caller.entry.uid)
        if addresses := self.replica.reach.addresses(name, self.port, found):
            return addresses
        why = "is private, blocked or on another port than 80 and 443, and no endpoint of the gateway"
        raise callers.refuse(self.caller, f"{name}:{self.port} {why}")

    async def pace(self, count: int) -> None:
        """Count bytes that are about to be relayed, and wait for the caller's turn."""
        self._relayed_bytes += count
        await self.replica.callers.pace_bytes(self.caller, count)

    def widen_if_long(self, far: socket.socket) -> None:
        """Give a long transfer the buffers that a distant host needs, if the replica has memory to spare."""
        if self._is_wide or self._relayed_bytes < _LONG_TRANSFER_BYTES or self.task.done():
            return
        if self.replica.budget.reserve(self.caller, WIDENING_BYTES, is_optional=True):
            self._is_wide = True
            self._reserved_bytes += WIDENING_BYTES
            with suppress(OSError):  # aiohttp closes its socket as soon as it has the whole response.
                sockets.size_buffers(far, sockets.WIDE_BYTES)
