"""Sends the request that creates a Sandbox's Pod, and reports a rejection or a missing response in the status."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass

from pydantic import ValidationError

from sandberth.control.cache.cluster import State
from sandberth.control.sandboxes.statuswriter import StatusWriter
from sandberth.control.sandboxes.transitions import run_as
from sandberth.control.sandboxes.waiting import Waits
from sandberth.control.sandboxes.work import Work
from sandberth.control.scheduling.admission import needs_non_root
from sandberth.control.scheduling.binder import Binder, NameTaken, Rejected, Unanswered, rejection_reason
from sandberth.core.errors import SandberthError
from sandberth.kube.names import PlacedReason
from sandberth.kube.resources.pods import PodFacts

# A Pod create that is unanswered for this long is reported in the Sandbox's status. Normal creates are faster.
_REPORT_SILENCE_AFTER_SECONDS = 1.5


@dataclass(frozen=True, slots=True)
class Creates:
    """Creates the Pods of Sandboxes."""

    _state: State
    _binder: Binder
    _writer: StatusWriter
    _waits: Waits

    async def send(self, work: Work) -> PodFacts | None:
        """Send the request to create the Pod. Return the Pod if it was created and the Sandbox is unchanged."""
        try:
            pod = await self._send_once(work)
        except Rejected as rejected:
            if needs_non_root(work.sandbox, run_as(work, self._state.settings.run_as), rejected.error):
                work.memory.placing.root_is_forbidden = True
                work.requeue()
            else:
                await self._reject(work, rejection_reason(rejected.error), rejected.error.message)
        except NameTaken as taken:
            await self._reject(work, PlacedReason.POD_NAME_TAKEN, str(taken))
        except Unanswered as error:
            attempt = work.memory.attempts.attempt
            self._waits.retry_create(work.uid, attempt, error.error)
            if attempt is not None and attempt.is_overdue(self._state.now_s()):
                await self._report_unanswered(work, f"the create is not answered, the same one is sent again: {error}")
        else:
            work.memory.backoff.forget_rejections()
            if pod is not None and self._state.streams.sandboxes.get(work.uid) is work.seen:
                return pod
            work.requeue()
        return None

    async def _send_once(self, work: Work) -> PodFacts | None:
        """Send the request to create the Pod, and report in the status if the response is slow."""
        attempts = work.memory.attempts
        if attempts.attempt is not None and attempts.attempt.began_s is None:
            attempts.attempt.began_s = work.now_s
        sending = asyncio.ensure_future(self._binder.send(work.uid, attempts))
        try:
            done, _ = await asyncio.wait({sending}, timeout=_REPORT_SILENCE_AFTER_SECONDS)
            # Report in the Sandbox's status that creating the Pod is slow, unless that would overwrite the reason why
            # an earlier create request was rejected.
            if not done and not work.memory.backoff.rejections:
                # A failure to report the slow create in the status must not stop the wait for the create's response.
                with suppress(SandberthError):
                    await self._report_unanswered(work, "the create is not answered yet")
            return await sending
        finally:
            sending.cancel()

    async def _reject(self, work: Work, reason: PlacedReason, message: str) -> None:
        self._waits.back_off(work, reason, message)
        await self._writer.write_waiting(work, reason, message, requirements=work.memory.placing.requirements)

    async def _report_unanswered(self, work: Work, message: str) -> None:
        newest = self._state.streams.sandboxes.get(work.uid)
        if newest is work.seen and work.sandbox.deletion_timestamp is None:
            await self._writer.write_waiting(work, PlacedReason.CREATE_UNANSWERED, message)
            self._adopt_own_write(work)

    def _adopt_own_write(self, work: Work) -> None:
        """Update `work` with the status written during a slow Pod create, unless the Sandbox was edited or deleted."""
        newest = self._state.streams.sandboxes.get(work.uid)
        if newest is None or newest is work.seen:
            return
        try:
            sandbox = newest.parse()
        except ValidationError:
            return
        if sandbox.generation == work.sandbox.generation and sandbox.deletion_timestamp is None:
            work.seen, work.sandbox = newest, sandbox
