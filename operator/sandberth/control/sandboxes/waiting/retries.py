"""Decides how long a Sandbox pauses after a rejection or an error, and ends such a pause early."""

from typing import NamedTuple

from sandberth.control.cache.cluster import State
from sandberth.control.queue.workqueue import WorkQueue
from sandberth.control.sandboxes.reconcile.notes import NotesBySandbox
from sandberth.control.sandboxes.reconcile.work import Work
from sandberth.control.scheduling.attempt import OpenRequest
from sandberth.core.errors import SandberthError
from sandberth.kube.api.retries import failure_of, pause_after, retry_after_seconds
from sandberth.kube.names import PlacedReason


class FailedReconciles(NamedTuple):
    in_a_row: int = 0
    retry_at_s: float = 0.0


class RetryTimers:
    def __init__(self, state: State, notes: NotesBySandbox, queue: WorkQueue[str]) -> None:
        self._state = state
        self._notes = notes
        self._queue = queue
        self._errors: dict[str, FailedReconciles] = {}  # By the Sandbox's UID.

    # --- rejected Pods ---

    def pause_after_rejection(self, work: Work, reason: PlacedReason) -> float:
        """Count a rejection, and return in how many seconds to try again."""
        return work.notes.backoff.count_rejection(reason, work.sandbox.spec.fingerprint, work.now_s, self._state.rng)

    def end_backoff(self, uid: str, reason: PlacedReason) -> None:
        """Retry a Sandbox now if it is in backoff for `reason`. Callers use this when that obstacle is gone."""
        notes = self._notes.get(uid)
        if notes is not None and notes.backoff.shorten(reason, self._state.now_s()):
            self._queue.add(uid)

    def retry_within_quota(self, uid: str, after_seconds: float, *, resets_backoff: bool) -> None:
        if (notes := self._notes.get(uid)) is not None:
            if resets_backoff:
                notes.backoff.forget_rejections()
            notes.backoff.shorten(PlacedReason.QUOTA_EXCEEDED, self._state.now_s() + after_seconds)
        self._queue.add_after(uid, after_seconds)

    # --- failed requests ---

    def pause_after_create(self, request: OpenRequest | None, error: SandberthError) -> float:
        """Count a create that got no response, and return in how many seconds to repeat it."""
        self._state.metrics.retries.labels("create", failure_of(error)).inc()
        tries = 1 if request is None else request.tries
        pause = pause_after(error, tries, self._state.rng)
        if request is not None and retry_after_seconds(error):
            request.not_before_s = self._state.now_s() + pause
        return pause

    def pause_after_reconcile(self, uid: str, error: SandberthError) -> float:
        """Count a failed reconcile, and return in how many seconds to repeat it."""
        self._state.metrics.retries.labels("sandbox", failure_of(error)).inc()
        count = self.errors_of(uid).in_a_row + 1
        pause = pause_after(error, count, self._state.rng)
        self._errors[uid] = FailedReconciles(count, self._state.now_s() + pause)
        return pause

    def errors_of(self, uid: str) -> FailedReconciles:
        return self._errors.get(uid, FailedReconciles())

    def forget_errors(self, uid: str) -> None:
        self._errors.pop(uid, None)

    def retry_for_node(self, uid: str) -> None:
        """Retry a Sandbox, but not during its pause after an error, or each failed write would cause the next."""
        self._queue.add_after(uid, self.errors_of(uid).retry_at_s - self._state.now_s())
