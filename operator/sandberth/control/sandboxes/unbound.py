"""Handles Pods that kube-scheduler has yet to bind: their status, and when to try another node."""

from sandberth.control.cache.cluster import State
from sandberth.control.queue.workqueue import WorkQueue
from sandberth.control.sandboxes import status as statuses
from sandberth.control.sandboxes.deletes import Remover
from sandberth.control.sandboxes.memory import LONGEST_EXCLUSION_SECONDS, Exclusion
from sandberth.control.sandboxes.reads import Reader
from sandberth.control.sandboxes.statuswriter import StatusWriter
from sandberth.control.sandboxes.work import Work
from sandberth.core.fit import Requirements
from sandberth.kube.names import PlacedReason, SandboxCondition
from sandberth.kube.pods import PodFacts
from sandberth.kube.retries import pause_seconds

_NODES_BEFORE_BACKOFF = 3
_REPORT_AFTER_SECONDS = 1.5


class Unbound:
    """Follows the Pods that are not bound yet."""

    def __init__(
        self, state: State, reader: Reader, writer: StatusWriter, remover: Remover, queue: WorkQueue[str]
    ) -> None:
        self._state = state
        self._reader = reader
        self._writer = writer
        self._remover = remover
        self._queue = queue

    async def gives_up(self, work: Work, pod: PodFacts) -> bool:
        """Give up a node that kube-scheduler cannot bind the Pod to. Return False while it may still succeed."""
        number = work.number_of(pod)
        if work.status.node_name is None and work.stored_attempt >= number:
            await self._remover.remove_unbound(work, pod)  # its end is stored
            return True
        if pod.deleting and not pod.node_name:
            message = "the Pod is being deleted before kube-scheduler bound it; a new one follows"
            await self._writer.write_waiting(work, PlacedReason.POD_LOST, message)
            return True
        if pod.deleting:
            return False
        if not pod.node_name:
            await self._report_waiting(work, pod)
            return True
        why = await self._reason_to_give_up(work, pod)
        if why is None:
            return False
        self._count(work, pod)
        message = work.memory.last_node_rejection = f"not bound to {pod.node_name}: {why}"
        await self._writer.write_attempt_ended(work, number, PlacedReason.UNSCHEDULABLE, message)
        return True

    async def _report_waiting(self, work: Work, pod: PodFacts) -> None:
        """Say why a Pod without a chosen node waits. A quick binding costs no write."""
        work.memory.pod_made = None  # the start deadline counts from the binding
        scheduler = self._state.settings.scheduler_name
        left = work.memory.first_seen_s + _REPORT_AFTER_SECONDS - work.now_s
        if scheduler and left > 0:
            self._queue.add_after(work.uid, left)
            return
        said = f": {pod.unschedulable}" if pod.unschedulable else ""
        message = f"the Pod waits for {f'the scheduler {scheduler}' if scheduler else 'kube-scheduler'} to bind it"
        message += f" to any node{said}"
        if unlisted := self._state.fleet.unlisted(pod.requests):
            message = f"no node lists {', '.join(unlisted)}: check the name, or add a node or driver; {message}"
        size = Requirements(pod.nominal, pod.requests)
        await self._writer.write_waiting(work, PlacedReason.NO_ELIGIBLE_NODE, message, requirements=size)

    async def _reason_to_give_up(self, work: Work, pod: PodFacts) -> str | None:
        """Return why an unbound Pod is given up, None while it is too early for that."""
        if await self._reader.node_is_gone(pod):
            return "the node is gone"
        memory, limit = work.memory, self._state.settings.unschedulable_after_seconds
        if pod.unschedulable is None:
            memory.unschedulable = None
            return None
        if memory.unschedulable is None or memory.unschedulable[0] != pod.uid:
            memory.unschedulable = (pod.uid, work.now_s)
        left = memory.unschedulable[1] + limit - work.now_s
        if left > 0:
            self._queue.add_after(work.uid, left)
            return None
        return f"kube-scheduler could not within {limit:g} s: {pod.unschedulable}"

    def should_report(self, work: Work, pod: PodFacts) -> bool:
        """Return whether kube-scheduler's rejection is already in the status, or has lasted long enough for a write.

        With a briefly stale cache, kube-scheduler rejects a Pod and binds it right afterwards.
        """
        since, ready = work.memory.unschedulable, work.status.condition(SandboxCondition.READY)
        if pod.unschedulable is None or since is None:
            return False
        if ready is not None and ready.message.startswith(statuses.SCHEDULER_SAYS):
            return True
        delay = min(_REPORT_AFTER_SECONDS, self._state.settings.unschedulable_after_seconds / 2)
        left = since[1] + delay - work.now_s
        if left > 0:
            self._queue.add_after(work.uid, left)
        return left <= 0

    def _count(self, work: Work, pod: PodFacts) -> None:
        """Exclude a node that kube-scheduler could not bind the Pod to, and back off after a few such nodes."""
        memory = work.memory
        if memory.counted_pod == pod.uid:
            return
        memory.counted_pod = pod.uid
        memory.unschedulables += 1
        rests, tries_since = divmod(memory.unschedulables, _NODES_BEFORE_BACKOFF)
        first = self._state.settings.unschedulable_after_seconds / 2
        pause = pause_seconds(rests + 1, self._state.rng, first=first, longest=LONGEST_EXCLUSION_SECONDS)
        memory.retry_unschedulable_at_s = work.now_s + pause
        fingerprint = work.sandbox.spec.fingerprint
        node = self._state.fleet.by_name(pod.node_name)
        if node is not None:
            memory.excluded[node.facts.uid] = Exclusion(work.now_s + pause, None, fingerprint)
        if tries_since == 0:
            memory.retry_at_s, memory.rejected_fingerprint = work.now_s + pause, fingerprint
            memory.rejected_reason = PlacedReason.UNSCHEDULABLE
