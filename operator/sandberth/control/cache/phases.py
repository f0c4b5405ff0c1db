"""How many Sandboxes are in each phase, and since when those without a place have been waiting, by reason.

Kept as the stream of Sandboxes goes, so that a look costs nothing per Sandbox.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from itertools import islice

from sandberth.control.cache.streams import CachedSandbox

_AT_ONCE = 10  # waits of one reason that are told of in one go


class PhaseCounts:
    """The phases and the waits of all Sandboxes; it listens to their store.

    A wait begins when it is first seen, by our own clock: a process that has just started knows no older one.
    """

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self.phases: Counter[str] = Counter()
        self._waits: dict[str, dict[str, float]] = {}  # reason -> UID -> since when, the longest wait first
        self._untold: dict[str, dict[str, float]] = {}  # of these, those that nobody has been told of

    def changed(self, old: CachedSandbox | None, new: CachedSandbox | None) -> None:
        """Take in one change of one Sandbox."""
        old_phase, old_reason = ("", "") if old is None else (old.phase, old.waits_for)
        new_phase, new_reason = ("", "") if new is None else (new.phase, new.waits_for)
        if old_phase != new_phase:
            if old_phase:
                self.phases[old_phase] -= 1
            if new_phase:
                self.phases[new_phase] += 1
        if old_reason == new_reason:
            return
        if old is not None and old_reason:
            del self._waits[old_reason][old.uid]
            self._untold[old_reason].pop(old.uid, None)
        if new is not None and new_reason:
            since_s = self._now_s()
            self._waits.setdefault(new_reason, {})[new.uid] = since_s
            self._untold.setdefault(new_reason, {})[new.uid] = since_s

    def waiting(self) -> Iterator[tuple[str, int, float]]:
        """Return reason, number and the longest wait in seconds of the Sandboxes that wait, 0 where none does now."""
        for reason, waits in self._waits.items():
            oldest = next(iter(waits.values()), None)
            yield reason, len(waits), 0.0 if oldest is None else self._now_s() - oldest

    def overdue(self, seconds: float) -> list[tuple[str, str]]:
        """Return UID and reason of the untold waits of at least `seconds`: the longest first, a few of each reason."""
        now_s = self._now_s()
        found: list[tuple[str, str]] = []
        for reason, waits in self._untold.items():
            for uid, since_s in islice(waits.items(), _AT_ONCE):
                if now_s - since_s < seconds:
                    break
                found.append((uid, reason))
        return found

    def told(self, uid: str, reason: str) -> None:
        """Somebody has been told of this wait."""
        self._untold[reason].pop(uid, None)
