"""Stops Sandboxes and their attempts: shutdown time, final status, removal after the TTL, and suspension."""

from dataclasses import dataclass, field

from sandberth.control.cache.cluster import State
from sandberth.control.sandboxes.following.deletes import Remover
from sandberth.control.sandboxes.following.grace import Grace
from sandberth.control.sandboxes.following.messages import after_shutdown_time, missing_ending, outdated_ending
from sandberth.control.sandboxes.reconcile.endings import Cause, Ending, Finish, outcome_of
from sandberth.control.sandboxes.reconcile.reads import Reader
from sandberth.control.sandboxes.reconcile.result import DONE, REQUEUE, Result
from sandberth.control.sandboxes.reconcile.stages import Attempt, Stage
from sandberth.control.sandboxes.reconcile.steps import seconds_until_shutdown
from sandberth.control.sandboxes.reconcile.work import Work
from sandberth.control.sandboxes.status import building as statuses
from sandberth.control.sandboxes.status.endlog import log_shutdown
from sandberth.control.sandboxes.status.writer import StatusWriter
from sandberth.control.sandboxes.waiting.queues import WaitQueues
from sandberth.kube.names import Phase, PlacedReason, SandboxCondition
from sandberth.kube.resources.pods import PodFacts

_MAX_CLOCK_SKEW_SECONDS = 86_400.0
_RECHECK_SECONDS = 1.0
# A Pod in which only sidecars still run stays this long, so that clients can read the exit code and the log.
_READ_RESULT_SECONDS = 10.0


@dataclass(frozen=True, slots=True)
class LifetimeEnforcer:
    """Applies `spec.lifetime` and `spec.suspended`."""

    _state: State
    _reader: Reader
    _writer: StatusWriter
    _remover: Remover
    _waits: WaitQueues
    _grace: Grace = field(default_factory=Grace)

    def begin_grace(self) -> None:
        uids = (seen.uid for seen in self._state.stores.sandboxes)
        self._grace.begin(uids, self._state.now_s())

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
        number = work.last_attempt if pod is None else work.number_of(pod)
        if outcome.reason is not PlacedReason.POD_LOST:
            # The node is excluded now. If no other is left, the status explains the wait with this message.
            work.notes.excluded.last_message = outcome.message
        elif ending.cause is not Cause.WITHDRAWN:
            # Repeated losses cause a backoff. A Pod that the operator itself has withdrawn is no loss.
            work.notes.backoff.count_loss(number, work.now_s, self._state.rng)
        return await self._writer.write_attempt_ended(work, number, outcome, ending.cause)

    async def record_loss(self, work: Work, last: PodFacts | None) -> Result:
        ending = missing_ending(work.status, last, work.notes.pod.removal_reason or "")
        if work.notes.placing.is_replaced_for_flags(last):
            ending = ending._replace(cause=Cause.WITHDRAWN)
        return await self._end_if_pod_is_gone(work, ending)

    async def withdraw(self, work: Work, pod: PodFacts, *, pod_exists: bool) -> Result:
        """Delete an outdated Pod, and close its attempt once it is gone. If no other may follow, finish at once."""
        ending = outdated_ending(pod)
        if not pod_exists:
            return await self._end_if_pod_is_gone(work, ending)
        outcome = outcome_of(ending, work.sandbox.spec.recovery)
        if isinstance(outcome, Finish):
            return await self.finish(work, outcome, pod)
        return await self._remover.remove(work, pod)

    async def _end_if_pod_is_gone(self, work: Work, ending: Ending) -> Result:
        if not await self._reader.confirm_pod_gone(work):
            return DONE
        return await self.end_attempt(work, ending, None)

    async def expire(self, work: Work, attempt: Attempt) -> Result:
        pod = attempt.existing_pod
        if pod is not None and (pod.terminal or attempt.stage is Stage.SUSPENDED):
            pod = None  # The Pod's end must not be recorded as the Sandbox's.
        return await self.finish(work, after_shutdown_time(work.sandbox, pod), pod)

    async def terminate(self, work: Work, pod: PodFacts | None) -> Result:
        if pod is None:
            return DONE
        # An unbound Pod is deleted despite `--cascade=orphan`, because nobody would bind it.
        if work.sandbox.is_orphaning and pod.unbound is None:
            return DONE
        result = await self._remover.remove(work, pod)
        if not pod.terminal and work.status.phase not in {Phase.SUCCEEDED, Phase.FAILED, Phase.TERMINATING}:
            await self._writer.write(work, statuses.terminating_status(work.status, work.stamp))
        return result

    async def delete_expired(self, work: Work) -> Result:
        overdue_seconds = -seconds_until_shutdown(work.sandbox, self._state.wall_s())
        grace_seconds = self._grace.seconds_left(work.uid, overdue_seconds, work.now_s)
        if grace_seconds > 0:
            return Result(grace_seconds)
        return await self._delete_sandbox(work)

    async def _delete_sandbox(self, work: Work) -> Result:
        """Delete the Sandbox only if it is unchanged, so that a concurrent extension of its lifetime is respected."""
        version = work.seen.resource_version
        if work.notes.deleted_version == version:
            return DONE
        if not await self._state.api.delete_sandbox(work.sandbox.namespace, work.sandbox.name, work.uid, version):
            await self._reader.reread(work)
            return Result(_RECHECK_SECONDS)
        work.notes.deleted_version = version
        is_expired = seconds_until_shutdown(work.sandbox, self._state.wall_s()) <= 0
        if is_expired and work.sandbox.spec.lifetime.shutdown_policy == "Delete":
            log_shutdown(work, "deleted")
        return DONE

    async def clean_up(self, work: Work, pod: PodFacts | None) -> Result:
        """Delete a finished Sandbox's running Pod, update observedGeneration, and delete the Sandbox after its TTL."""
        ttl = work.sandbox.spec.lifetime.ttl_seconds_after_finished
        age = work.now_s - self._start_ttl(work)
        result = await self._remove_if_running(work, pod, age)
        if ttl is not None and age >= ttl:
            if not await self._reader.confirm_current(work):
                return REQUEUE
            return min(result, await self._delete_sandbox(work))
        if work.status.observed_generation != work.sandbox.generation:
            await self._writer.write(work, statuses.with_generation(work.status, work.sandbox.generation))
        if ttl is None:
            return result
        return min(result, Result(ttl - age))

    async def _remove_if_running(self, work: Work, pod: PodFacts | None, age_seconds: float) -> Result:
        """Delete the Pod of a finished Sandbox if any of its containers still runs."""
        if pod is None:
            return DONE
        if pod.terminal and not pod.has_sidecar_left:
            return DONE
        if pod.has_sidecar_left and age_seconds < _READ_RESULT_SECONDS:
            return Result(_READ_RESULT_SECONDS - age_seconds)
        return await self._remover.remove(work, pod)

    def _start_ttl(self, work: Work) -> float:
        """Start the TTL once, and return its start on the operator's clock.

        It starts when this process first sees the Sandbox finished, because the time in the status may come from a
        skewed clock. But frequent restarts must not extend it forever, so any age that no skew can explain counts.
        """
        if work.notes.ttl_began_s is None:
            finished = work.status.condition(SandboxCondition.FINISHED)
            stated_age = 0.0 if finished is None else (work.now - finished.last_transition_time).total_seconds()
            certain_age = max(0.0, stated_age - _MAX_CLOCK_SKEW_SECONDS)
            work.notes.ttl_began_s = work.now_s - certain_age
        return work.notes.ttl_began_s

    async def suspend(self, work: Work, attempt: Attempt) -> Result:
        """Close the attempt, and then delete its Pod.

        The status says Suspended until that Pod is gone, also after a resume. So no leader mistakes the program's exit
        for a result, or starts a second Pod.
        """
        status = statuses.suspended_status(work.status, attempt.pod, attempt=work.last_attempt, stamp=work.stamp)
        await self._writer.write(work, status)
        self._state.warm.release(work.uid)
        work.notes.reset_for_suspension()
        if attempt.existing_pod is not None:
            return await self._remover.remove(work, attempt.existing_pod)
        if (warm_pod := self._warm_pod_being_claimed(work)) is not None:
            self._state.warm.discard(warm_pod.uid)
        return DONE

    async def prepare_resume(self, work: Work) -> Result | None:
        """Return when a resumed Sandbox should look again, or None if no Pod from before its suspension is left."""
        if not await self._reader.confirm_pod_gone(work):
            return Result(_RECHECK_SECONDS)
        if (warm_pod := self._warm_pod_being_claimed(work)) is not None:
            # Wait until the pool has deleted it, because a delayed patch could still hand it over to the Sandbox.
            self._state.warm.discard(warm_pod.uid)
            return Result(_RECHECK_SECONDS)
        # Restart the measurement of start latency, so that it leaves out the time spent suspended.
        work.notes.attempts.first_seen_s = work.now_s
        return None

    def _warm_pod_being_claimed(self, work: Work) -> PodFacts | None:
        """Return the warm Pod that a Sandbox was claiming when it was suspended, if that Pod is still alive."""
        placement = work.status.placement
        if placement is None:
            return None
        pod = self._state.warm.pods.get(placement.pod_uid or "")
        if pod is None or pod.deleting or pod.namespace != work.sandbox.namespace:
            return None
        return pod
