"""Remembers the places of the Sandboxes that have left the queue for nodes, until their first write has succeeded.

If it fails, a Sandbox gets its place back. But others wait behind it meanwhile, so each namespace has only a few
seconds for all its failures in a row. This module does no I/O.
"""

from collections.abc import Hashable
from typing import Generic, TypeVar

from sandberth.control.sandboxes.waiting.backlog import Place

G = TypeVar("G", bound=Hashable)

_PATIENCE_SECONDS = 10.0  # This outlasts an election in etcd.
_FAILURES_FORGOTTEN_SECONDS = 300.0


class OpenTurns(Generic[G]):
    def __init__(self) -> None:
        self._places: dict[str, Place[G]] = {}  # By the Sandbox's UID.
        self._failing_since_s: dict[str, float] = {}  # By namespace.

    def __contains__(self, uid: str) -> bool:
        return uid in self._places

    def open(self, place: Place[G]) -> None:
        self._places[place.ticket.uid] = place

    def close(self, uid: str) -> None:
        self._places.pop(uid, None)

    def count_success(self, uid: str, namespace: str) -> None:
        self.close(uid)
        self._failing_since_s.pop(namespace, None)

    def count_failure(self, uid: str, now_s: float) -> None:
        self._failing_since_s = {
            namespace: since_s
            for namespace, since_s in self._failing_since_s.items()
            if now_s - since_s < _FAILURES_FORGOTTEN_SECONDS
        }
        self._failing_since_s.setdefault(self._places[uid].ticket.namespace, now_s)

    def keeps_failing(self, namespace: str, now_s: float) -> bool:
        seconds = now_s - self._failing_since_s.get(namespace, now_s)
        return _PATIENCE_SECONDS < seconds < _FAILURES_FORGOTTEN_SECONDS

    def place_at(self, uid: str, time_s: float) -> Place[G] | None:
        """Return the place that a Sandbox can still have back at this time."""
        place = self._places.get(uid)
        if place is None:
            return None
        since_s = self._failing_since_s.get(place.ticket.namespace, time_s)
        return place if time_s - since_s <= _PATIENCE_SECONDS else None
