"""Who comes next: the oldest of each tenant, tenant after tenant, so that nobody waits behind another's thousands."""

from collections import deque
from collections.abc import Hashable
from typing import Generic, TypeVar

K = TypeVar("K", bound=Hashable)


class RoundRobinQueue(Generic[K]):
    """Keys in the order in which their turns come; how long one tenant's part is makes no difference to the others."""

    def __init__(self) -> None:
        self._parts: dict[str, deque[K]] = {}  # in the order of their turns
        self._length = 0

    def __len__(self) -> int:
        return self._length

    def push(self, key: K, tenant: str) -> None:
        """Have a key wait behind the others of its tenant."""
        self._parts.setdefault(tenant, deque()).append(key)
        self._length += 1

    def pop(self) -> K:
        """Take the oldest key of the tenant whose turn it is. Raises IndexError where nobody waits."""
        if not self._length:
            raise IndexError("nobody waits")
        tenant = next(iter(self._parts))
        part = self._parts.pop(tenant)
        key = part.popleft()
        if part:
            self._parts[tenant] = part  # its next turn comes after everyone else's
        self._length -= 1
        return key
