"""Keeps a replica within its 1 GiB, socket buffers included, and decides who pays for a shortage.

Each connection has an account. A peer can fill a receive buffer faster than Python can look, so that counts in full,
even while it is empty. A send queue or a parser grows only by the gateway's own doing, so it counts as it is.

A receive buffer must hold what a host sends in a round trip. So it starts small, and grows while data flows. A Sandbox
may use a share of what is still free for that, which falls as the replica fills.

For example, a process of 128 MiB leaves a limit of 800 MiB for the accounts, and a capacity of 736 MiB:

    accounts   what happens
    256 MiB    480 are free, so a Sandbox's share is 30. Its download's buffer grows from 32 KiB to 8 MiB.
    720 MiB    The share is 1 MiB. A Sandbox that has used it gives back the buffers that it no longer needs.
    740 MiB    The replica is full. A review frees 4 MiB, in the least harmful way.
    780 MiB    That has failed, so the Sandboxes that hold most get no new connections. The others still do.
    810 MiB    Streams of the Sandbox that holds most are cut, until 800 are left.
"""

import socket
from collections import Counter
from collections.abc import Callable, Hashable, Iterator
from dataclasses import dataclass, field
from itertools import accumulate, takewhile

from sandberth.gateway import sockets
from sandberth.gateway.sockets import FIRST_FAR_BUFFER_BYTES, KIB, MIB, MIN_BUFFER_BYTES

LIMIT_BYTES = 928 * MIB  # The rest of 1 GiB is for what grows between two reviews.
MAX_UNSEEN_BYTES = 8 * KIB  # A connection may send this much before it must be measured again.
_RESERVE_BYTES = 64 * MIB  # Between the capacity and the limit.
_REVIEW_STEP_BYTES = 16 * MIB  # A review takes long, so a full replica repeats it only after growing by this much.
_SOCKET_BYTES = 4 * KIB + MAX_UNSEEN_BYTES  # The first part is for the kernel's own structures.
_BASIC_BYTES = 2 * (_SOCKET_BYTES + FIRST_FAR_BUFFER_BYTES)  # So much of an account is outside its Sandbox's share.
_SHARES = 16
_MAX_BUFFER_BYTES = 8 * MIB


@dataclass(eq=False, slots=True)
class Buffer:
    socket: socket.socket
    size_bytes: int
    max_bytes: int = _MAX_BUFFER_BYTES
    passed_bytes: int = 0  # In this second.

    def shrink(self) -> None:
        self.size_bytes = MIN_BUFFER_BYTES
        sockets.set_buffer(self.socket, MIN_BUFFER_BYTES)


@dataclass(eq=False, slots=True)
class Account:
    sandbox: Hashable
    buffers: list[Buffer]  # The receive buffer of each socket.
    cut: Callable[[], None]
    is_named: bool = False  # Whether the connection has named a listed host.
    parser_bytes: int = 0
    held_bytes: int = 0
    age_seconds: int = 0


@dataclass(slots=True)
class Memory:
    """Only a review cuts anything. It runs each second, and through `call_soon` if memory runs short."""

    call_soon: Callable[[Callable[[], None]], object]
    max_accounts: int  # Descriptors may run out before memory does.
    accounts: set[Account] = field(default_factory=set)
    held_bytes: int = 0
    capacity_bytes: int = 0
    _held_by: Counter[Hashable] = field(default_factory=Counter)
    _share_used_by: Counter[Hashable] = field(default_factory=Counter)
    _much_bytes: int = 0  # The Sandboxes that hold this much or more have half of all that is held.
    _review_at_bytes: int = 0
    _is_full: bool = False

    def open(self, account: Account) -> bool:
        """Return whether there is room for a new connection."""
        if (self._is_full or len(self.accounts) >= self.max_accounts) and self._holds_much(account):
            return False
        self.accounts.add(account)
        self.measure(account)
        return True

    def close(self, account: Account) -> None:
        self.accounts.discard(account)
        self._book(account, 0)

    def measure(self, account: Account) -> None:
        if account in self.accounts:  # One that was cut still runs until the loop's next round.
            sockets_bytes = sum(_SOCKET_BYTES + sockets.held_bytes(each.socket) for each in account.buffers)
            self._book(account, account.parser_bytes + sockets_bytes)
        if self.held_bytes > self._review_at_bytes:
            self._review_at_bytes += _REVIEW_STEP_BYTES
            self.call_soon(self._review)

    def note_traffic(self, account: Account, buffer: Buffer, passed_bytes: int) -> None:
        """Quadruple a buffer once half of its size has passed in a second. That keeps it ahead of TCP's slow start."""
        buffer.passed_bytes += passed_bytes
        if 2 * buffer.passed_bytes > buffer.size_bytes:
            # The other half of the room is for the Sandbox's next download.
            size_bytes = min(4 * buffer.size_bytes, buffer.max_bytes, self._room_for(account) // 2)
            if size_bytes > buffer.size_bytes:
                buffer.size_bytes = size_bytes
                sockets.enlarge_buffer(buffer.socket, size_bytes)
        self.measure(account)

    def start_second(self, process_bytes: int) -> None:
        """Take back the buffers of finished downloads from each Sandbox that would lack room for a new one."""
        self.capacity_bytes = LIMIT_BYTES - _RESERVE_BYTES - process_bytes
        for account in self.accounts:
            account.age_seconds += 1
            lacks_room = self._room_for(account) < 2 * _MAX_BUFFER_BYTES
            for buffer in account.buffers:
                is_oversized = buffer.size_bytes > max(8 * buffer.passed_bytes, MIN_BUFFER_BYTES)
                # If only its reader has paused, a smaller buffer would drop packets, and their sender would back off.
                if lacks_room and is_oversized and not sockets.has_input(buffer.socket):
                    buffer.shrink()
                buffer.passed_bytes = 0
        self._review()

    def _review(self) -> None:
        self._review_at_bytes = 2 * LIMIT_BYTES  # Measuring must not ask for another review meanwhile.
        for account in self.accounts:
            self.measure(account)
        sizes = sorted(self._held_by.values(), reverse=True)
        totals = zip(sizes, accumulate(sizes), strict=True)
        self._much_bytes = next((size for size, total in totals if 2 * total >= self.held_bytes), 0)
        # 1. Take back enlarged buffers, which only slows their streams down.
        for account in self._largest_while_above(self.capacity_bytes):
            for buffer in (each for each in account.buffers if each.size_bytes > MIN_BUFFER_BYTES):
                buffer.shrink()
                self.measure(account)
        # 2. Drop connections that have not named a listed host, except a neighbour's that is just about to.
        for account in self._largest_while_above(self.capacity_bytes):
            if not account.is_named and (account.age_seconds > 1 or self._holds_much(account)):
                self.close(account)
                account.cut()
        # 3. Refuse new connections of those who hold most.
        self._is_full = self.held_bytes > self.capacity_bytes
        # 4. Cut running streams.
        for account in self._largest_while_above(self.capacity_bytes + _RESERVE_BYTES):
            self.close(account)
            account.cut()
        self._review_at_bytes = max(self.capacity_bytes, self.held_bytes + _REVIEW_STEP_BYTES)

    def _largest_while_above(self, goal_bytes: int) -> Iterator[Account]:
        """Yield accounts until the goal is met: first those of the Sandbox that holds most, and its largest first."""
        if self.held_bytes > goal_bytes:
            ranked = sorted(self.accounts, key=lambda each: (self._held_by[each.sandbox], each.held_bytes))
            yield from takewhile(lambda _: self.held_bytes > goal_bytes, reversed(ranked))

    def _holds_much(self, account: Account) -> bool:
        return self._held_by[account.sandbox] >= self._much_bytes

    def _room_for(self, account: Account) -> int:
        return (self.capacity_bytes - self.held_bytes) // _SHARES - self._share_used_by[account.sandbox]

    def _book(self, account: Account, held_bytes: int) -> None:
        self.held_bytes += held_bytes - account.held_bytes
        self._held_by[account.sandbox] += held_bytes - account.held_bytes
        self._share_used_by[account.sandbox] += max(held_bytes, _BASIC_BYTES) - max(account.held_bytes, _BASIC_BYTES)
        account.held_bytes = held_bytes
        if not self._held_by[account.sandbox]:
            del self._held_by[account.sandbox], self._share_used_by[account.sandbox]
