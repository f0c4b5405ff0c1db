"""Provides a FIFO queue that serves tenants (namespaces) round-robin."""

from collections import deque
from collections.abc import Callable, Hashable
from typing import Generic, TypeVar

K = TypeVar("K", bound=Hashable)


class RoundRobinQueue(Generic[K]):
    """Queues keys so that one tenant's backlog does not delay the others."""

    def __init__(self) -> None:
        # Each tenant (a namespace) has its own queue. The order of the dict is the round-robin order.
        self._parts: dict[str, deque[K]] = {}

    def __len__(self) -> int:
        return sum(map(len, self._parts.values()))

    def push(self, key: K, tenant: str) -> None:
        self._parts.setdefault(tenant, deque()).append(key)

    def next_tenant(self, is_ready: Callable[[str], bool]) -> str | None:
        """Return the tenant whose turn it is. One that is not ready is passed over, and keeps its place."""
        return next(filter(is_ready, self._parts), None)

    def pop(self, tenant: str) -> K:
        """Remove and return a tenant's oldest key."""
        part = self._parts.pop(tenant)
        key = part.popleft()
        if part:
            # Reinserting the tenant (a namespace) moves it to the end of the round-robin order.
            self._parts[tenant] = part
        return key
