"""Sends the request that creates or binds a Sandbox's Pod, and reports a missing response in the status."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from pydantic import ValidationError

from sandberth.control.cache.admissionhistory import is_avoidable
from sandberth.control.cache.cluster import State
from sandberth.control.sandboxes.placing.actions import Wait, rejected
from sandberth.control.sandboxes.reconcile.reads import Reader
from sandberth.control.sandboxes.reconcile.result import DONE, REQUEUE, Result
from sandberth.control.sandboxes.reconcile.work import Work
from sandberth.control.sandboxes.status.writer import StatusWriter
from sandberth.control.sandboxes.waiting.queues import WaitQueues
from sandberth.control.scheduling.admission import needs_non_root
from sandberth.control.scheduling.binder import Binder, NameTaken, Rejected, Unanswered, rejection_reason
from sandberth.core.errors import SandberthError
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.names import PlacedReason
from sandberth.kube.resources.pods import PodFacts

# A Pod create that is unanswered for this long is reported in the Sandbox's status. Normal creates are faster.
_REPORT_UNANSWERED_AFTER_SECONDS = 1.5
# A proxy or a webhook may swallow the creates of one Sandbox only. It holds up its queue for quota no longer than this.
_MAX_OUTAGE_SECONDS = 120.0


@dataclass(frozen=True, slots=True)
class Creates:
    _state: State
    _reader: Reader
    _binder: Binder
    _writer: StatusWriter
    _waits: WaitQueues

    async def send(self, work: Work) -> PodFacts | Wait | Result:
        """Return a placed Pod if neither it nor the Sandbox has changed meanwhile, and a Wait after a rejection."""
        try:
            pod = await self._send_once(work)
        except Rejected as answer:
            if self._learn_from_rejection(work, answer.error):
                return REQUEUE
            return rejected(rejection_reason(answer.error), answer.error.message, work.notes.placing.requirements)
        except NameTaken as taken:
            return rejected(PlacedReason.POD_NAME_TAKEN, str(taken), work.notes.placing.requirements)
        except Unanswered as unanswered:
            return await self._schedule_retry(work, unanswered)
        work.notes.backoff.forget_rejections()
        self._waits.finish_assumed(work)
        self._waits.for_quota.remove(work.uid)
        if pod is None or pod.unbound is not None:
            return REQUEUE  # The Pod is already deleted, or still needs a node.
        # The next step must see the newest versions. The request ran in a task of its own, so a watch may have
        # updated the Pod even since the response.
        is_pod_unchanged = self._state.stores.pods.get(pod.uid) is pod
        return pod if is_pod_unchanged and self._reader.is_unchanged(work) else REQUEUE

    @contextmanager
    def writing_first(self, work: Work) -> Iterator[None]:
        """Surround a status write without which the open request must never be sent."""
        try:
            yield
        except BaseException:
            self._binder.cancel_unless_in_doubt(work.notes.attempts)
            self._waits.requeue_assumed(work.uid)
            raise
        self._adopt_own_write(work)

    async def _schedule_retry(self, work: Work, unanswered: Unanswered) -> Result:
        request = work.notes.attempts.open_request
        retry = Result(self._waits.retries.pause_after_create(request, unanswered.error))
        # An outage frees no quota, so the Sandbox keeps its reason and its position. If it left the queue, the next
        # one would try in vain too, until all of them had reserved room on a node.
        is_recent = work.now_s - _first_sent_s(work) < _MAX_OUTAGE_SECONDS
        if _waits_for_quota(work) and isinstance(unanswered.error, Unreachable) and is_recent:
            return retry
        self._waits.leave_queues(work.uid)
        if request is None or not request.is_overdue(self._state.now_s()):
            return retry
        if request.sends_in_doubt > 0:
            message = f"the {_request_kind(work)} is not answered, the same one is sent again: {unanswered}"
        else:
            message = f"the {_request_kind(work)} is throttled, and is tried again: {unanswered}"
        written = await self._report_unanswered(work, message)
        return min(retry, written)

    def _learn_from_rejection(self, work: Work, error: ApiError) -> bool:
        """Note how the next Pod can avoid this rejection. Return whether it can, and so needs no backoff."""
        notes = work.notes.placing
        if needs_non_root(work.sandbox, work.run_as(self._state.settings.run_as), error):
            notes.root_is_forbidden = True
            return True
        if is_avoidable(error.message) and not notes.has_rebuilt_pod:
            notes.has_rebuilt_pod = True
            return True
        return False

    async def _send_once(self, work: Work) -> PodFacts | None:
        """Send the request to create the Pod, and report in the status if the response is slow."""
        attempts = work.notes.attempts
        if attempts.open_request is not None and attempts.open_request.began_s is None:
            attempts.open_request.began_s = work.now_s
        is_repeat = attempts.open_request is not None and attempts.open_request.tries > 0
        # The report must not overwrite the reason why an earlier create was rejected, also not after an outage.
        was_rejected = work.notes.backoff.rejections > 0 or (is_repeat and _waits_for_quota(work))
        sending = asyncio.ensure_future(self._binder.send(work.uid, attempts))
        try:
            done, _ = await asyncio.wait({sending}, timeout=_REPORT_UNANSWERED_AFTER_SECONDS)
            if not done and not was_rejected:
                # A failed report must not end the wait for the response.
                with suppress(SandberthError):
                    await self._report_unanswered(work, f"the {_request_kind(work)} is not answered yet")
            return await sending
        finally:
            sending.cancel()

    async def _report_unanswered(self, work: Work, message: str) -> Result:
        if not self._reader.is_unchanged(work) or work.sandbox.deletion_timestamp is not None:
            return DONE
        result = await self._writer.write_waiting(work, PlacedReason.CREATE_UNANSWERED, message)
        self._adopt_own_write(work)
        return result

    def _adopt_own_write(self, work: Work) -> None:
        """Update `work` with the status that was just written, unless the Sandbox was edited or deleted."""
        newest = self._state.stores.sandboxes.get(work.uid)
        if newest is None or newest is work.seen:
            return
        try:
            sandbox = newest.parse()
        except ValidationError:
            return
        if sandbox.generation == work.sandbox.generation and sandbox.deletion_timestamp is None:
            work.seen = newest
            work.sandbox = sandbox


def _first_sent_s(work: Work) -> float:
    request = work.notes.attempts.open_request
    return work.now_s if request is None or request.began_s is None else request.began_s


def _waits_for_quota(work: Work) -> bool:
    return work.seen.waiting_reason == PlacedReason.QUOTA_EXCEEDED


def _request_kind(work: Work) -> str:
    request = work.notes.attempts.open_request
    return "binding" if request is not None and request.binds_pod_uid else "create"
