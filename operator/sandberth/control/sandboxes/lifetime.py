"""Stops Sandboxes and their attempts: shutdown time, final status, removal after the TTL, and suspension."""

from dataclasses import dataclass

from sandberth.control.cache.cluster import State
from sandberth.control.sandboxes import status as statuses
from sandberth.control.sandboxes import transitions
from sandberth.control.sandboxes.deletes import Remover
from sandberth.control.sandboxes.endings import Cause, Ending, Finish, outcome_of
from sandberth.control.sandboxes.history import without_sidecars
from sandberth.control.sandboxes.reads import Reader
from sandberth.control.sandboxes.result import DONE, PROCEED, REQUEUE, Proceed, Result
from sandberth.control.sandboxes.statuswriter import StatusWriter
from sandberth.control.sandboxes.waiting import Waits
from sandberth.control.sandboxes.work import Work
from sandberth.kube.names import PlacedReason, SandboxCondition
from sandberth.kube.resources.pods import PodFacts

_MOST_CLOCK_SKEW_SECONDS = 86_400.0
_RECHECK_SECONDS = 1.0
# A Pod in which only sidecars still run stays this long, so that clients can read the exit code and the log.
_READ_RESULT_SECONDS = 10.0


@dataclass(frozen=True, slots=True)
class Lifetime:
    """Applies `spec.lifetime` and `spec.suspended`."""

    _state: State
    _reader: Reader
    _writer: StatusWriter
    _remover: Remover
    _waits: Waits

    async def finish(self, work: Work, finish: Finish, pod: PodFacts | None) -> Result:
        self._waits.stop_waiting(work)
        return await self._writer.write_finished(work, finish, pod)

    async def end_attempt(self, work: Work, ending: Ending, pod: PodFacts | None) -> Result:
        """Write what follows from an ending: the final status, or that the Sandbox is placed again."""
        outcome = outcome_of(ending, work.sandbox.spec.recovery)
        if outcome is None:
            return DONE
        if isinstance(outcome, Finish):
            return await self.finish(work, outcome, pod)
        number = work.next_attempt - 1 if pod is None else work.number_of(pod)
        if outcome.reason is not PlacedReason.POD_LOST:
            work.memory.excluded.last_message = outcome.message
        elif ending.cause is not Cause.WITHDRAWN:
            work.memory.backoff.count_loss(number, work.now_s, self._state.rng)
        return await self._writer.write_attempt_ended(work, number, outcome, ending.cause)

    def has_expired(self, work: Work, pod: PodFacts | None) -> bool:
        """Return whether the shutdown time ends a Sandbox now. It does not if its Pod has ended by itself."""
        if work.sandbox.spec.lifetime.shutdown_policy == "Delete" or (pod is not None and pod.terminal):
            return False
        return transitions.seconds_until_shutdown(work.sandbox, self._state.wall_s()) <= 0

    async def expire(self, work: Work, pod: PodFacts | None) -> Result:
        return await self.finish(work, transitions.after_shutdown_time(work.sandbox, pod), pod)

    async def delete_sandbox(self, work: Work) -> Result:
        """Delete the Sandbox only if it is unchanged, so that a concurrent extension of its lifetime is respected."""
        version = work.seen.resource_version
        if work.memory.deleted_version == version:
            return DONE
        if not await self._state.api.delete_sandbox(work.sandbox.namespace, work.sandbox.name, work.uid, version):
            await self._reader.reread(work)
            return Result(_RECHECK_SECONDS)
        work.memory.deleted_version = version
        return DONE

    async def clean_up(self, work: Work, pod: PodFacts | None) -> Result:
        """Delete a finished Sandbox's running Pod, update observedGeneration, and delete the Sandbox after its TTL."""
        self._waits.stop_waiting(work)
        ttl, age = work.sandbox.spec.lifetime.ttl_seconds_after_finished, work.now_s - self._start_ttl(work)
        if pod is None or pod.terminal:
            result = DONE
        elif age < _READ_RESULT_SECONDS and without_sidecars(work.sandbox.spec, pod).terminal:
            result = Result(_READ_RESULT_SECONDS - age)
        else:
            result = await self._remover.remove(work, pod)
        if ttl is not None and age >= ttl:
            return min(result, await self.delete_sandbox(work)) if await self._reader.confirm_current(work) else REQUEUE
        if work.status.observed_generation != work.sandbox.generation:
            await self._writer.write(work, statuses.with_generation(work.status, work.sandbox.generation))
        return result if ttl is None else min(result, Result(ttl - age))

    def _start_ttl(self, work: Work) -> float:
        """Start the TTL once and return its start on the operator's clock. finishedAt may come from a skewed clock.

        Any age beyond the largest clock skew counts, so that frequent operator restarts cannot extend the TTL forever.
        """
        if work.memory.ended_s is None:
            finished = work.status.condition(SandboxCondition.FINISHED)
            age = 0.0 if finished is None else (work.now - finished.last_transition_time).total_seconds()
            work.memory.ended_s = work.now_s - max(0.0, age - _MOST_CLOCK_SKEW_SECONDS)
        return work.memory.ended_s

    async def advance_suspension(self, work: Work, pod: PodFacts | None) -> Result | Proceed:
        """Take the next step of a suspension. Proceed if there is none, or once it is over.

        The status ends the attempt before its Pod is deleted, and says Suspended until that Pod is gone, also after a
        resume. So no leader mistakes the program's exit for a result, or starts a second Pod.
        """
        if not transitions.is_suspending(work, pod):
            return PROCEED
        current = None if transitions.has_stored_suspension(work, pod) else pod
        if self.has_expired(work, current):
            return await self.expire(work, current)
        if work.sandbox.spec.suspended:
            await self._store_suspension(work, pod)
        if pod is not None:
            return await self._remover.remove(work, pod)
        if work.sandbox.spec.suspended:
            self._discard_warm_pod(work)
            return DONE
        if not await self._reader.confirm_pod_gone(work) or self._discard_warm_pod(work):
            return Result(_RECHECK_SECONDS)
        # Restart the measurement of start latency, so that it leaves out the time spent suspended.
        work.memory.attempts.first_seen_s = work.now_s
        return PROCEED

    async def _store_suspension(self, work: Work, pod: PodFacts | None) -> None:
        self._waits.stop_waiting(work)
        number = max(work.next_attempt - 1, 0 if pod is None else work.number_of(pod))
        await self._writer.write(work, statuses.suspended_status(work.status, pod, attempt=number, stamp=work.stamp))
        self._state.warm.release(work.uid)
        work.memory.reset_for_suspension()

    def _discard_warm_pod(self, work: Work) -> bool:
        """Have the pool delete the warm Pod that a suspended Sandbox was claiming.

        Return whether that Pod is still alive, in which case a delayed patch could still hand it over to the Sandbox.
        """
        placement = work.status.placement
        pod = None if placement is None else self._state.warm.pods.get(placement.pod_uid or "")
        if pod is None or pod.deleting or pod.namespace != work.sandbox.namespace:
            return False
        self._state.warm.discard(pod.uid)
        return True
