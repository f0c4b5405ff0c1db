"""Keeps a replica within 1 GiB, socket buffers included. The module has no I/O.

A peer can fill an idle connection's buffers at any moment. So a connection reserves the most that it can hold, before
it gets those buffers. The two budgets leave about 170 MiB for the program and the lists.
"""

from collections.abc import Hashable
from dataclasses import dataclass, field

KIB = 2**10
MIB = 2**20

ACCEPTED_BYTES = 24 * KIB  # A connection that is not served yet has its task, and one small buffer.
TLS_BYTES = 384 * KIB  # Two sockets with two buffers each, and a chunk in each direction.
HTTP_BYTES = 1024 * KIB  # The same, and aiohttp's headers and buffers.
WIDENING_BYTES = 640 * KIB  # What the two buffers towards a distant host gain for a long transfer.


@dataclass(slots=True)
class Budget:
    """Bytes that callers reserve. The last third is kept for those who stay within `basic_share_bytes`."""

    total_bytes: int
    basic_share_bytes: int
    used_bytes: int = 0
    _held: dict[Hashable, int] = field(default_factory=dict)

    def reserve(self, holder: Hashable, size_bytes: int, *, is_optional: bool = False) -> bool:
        """Return whether there was room. What is optional only makes a stream faster, and gets only the first half."""
        held_bytes = self._held.get(holder, 0) + size_bytes
        if is_optional:
            limit_bytes = self.total_bytes // 2
        elif held_bytes <= self.basic_share_bytes:
            limit_bytes = self.total_bytes
        else:
            limit_bytes = self.total_bytes * 2 // 3
        if self.used_bytes + size_bytes > limit_bytes:
            return False
        self.used_bytes += size_bytes
        self._held[holder] = held_bytes
        return True

    def release(self, holder: Hashable, size_bytes: int) -> None:
        self.used_bytes -= size_bytes
        if rest_bytes := self._held.pop(holder, 0) - size_bytes:
            self._held[holder] = rest_bytes


def budget_for_accepting() -> Budget:
    return Budget(total_bytes=144 * MIB, basic_share_bytes=16 * ACCEPTED_BYTES)


def budget_for_serving() -> Budget:
    return Budget(total_bytes=704 * MIB, basic_share_bytes=4 * MIB)
