"""Follows a Sandbox's Pod: writes its state to the status, and decides what follows when it ends or is lost."""

from dataclasses import dataclass

from msgspec.structs import replace

from sandberth.control.cache.cluster import State
from sandberth.control.queue.workqueue import WorkQueue
from sandberth.control.sandboxes import status as statuses
from sandberth.control.sandboxes.deletes import Remover
from sandberth.control.sandboxes.lifetime import Lifetime
from sandberth.control.sandboxes.memory import LONGEST_EXCLUSION_SECONDS, Exclusion
from sandberth.control.sandboxes.placing import Placer
from sandberth.control.sandboxes.podends import Ending, ending_of
from sandberth.control.sandboxes.reads import Reader
from sandberth.control.sandboxes.statuswriter import StatusWriter
from sandberth.control.sandboxes.unbound import Unbound
from sandberth.control.sandboxes.work import Work
from sandberth.kube.names import FinishedReason, Phase, PlacedReason
from sandberth.kube.pods import PodFacts
from sandberth.kube.retries import pause_seconds

MAX_FAILED_STARTS = 3
_LOSSES_FORGOTTEN_SECONDS = 600.0
_FIRST_BLIND_RETRY_SECONDS = 15.0
_STATUS_DELAY_SECONDS = 0.05
_STATUS_DELAY_PER_CREATE_SECONDS = 0.2  # for each other create in flight
_MAX_STATUS_DELAY_SECONDS = 10.0  # clients give up on Sandboxes without a node


@dataclass(frozen=True, slots=True)
class Pods:
    """Reconciles Sandboxes that have a Pod, or had one."""

    _state: State
    _reader: Reader
    _writer: StatusWriter
    _remover: Remover
    _placer: Placer
    _queue: WorkQueue[str]
    _unbound: Unbound
    _lifetime: Lifetime

    async def follow(self, work: Work, pod: PodFacts) -> None:
        """Update the status from an existing Pod."""
        self._placer.waits_no_more(work)
        number = work.number_of(pod)
        work.memory.last_number = max(work.memory.last_number, number)
        if await self._is_only_cached(work, pod):
            self._queue.add(work.uid)
            return
        if _is_outdated(work, pod):
            await self._remover.remove(work, pod)
            return
        if pod.terminal:
            await self._ended(work, pod)
            return
        if not pod.bound:
            if await self._unbound.gives_up(work, pod):
                return
            if not self._unbound.should_report(work, pod):
                pod = replace(pod, unschedulable=None)
        if self._may_soon_run(work, pod):
            return
        node_is_gone = await self._reader.node_is_gone(pod)
        work.memory.taken_by = pod.disruption
        if node_is_gone:
            work.memory.taken_by = f"node {pod.node_name} is gone"
            await self._remover.remove(work, pod)  # the Pod is lost, whatever its status says
        elif await self._lifetime.start_deadline_passed(work, pod):
            return
        node = self._state.fleet.by_name(pod.node_name)
        record, message = work.record_of(pod)
        await self._writer.write(
            work,
            statuses.pod_status(
                work.status,
                pod,
                attempt=number,
                generation=work.sandbox.generation,
                now=work.now,
                node_ready=node_is_gone or node is None or node.facts.ready,
                taken_by=work.memory.taken_by,
                placed_message=message,
                record=record,
            ),
        )
        work.memory.record = work.memory.requirements = None  # both are large, and the status is written
        work.memory.warnings = ()
        if pod.phase == "Running" and work.status.phase in {None, Phase.PENDING, Phase.STARTING}:
            work.memory.rejections = work.memory.failed_starts = work.memory.node_rejections = (
                work.memory.unschedulables
            ) = 0
            self._count_start(work, pod)

    async def _is_only_cached(self, work: Work, pod: PodFacts) -> bool:
        """Return whether the Pod of an ended attempt is gone: a new leader may see the status before the deletion."""
        behind = work.stored_attempt - work.number_of(pod)
        if behind > 0 or (behind == 0 and work.status.node_name is None and pod.bound and not pod.terminal):
            return await self._reader.pod_of_attempt(work.uid, pod) is not pod
        return False

    def _count_start(self, work: Work, pod: PodFacts) -> None:
        metrics, made, now_s = self._state.metrics, work.memory.pod_made, self._state.now_s()
        if made is not None and made[0] == pod.uid:
            metrics.pod_start_seconds.observe(now_s - made[1])
        if not work.memory.has_run:
            work.memory.has_run = True
            metrics.started(now_s - work.memory.first_seen_s, warm=False)

    def _may_soon_run(self, work: Work, pod: PodFacts) -> bool:
        """Return whether to delay a new Pod's first status, so that one write covers placement and start.

        The delay grows in a burst, when starts are seen later and a saved write matters more.
        """
        is_new = pod.bound and pod.phase == "Pending" and not pod.deleting and not pod.waiting_message
        if not is_new or work.status.node_name is not None or work.stored_attempt >= work.number_of(pod):
            return False
        others = max(0, work.memory.concurrent_creates - 1)
        delay = _STATUS_DELAY_SECONDS + _STATUS_DELAY_PER_CREATE_SECONDS * others
        longest = min(_MAX_STATUS_DELAY_SECONDS, work.sandbox.spec.lifetime.start_deadline_seconds)
        left = min(delay, longest) - self._lifetime.age_seconds(work, pod)
        if left > 0:
            self._queue.add_after(work.uid, left)
        return left > 0

    async def lost(self, work: Work) -> bool:
        """Handle a missing Pod: end the attempt or the Sandbox. Return False if none was ever created."""
        placed = work.status.node_name is not None
        number = max(work.memory.last_number, work.stored_attempt)
        if not placed and number == work.stored_attempt:
            return False
        if not await self._reader.pod_is_gone(work):
            return True
        why = f": {work.memory.taken_by}" if work.memory.taken_by else ""
        if placed and work.sandbox.spec.recovery == "Never":
            message = f"the Pod on {work.status.node_name} is gone, and recovery is Never{why}"
            await self._lifetime.finish(work, Phase.FAILED, FinishedReason.FAILED, message)
            return True
        gone = f"the Pod on {work.status.node_name} is gone" if placed else "the Pod went before it was recorded"
        message = gone + why
        self._count_loss(work, number)
        await self._writer.write_attempt_ended(work, number, PlacedReason.POD_LOST, message)
        return True

    def _count_loss(self, work: Work, number: int) -> None:
        """Count a lost Pod. The first is replaced at once; repeated losses back off."""
        memory = work.memory
        if number <= memory.lost_attempt:
            return
        recent = memory.losses and work.now_s - memory.lost_at_s < _LOSSES_FORGOTTEN_SECONDS
        memory.losses = memory.losses + 1 if recent else 1
        memory.lost_attempt, memory.lost_at_s = number, work.now_s
        if memory.losses > 1:
            memory.next_attempt_at_s = work.now_s + pause_seconds(memory.losses - 1, self._state.rng)

    async def _ended(self, work: Work, pod: PodFacts) -> None:
        """Handle a terminal Pod. The program's own exit is final; other endings may lead to a new attempt."""
        number = work.number_of(pod)
        if work.status.node_name is None and work.stored_attempt >= number:
            await self._remover.remove(work, pod)  # its end is stored
            return
        ending = ending_of(pod)
        why = statuses.loss_message(pod) if ending is Ending.LOST else statuses.exit_message(pod)
        if ending is Ending.COMPLETED:
            await self._lifetime.finish(work, Phase.SUCCEEDED, FinishedReason.COMPLETED, why, pod=pod)
        elif ending is Ending.FAILED:
            await self._lifetime.finish(work, Phase.FAILED, FinishedReason.FAILED, why, pod=pod)
        elif ending is Ending.LOST and work.sandbox.spec.recovery == "Never":
            message = f"the Pod was lost on {pod.node_name}, and recovery is Never: {why}"
            await self._lifetime.finish(work, Phase.FAILED, FinishedReason.FAILED, message, pod=pod)
        elif ending is Ending.LOST:
            self._count_loss(work, number)
            message = f"the Pod was lost on {pod.node_name}: {why}"
            await self._writer.write_attempt_ended(work, number, PlacedReason.POD_LOST, message)
        elif self._count_rejection(work, pod, ending) >= MAX_FAILED_STARTS:
            message = f"{MAX_FAILED_STARTS} Pods failed before they ran; the last on {pod.node_name}: {why}"
            await self._lifetime.finish(work, Phase.FAILED, FinishedReason.FAILED, message, pod=pod)
        else:
            message = work.memory.last_node_rejection = f"rejected by {pod.node_name}: {why}"
            await self._writer.write_attempt_ended(work, number, PlacedReason.NODES_REFUSED, message)

    def _count_rejection(self, work: Work, pod: PodFacts, ending: Ending) -> int:
        """Exclude the node that did not run the Pod; return how many Pods failed before they ran."""
        memory = work.memory
        if memory.counted_pod == pod.uid:
            return memory.failed_starts
        memory.counted_pod = pod.uid
        if ending is Ending.NEVER_RAN:
            memory.failed_starts += 1
        node = self._state.fleet.by_name(pod.node_name)
        if node is not None:
            memory.node_rejections += 1
            count, rng, longest = memory.node_rejections, self._state.rng, LONGEST_EXCLUSION_SECONDS
            pause = pause_seconds(count, rng, longest=longest)
            # The API does not show every shortage of a kubelet, so retry even without a visible change.
            blind_pause = pause_seconds(count, rng, first=_FIRST_BLIND_RETRY_SECONDS, longest=longest)
            memory.excluded[node.facts.uid] = Exclusion(
                work.now_s + pause, node.changes, expires_s=work.now_s + blind_pause
            )
        return memory.failed_starts


def _is_outdated(work: Work, pod: PodFacts) -> bool:
    """Return whether the spec changed after this Pod was created and before Placed was written.

    A Pod with a later generation than the Sandbox means that the cached Sandbox is stale. A change of `lifetime` does
    not affect the Pod, but without a digest only the process that created it knows whether anything else changed.
    """
    return (
        work.status.node_name is None
        and work.stored_attempt < work.number_of(pod)  # else Placed was written and nodeName cleared later
        and pod.generation is not None
        and pod.generation < work.sandbox.generation
        and work.memory.made_from != (pod.generation, work.sandbox.spec.fingerprint)
        and pod.spec_digest != work.sandbox.spec.digest
    )
