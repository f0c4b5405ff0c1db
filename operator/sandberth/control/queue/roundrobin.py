"""Provides a FIFO queue that serves tenants (namespaces) round-robin."""

from collections import deque
from collections.abc import Callable, Hashable


class RoundRobinQueue[K: Hashable]:
    """Queues keys so that one tenant's backlog does not delay the others."""

    def __init__(self) -> None:
        # Each tenant has its own queue. The order of the dict is the round-robin order.
        self._queues: dict[str, deque[K]] = {}

    def __len__(self) -> int:
        return sum(map(len, self._queues.values()))

    def push(self, key: K, tenant: str) -> None:
        self._queues.setdefault(tenant, deque()).append(key)

    def next_tenant(self, is_ready: Callable[[str], bool]) -> str | None:
        """Return the tenant whose turn it is. One that is not ready is passed over, and keeps its place."""
        return next((tenant for tenant in self._queues if is_ready(tenant)), None)

    def pop(self, tenant: str) -> K:
        """Remove and return a tenant's oldest key."""
        queue = self._queues.pop(tenant)
        key = queue.popleft()
        if queue:
            # Reinserting the tenant moves it to the end of the round-robin order.
            self._queues[tenant] = queue
        return key
