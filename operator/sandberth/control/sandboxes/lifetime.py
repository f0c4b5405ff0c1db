"""Stops Sandboxes: start deadline, shutdown time, final status, removal after the TTL, and suspension."""

from dataclasses import dataclass

from sandberth.control.cache.cluster import State
from sandberth.control.queue.workqueue import WorkQueue
from sandberth.control.sandboxes import status as statuses
from sandberth.control.sandboxes.deletes import Remover
from sandberth.control.sandboxes.placing import Placer
from sandberth.control.sandboxes.podends import Ending, ending_of
from sandberth.control.sandboxes.reads import Reader
from sandberth.control.sandboxes.statuswriter import StatusWriter
from sandberth.control.sandboxes.work import Work
from sandberth.kube.names import FinishedReason, Phase, SandboxCondition
from sandberth.kube.pods import PodFacts

_MOST_CLOCK_SKEW_SECONDS = 86_400.0
_RECHECK_SECONDS = 1.0


@dataclass(frozen=True, slots=True)
class Lifetime:
    """Applies `spec.lifetime`."""

    _state: State
    _reader: Reader
    _writer: StatusWriter
    _remover: Remover
    _placer: Placer
    _queue: WorkQueue[str]

    async def start_deadline_passed(self, work: Work, pod: PodFacts) -> bool:
        """End a Sandbox whose Pod did not run in time; return False while there is time."""
        if pod.phase != "Pending" or pod.deleting or not pod.created_at:
            return False
        deadline = work.sandbox.spec.lifetime.start_deadline_seconds
        left = deadline - self.age_seconds(work, pod)
        if left > 0:
            self._queue.add_after(work.uid, left)
            return False
        message = f"the Pod did not run within {deadline} s"
        if not pod.bound:
            message += ": kube-scheduler did not bind it"
        if pod.waiting_reason:
            message += f": {pod.waiting_reason} {pod.waiting_message}".rstrip()
        await self.finish(work, Phase.FAILED, FinishedReason.START_DEADLINE_EXCEEDED, message, pod=pod)
        return True

    def age_seconds(self, work: Work, pod: PodFacts) -> float:
        """Return how long this process has known a Pod. Its creationTimestamp comes from another clock."""
        memory = work.memory
        if memory.pod_made is None or memory.pod_made[0] != pod.uid:
            memory.pod_made = (pod.uid, work.now_s)
        return work.now_s - memory.pod_made[1]

    async def deleted_at_shutdown(self, work: Work) -> bool:
        """Apply `shutdownPolicy: Delete` in any phase; return False while there is time, or with another policy."""
        if work.sandbox.spec.lifetime.shutdown_policy != "Delete" or not self._shutdown_is_due(work):
            return False
        await self._delete(work)
        return True

    def _shutdown_is_due(self, work: Work) -> bool:
        """Return whether the shutdown time has come. If it is still ahead, queue the Sandbox for then."""
        shutdown = work.sandbox.spec.lifetime.shutdown_time
        if shutdown is None:
            return False
        left = shutdown.timestamp() - self._state.wall_s()
        if left > 0:
            self._queue.add_after(work.uid, left)
        return left <= 0

    async def _delete(self, work: Work) -> None:
        """Delete this version of the Sandbox, so that a stored change of its lifetime wins. The Pod follows."""
        version = work.seen.resource_version
        if work.memory.deleted_version == version:
            return
        if await self._state.api.delete_sandbox(work.sandbox.namespace, work.sandbox.name, work.uid, version):
            work.memory.deleted_version = version
        else:
            await self._reader.reread(work)
            self._queue.add_after(work.uid, _RECHECK_SECONDS)

    async def expired(self, work: Work, pod: PodFacts | None) -> bool:
        """End a Sandbox whose shutdown time has come; False while there is time, or if it has ended by itself."""
        if work.sandbox.spec.lifetime.shutdown_policy == "Delete" or (pod is not None and pod.terminal):
            return False
        if not self._shutdown_is_due(work):
            return False
        if work.status.started_at is not None or (pod is not None and pod.started_at and pod.ran):
            phase, message = Phase.SUCCEEDED, "the shutdown time has come"
        else:
            phase, message = Phase.FAILED, statuses.never_started_message(work.status)
        await self.finish(work, phase, FinishedReason.EXPIRED, message, pod=pod)
        return True

    async def finish(
        self, work: Work, phase: Phase, reason: FinishedReason, message: str, *, pod: PodFacts | None = None
    ) -> None:
        """Write the final status."""
        self._placer.waits_no_more(work)
        await self._writer.write_finished(work, phase, reason, message, pod=pod)

    async def after_end(self, work: Work, pod: PodFacts | None) -> None:
        """Delete a finished Sandbox's Pod if it still runs, and the Sandbox after its TTL. Acknowledge edits."""
        self._placer.waits_no_more(work)
        if pod is not None and not pod.terminal:
            await self._remover.remove(work, pod)
        ttl, age = work.sandbox.spec.lifetime.ttl_seconds_after_finished, self._seconds_since_end(work)
        if ttl is None or age < ttl:
            if ttl is not None:
                self._queue.add_after(work.uid, ttl - age)
            if work.status.observed_generation != work.sandbox.generation:
                await self._writer.write(work, statuses.with_generation(work.status, work.sandbox.generation))
        elif not await self._reader.is_current(work):
            self._queue.add(work.uid)
        else:
            await self._delete(work)

    def _seconds_since_end(self, work: Work) -> float:
        """Return how long this process has known that a Sandbox has ended. Its finishedAt comes from a node's clock.

        An age that no clock skew explains counts too: else a TTL longer than the time between restarts would never end.
        """
        if work.memory.ended_s is None:
            finished = work.status.condition(SandboxCondition.FINISHED)
            age = 0.0 if finished is None else (work.now - finished.last_transition_time).total_seconds()
            work.memory.ended_s = work.now_s - max(0.0, age - _MOST_CLOCK_SKEW_SECONDS)
        return work.now_s - work.memory.ended_s


@dataclass(frozen=True, slots=True)
class Suspension:
    """Applies `spec.suspended`.

    The status ends the attempt before its Pod is deleted, and says Suspended until that Pod is gone, also after a
    resume. So no leader takes the program's exit for a result, or starts a second Pod.
    """

    _state: State
    _reader: Reader
    _writer: StatusWriter
    _remover: Remover
    _placer: Placer
    _queue: WorkQueue[str]
    _lifetime: Lifetime

    async def holds(self, work: Work, pod: PodFacts | None) -> bool:
        """Take the next step of a suspension. Return False if there is none, or it is over."""
        is_stored = work.status.is_suspended and (pod is None or work.number_of(pod) <= work.stored_attempt)
        if not is_stored and (not work.sandbox.spec.suspended or _has_exited(pod)):
            return False
        if await self._lifetime.expired(work, None if is_stored else pod):
            return True
        if work.sandbox.spec.suspended:
            await self._store(work, pod)
        if pod is not None:
            await self._remover.remove(work, pod)
            return True
        if work.sandbox.spec.suspended:
            self._discard_warm_pod(work)
            return True
        if not await self._reader.pod_is_gone(work) or self._discard_warm_pod(work):
            self._queue.add_after(work.uid, _RECHECK_SECONDS)
            return True
        work.memory.first_seen_s = work.now_s  # the suspension is not part of its start
        return False

    async def _store(self, work: Work, pod: PodFacts | None) -> None:
        memory = work.memory
        self._placer.waits_no_more(work)
        number = max(memory.last_number, work.stored_attempt, 0 if pod is None else work.number_of(pod))
        generation = work.sandbox.generation
        await self._writer.write(
            work, statuses.suspended_status(work.status, pod, attempt=number, generation=generation, now=work.now)
        )
        self._state.warm.release(work.uid)
        memory.claim = memory.record = memory.requirements = memory.taken_by = None
        memory.retry_at_s = memory.next_attempt_at_s = 0.0

    def _discard_warm_pod(self, work: Work) -> bool:
        """Have the pool delete the Pod of an interrupted claim. Return whether a late patch could still claim it."""
        placement = work.status.placement
        pod = None if placement is None else self._state.warm.pods.get(placement.pod_uid or "")
        if pod is None or pod.deleting or pod.namespace != work.sandbox.namespace:
            return False
        self._state.warm.discard(pod.uid)
        return True


def _has_exited(pod: PodFacts | None) -> bool:
    """Return whether the program ended by itself, which is final."""
    return pod is not None and pod.terminal and ending_of(pod) in {Ending.COMPLETED, Ending.FAILED}
