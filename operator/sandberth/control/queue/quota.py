"""Queues of Sandboxes that exceed their namespace's quota.

A change that could help retries the first one. When it is admitted or removed, the next is retried.
"""

from collections.abc import Callable


class QuotaQueues:
    """One queue for each namespace. `try_now` retries a Sandbox at once."""

    def __init__(self, try_now: Callable[[str], None]) -> None:
        self._try_now = try_now
        self._lines: dict[str, dict[str, None]] = {}  # namespace -> UIDs in retry order

    def __len__(self) -> int:
        return sum(map(len, self._lines.values()))

    def refused(self, namespace: str, uid: str) -> None:
        """Move a Sandbox to the back, because smaller ones may still fit."""
        line = self._lines.setdefault(namespace, {})
        line.pop(uid, None)
        line[uid] = None

    def room(self, namespace: str) -> None:
        """Retry the first Sandbox, after a Pod of this namespace ended or was admitted."""
        line = self._lines.get(namespace)
        if line:
            self._try_now(next(iter(line)))

    def left(self, namespace: str, uid: str) -> None:
        """Remove a Sandbox that was admitted or rejected for another reason, and retry the next."""
        line = self._lines.get(namespace)
        if line is None or uid not in line:
            return
        del line[uid]
        if line:
            self.room(namespace)
        else:
            del self._lines[namespace]

    def gone(self, uid: str) -> None:
        """Remove a deleted Sandbox whose namespace is not known."""
        for namespace in [name for name, line in self._lines.items() if uid in line]:
            self.left(namespace, uid)
