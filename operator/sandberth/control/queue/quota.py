"""Queues of Sandboxes that exceed their namespace's quota.

A change that could help retries the first one. When it is admitted or removed, the next is retried.
"""

from collections.abc import Callable, Iterator


class QuotaQueues:
    """One queue for each namespace. `try_now` retries a Sandbox at once."""

    def __init__(self, try_now: Callable[[str], None]) -> None:
        self._try_now = try_now
        # Namespace -> UIDs in retry order -> message and time of the rejection.
        self._queues: dict[str, dict[str, tuple[str, float]]] = {}

    def __len__(self) -> int:
        return sum(map(len, self._queues.values()))

    def messages(self, namespace: str, since_s: float) -> Iterator[tuple[str, str]]:
        """Yield UID and message of the rejections since then, newest first."""
        queue = self._queues.get(namespace, {})
        return ((uid, message) for uid, (message, at_s) in reversed(queue.items()) if at_s >= since_s)

    def rejected(self, namespace: str, uid: str, message: str, now_s: float) -> None:
        """Move a Sandbox to the back, because smaller ones may still fit."""
        queue = self._queues.setdefault(namespace, {})
        queue.pop(uid, None)
        queue[uid] = message, now_s

    def retry_first(self, namespace: str) -> None:
        """Retry the first Sandbox, after a Pod of this namespace ended or was admitted."""
        queue = self._queues.get(namespace)
        if queue:
            self._try_now(next(iter(queue)))

    def left(self, namespace: str, uid: str) -> None:
        """Remove a Sandbox that was admitted or rejected for another reason, and retry the next."""
        queue = self._queues.get(namespace)
        if queue is None or uid not in queue:
            return
        del queue[uid]
        if queue:
            self.retry_first(namespace)
        else:
            del self._queues[namespace]

    def gone(self, uid: str) -> None:
        """Remove a deleted Sandbox whose namespace is not known."""
        for namespace in [name for name, queue in self._queues.items() if uid in queue]:
            self.left(namespace, uid)
