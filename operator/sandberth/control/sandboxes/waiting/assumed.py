"""Remembers the assumed Sandboxes: those that have left the queue with a node, until their first write has succeeded.

If that write fails, as during an election in etcd, the Sandbox gets its position back. But others wait behind it
meanwhile, so this stops once the writes in its namespace have been failing for a few seconds. This module does no I/O.
"""

from sandberth.control.sandboxes.waiting.backlog import Entry

_MAX_FAILING_SECONDS = 10.0  # This outlasts an election in etcd.
_FAILURES_FORGOTTEN_SECONDS = 300.0


class AssumedSandboxes:
    def __init__(self) -> None:
        self._entries: dict[str, Entry] = {}  # By the Sandbox's UID.
        self._failing_since_s: dict[str, float] = {}  # By namespace.

    def __contains__(self, uid: str) -> bool:
        return uid in self._entries

    def add(self, entry: Entry) -> None:
        self._entries[entry.ticket.uid] = entry

    def forget(self, uid: str) -> None:
        self._entries.pop(uid, None)

    def count_success(self, uid: str, namespace: str) -> None:
        self.forget(uid)
        self._failing_since_s.pop(namespace, None)

    def count_failure(self, uid: str, now_s: float) -> None:
        self._failing_since_s = {
            namespace: since_s
            for namespace, since_s in self._failing_since_s.items()
            if now_s - since_s < _FAILURES_FORGOTTEN_SECONDS
        }
        self._failing_since_s.setdefault(self._entries[uid].ticket.namespace, now_s)

    def keeps_failing(self, namespace: str, now_s: float) -> bool:
        seconds = now_s - self._failing_since_s.get(namespace, now_s)
        return _MAX_FAILING_SECONDS < seconds < _FAILURES_FORGOTTEN_SECONDS

    def entry_at(self, uid: str, time_s: float) -> Entry | None:
        """Return the entry with which a Sandbox may return to the queue at this time, or None if it is too late."""
        entry = self._entries.get(uid)
        if entry is None:
            return None
        since_s = self._failing_since_s.get(entry.ticket.namespace, time_s)
        return entry if time_s - since_s <= _MAX_FAILING_SECONDS else None
