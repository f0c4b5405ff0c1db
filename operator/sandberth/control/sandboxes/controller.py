"""Brings one Sandbox to where it should be, from whatever state it is found in.

Level-triggered: every call looks at the newest Sandbox and Pod and does the one next thing. Each branch ends in a
status that is written only if it differs, so calling it again changes nothing. A new attempt starts only once the
end of the last one stands in the status.
"""

import logging

from msgspec.structs import replace
from pydantic import ValidationError

from sandberth.control.backoff import pause_seconds
from sandberth.control.cache.cluster import State
from sandberth.control.queue.workqueue import Lane, WorkQueue
from sandberth.control.sandboxes import status as statuses
from sandberth.control.sandboxes.deletes import Remover
from sandberth.control.sandboxes.memory import LONGEST_EXCLUSION_SECONDS, Exclusion, Track
from sandberth.control.sandboxes.placing import Placer
from sandberth.control.sandboxes.podends import Ending, ending_of
from sandberth.control.sandboxes.reads import Reader
from sandberth.control.sandboxes.requirements import Review
from sandberth.control.sandboxes.statuswriter import StatusWriter
from sandberth.control.sandboxes.unbound import Unbound
from sandberth.control.sandboxes.work import Work
from sandberth.control.scheduling.binder import NameTaken, Refused, Unanswered
from sandberth.core.errors import SandberthError
from sandberth.kube.names import FinishedReason, Phase, PlacedReason, ReadyReason, SandboxCondition
from sandberth.kube.objects import describe
from sandberth.kube.pods import PodFacts
from sandberth.kube.retries import failure_of, pause_after

LOG = logging.getLogger(__name__)
MAX_FAILED_STARTS = 3
_LOSSES_FORGOTTEN_SECONDS = 600.0
_FIRST_BLIND_RETRY_SECONDS = 15.0
_MOST_CLOCK_SKEW_SECONDS = 86_400.0
_START_UNTOLD_SECONDS = 0.05
_START_UNTOLD_SECONDS_A_CREATE = 0.2  # for each other create that was under way
_LONGEST_START_UNTOLD_SECONDS = 10.0  # clients give up on Sandboxes without a node
_CREATES, _STATUSES, _STARTS, _DELETES = "creates", "statuses", "starts", "deletes"


class Reconciler:
    """Works on Sandboxes by UID; `queue` is where it asks to be called again."""

    def __init__(self, state: State, review: Review) -> None:
        self._state = state
        self._errors: dict[str, int] = {}  # UID -> errors in a row
        self.queue: WorkQueue[str] = WorkQueue(self.reconcile, self._lane_of)
        self._reader = Reader(state)
        self._writer = StatusWriter(state, self._reader, self.queue)
        self._remover = Remover(state, self._reader, self.queue)
        self._unbound = Unbound(state, self._reader, self._writer, self._remover, self.queue)
        self.placer = Placer(state, review, self._reader, self._writer, self.queue)

    async def work(self, sandboxes_at_once: int) -> None:
        """Work until cancelled. Creates, statuses and deletes have workers of their own: no flood holds up the others.

        Most are for creates: what a busy API server does first goes by how many requests of each sort it has. That a
        Pod is there and does not run yet matters least, and is soon outdated.
        """
        quarter, few = (max(1, sandboxes_at_once // part) for part in (4, 24))
        api = self._state.api
        await self.queue.run(
            {
                _CREATES: Lane(api.creates.most, api.creates),
                _STATUSES: Lane(quarter),
                _STARTS: Lane(few),
                _DELETES: Lane(api.deletes.most, api.deletes),
            }
        )

    def _lane_of(self, uid: str) -> tuple[str, str]:
        """Return what there is to do for a Sandbox, by and large, and whose it is."""
        seen, pod = self._state.streams.sandboxes.get(uid), self._state.pod_of(uid)
        if seen is None:
            return _DELETES, "" if pod is None else pod.namespace
        if pod is None:
            return _CREATES, seen.namespace
        starts = pod.bound and pod.phase == "Pending" and not pod.deleting
        return _STARTS if starts else _STATUSES, seen.namespace

    async def reconcile(self, uid: str) -> None:
        """Do the next thing for the Sandbox of this UID, which may be gone."""
        try:
            await self._reconcile(uid)
        except SandberthError as error:
            # The API server is busy or away, or the object moved on: what was not done is still to be done.
            seen = self._state.streams.sandboxes.get(uid)
            LOG.info("Sandbox %s: %s; tried again.", uid if seen is None else f"{seen.namespace}/{seen.name}", error)
            self.queue.add_after(uid, self._pause_after(uid, error))
            if self._errors[uid] > 1:  # one conflict is ordinary, and does not cost the place in the queue
                self.placer.forget(uid)
        except Exception:
            self.placer.forget(uid)
            raise
        else:
            self._errors.pop(uid, None)

    def _pause_after(self, uid: str, error: SandberthError) -> float:
        self._state.metrics.retries.labels("sandbox", failure_of(error)).inc()
        count = self._errors[uid] = self._errors.get(uid, 0) + 1
        return pause_after(error, count, self._state.rng)

    async def _reconcile(self, uid: str) -> None:
        seen = self._state.streams.sandboxes.get(uid)
        if seen is None:
            await self._gone(uid)
            return
        try:
            sandbox = seen.parse()
        except ValidationError as error:
            problem = seen.problem or describe(error)
            LOG.warning("Sandbox %s/%s cannot be read: %s", seen.namespace, seen.name, problem)
            self.placer.forget(uid)  # else those that wait behind it are never tried
            await self._writer.write_unreadable(seen, problem)
            return
        now_s, now = self._state.now_s(), statuses.utc(self._state.wall_s())
        work = Work(uid, seen, sandbox, self._state.track(uid), now_s, now)
        if work.status.started_at is not None:
            work.track.has_run = True  # also where another process saw it start
        pod = self._state.pod_of(uid)
        if pod is not None and work.track.attempt is not None:
            pod = await self._answered_by_cache(uid, work.track, pod)
        if sandbox.deletion_timestamp is not None:
            await self._being_deleted(work, pod)
        elif work.status.phase is not None and work.status.phase.is_terminal:
            await self._after_end(work, pod)
        elif pod is None and work.track.attempt is not None:
            await self._continue(work)  # its outcome comes first, whatever else is due
        elif await self._expired(work, pod):
            return
        elif pod is not None:
            await self._follow(work, pod)
        elif not await self._lost(work):
            await self._place(work)

    async def _answered_by_cache(self, uid: str, track: Track, pod: PodFacts) -> PodFacts | None:
        """The cache shows a Pod while the outcome of the create is unknown: what is there now is the answer."""
        newest = await self._reader.pod_of_attempt(uid, pod)
        return None if newest is None else self.placer.creator.seen(track, newest)

    # --- without a Pod ---

    async def _place(self, work: Work) -> None:
        pod = await self.placer.place(work)
        if pod is not None:
            await self._follow(work, pod)

    async def _continue(self, work: Work) -> None:
        """Send the create whose outcome is not known again, and not before the server wants it."""
        left = work.track.attempt.not_before_s - work.now_s if work.track.attempt is not None else 0.0
        if left > 0:
            self.queue.add_after(work.uid, left)
            return
        pod = await self.placer.send(work)
        if pod is not None and not await self._expired(work, pod):
            await self._follow(work, pod)

    async def _lost(self, work: Work) -> bool:
        """No Pod where one was: store that the attempt ended, or end the Sandbox; False if none was ever there."""
        placed = work.status.node_name is not None
        number = max(work.track.last_number, work.stored_attempt)
        if not placed and number == work.stored_attempt:
            return False
        if not await self._reader.pod_is_gone(work):
            return True
        why = f": {work.track.taken_by}" if work.track.taken_by else ""
        if placed and work.sandbox.spec.recovery == "Never":
            message = f"the Pod on {work.status.node_name} is gone, and recovery is Never{why}"
            await self._finish(work, Phase.FAILED, FinishedReason.FAILED, message)
            return True
        gone = f"the Pod on {work.status.node_name} is gone" if placed else "the Pod went before it was recorded"
        message = gone + why
        self._count_loss(work, number)
        await self._writer.write_attempt_ended(work, number, PlacedReason.POD_LOST, message)
        return True

    def _count_loss(self, work: Work, number: int) -> None:
        """Have a lost Pod replaced at once, and one of many in a row after a growing pause: something removes them."""
        track = work.track
        if number <= track.lost_attempt:
            return
        recent = track.losses and work.now_s - track.lost_at_s < _LOSSES_FORGOTTEN_SECONDS
        track.losses = track.losses + 1 if recent else 1
        track.lost_attempt, track.lost_at_s = number, work.now_s
        if track.losses > 1:
            track.next_attempt_at_s = work.now_s + pause_seconds(track.losses - 1, self._state.rng)

    # --- with a Pod ---

    async def _follow(self, work: Work, pod: PodFacts) -> None:
        """There is a Pod: the status says what it does."""
        self.placer.waits_no_more(work)
        number = work.number_of(pod)
        work.track.last_number = max(work.track.last_number, number)
        if _is_outdated(work, pod):
            await self._remover.remove(work, pod)
            return
        if pod.terminal:
            await self._ended(work, pod)
            return
        if not pod.bound:
            if await self._unbound.gives_up(work, pod):
                return
            if not self._unbound.is_worth_telling(work, pod):
                pod = replace(pod, unschedulable=None)
        if self._may_soon_run(work, pod):
            return
        node_is_gone = await self._reader.node_is_gone(pod)
        work.track.taken_by = pod.disruption
        if node_is_gone:
            work.track.taken_by = f"node {pod.node_name} is gone"
            await self._remover.remove(work, pod)  # the Pod is lost, whatever it says
        elif await self._start_deadline_passed(work, pod):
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
                taken_by=work.track.taken_by,
                placed_message=message,
                record=record,
            ),
        )
        work.track.record = work.track.ask = None  # it stands in the status from here, and they are large
        work.track.warnings = ()
        if pod.phase == "Running" and work.status.phase in {None, Phase.PENDING, Phase.STARTING}:
            work.track.refusals = work.track.failed_starts = work.track.node_refusals = work.track.unschedulables = 0
            self._count_start(work, pod)

    def _count_start(self, work: Work, pod: PodFacts) -> None:
        metrics, made, now_s = self._state.metrics, work.track.pod_made, self._state.now_s()
        if made is not None and made[0] == pod.uid:
            metrics.pod_start_seconds.observe(now_s - made[1])
        if not work.track.has_run:
            work.track.has_run = True
            metrics.start_seconds.observe(now_s - work.track.first_seen_s)

    def _may_soon_run(self, work: Work, pod: PodFacts) -> bool:
        """Return whether the first status of a new Pod waits a moment for its start: one write then says both.

        In a burst the start is seen later, by as much as there is to do, and a status less is worth more.
        """
        is_new = pod.bound and pod.phase == "Pending" and not pod.deleting and not pod.waiting_message
        if not is_new or work.status.node_name is not None or work.stored_attempt >= work.number_of(pod):
            return False
        others = max(0, work.track.made_beside - 1)
        patience = _START_UNTOLD_SECONDS + _START_UNTOLD_SECONDS_A_CREATE * others
        longest = min(_LONGEST_START_UNTOLD_SECONDS, work.sandbox.spec.lifetime.start_deadline_seconds)
        left = min(patience, longest) - self._age_seconds(work, pod)
        if left > 0:
            self.queue.add_after(work.uid, left)
        return left > 0

    async def _start_deadline_passed(self, work: Work, pod: PodFacts) -> bool:
        if pod.phase != "Pending" or pod.deleting or not pod.created_at:
            return False
        deadline = work.sandbox.spec.lifetime.start_deadline_seconds
        left = deadline - self._age_seconds(work, pod)
        if left > 0:
            self.queue.add_after(work.uid, left)
            return False
        message = f"the Pod did not run within {deadline} s"
        if not pod.bound:
            message += ": kube-scheduler did not bind it"
        if pod.waiting_reason:
            message += f": {pod.waiting_reason} {pod.waiting_message}".rstrip()
        await self._finish(work, Phase.FAILED, FinishedReason.START_DEADLINE_EXCEEDED, message, pod=pod)
        return True

    def _age_seconds(self, work: Work, pod: PodFacts) -> float:
        """Return how long this process has known a Pod. Its creationTimestamp comes from another clock."""
        track = work.track
        if track.pod_made is None or track.pod_made[0] != pod.uid:
            track.pod_made = (pod.uid, work.now_s)
        return work.now_s - track.pod_made[1]

    async def _ended(self, work: Work, pod: PodFacts) -> None:
        """The Pod is terminal: the program's own end is final, everything else is made good."""
        number = work.number_of(pod)
        if work.status.node_name is None and work.stored_attempt >= number:
            await self._remover.remove(work, pod)  # its end is stored
            return
        ending = ending_of(pod)
        why = statuses.loss_message(pod) if ending is Ending.LOST else statuses.exit_message(pod)
        if ending is Ending.COMPLETED:
            await self._finish(work, Phase.SUCCEEDED, FinishedReason.COMPLETED, why, pod=pod)
        elif ending is Ending.FAILED:
            await self._finish(work, Phase.FAILED, FinishedReason.FAILED, why, pod=pod)
        elif ending is Ending.LOST and work.sandbox.spec.recovery == "Never":
            message = f"the Pod was lost on {pod.node_name}, and recovery is Never: {why}"
            await self._finish(work, Phase.FAILED, FinishedReason.FAILED, message, pod=pod)
        elif ending is Ending.LOST:
            self._count_loss(work, number)
            message = f"the Pod was lost on {pod.node_name}: {why}"
            await self._writer.write_attempt_ended(work, number, PlacedReason.POD_LOST, message)
        elif self._count_refusal(work, pod, ending) >= MAX_FAILED_STARTS:
            message = f"{MAX_FAILED_STARTS} Pods failed before they ran; the last on {pod.node_name}: {why}"
            await self._finish(work, Phase.FAILED, FinishedReason.FAILED, message, pod=pod)
        else:
            message = work.track.last_node_refusal = f"refused by {pod.node_name}: {why}"
            await self._writer.write_attempt_ended(work, number, PlacedReason.NODES_REFUSED, message)

    def _count_refusal(self, work: Work, pod: PodFacts, ending: Ending) -> int:
        """Keep the Sandbox from the node that did not run its Pod; return how many Pods failed before they ran."""
        track = work.track
        if track.counted_pod == pod.uid:
            return track.failed_starts
        track.counted_pod = pod.uid
        if ending is Ending.NEVER_RAN:
            track.failed_starts += 1
        node = self._state.fleet.by_name(pod.node_name)
        if node is not None:
            track.node_refusals += 1
            count, rng, longest = track.node_refusals, self._state.rng, LONGEST_EXCLUSION_SECONDS
            pause = pause_seconds(count, rng, longest=longest)
            # A kubelet may lack what the API does not show, and then nothing shows that it has it again either.
            blind_pause = pause_seconds(count, rng, first=_FIRST_BLIND_RETRY_SECONDS, longest=longest)
            track.excluded[node.facts.uid] = Exclusion(
                work.now_s + pause, node.changes, expires_s=work.now_s + blind_pause
            )
        return track.failed_starts

    # --- the end of a Sandbox ---

    async def _expired(self, work: Work, pod: PodFacts | None) -> bool:
        """End a Sandbox whose shutdown time has come; False while there is time, or if it has ended by itself."""
        shutdown = work.sandbox.spec.lifetime.shutdown_time
        if shutdown is None or (pod is not None and pod.terminal):
            return False
        left = shutdown.timestamp() - self._state.wall_s()
        if left > 0:
            self.queue.add_after(work.uid, left)
            return False
        if work.status.started_at is not None or (pod is not None and pod.started_at and pod.ran):
            phase, message = Phase.SUCCEEDED, "the shutdown time has come"
        else:
            phase, message = Phase.FAILED, statuses.never_started_message(work.status)
        await self._finish(work, phase, FinishedReason.EXPIRED, message, pod=pod)
        return True

    async def _finish(
        self, work: Work, phase: Phase, reason: FinishedReason, message: str, *, pod: PodFacts | None = None
    ) -> None:
        self.placer.waits_no_more(work)
        await self._writer.write_finished(work, phase, reason, message, pod=pod)

    async def _after_end(self, work: Work, pod: PodFacts | None) -> None:
        """A final Sandbox: a Pod that still runs goes, and the object goes when its time has come."""
        self.placer.waits_no_more(work)
        if pod is not None and not pod.terminal:
            await self._remover.remove(work, pod)
        ttl, age = work.sandbox.spec.lifetime.ttl_seconds_after_finished, self._seconds_since_end(work)
        if ttl is None:
            return
        left = ttl - age
        if left > 0:
            self.queue.add_after(work.uid, left)
        elif not await self._reader.is_current(work):
            self.queue.add(work.uid)
        elif not await self._state.api.delete_sandbox(
            work.sandbox.namespace, work.sandbox.name, work.uid, work.seen.resource_version
        ):
            await self._reader.reread(work)  # its time may have been changed

    def _seconds_since_end(self, work: Work) -> float:
        """Return how long this process has known that a Sandbox has ended. Its finishedAt comes from a node's clock.

        An age that no clock skew explains counts too: else a TTL longer than the time between restarts would never end.
        """
        if work.track.ended_s is None:
            finished = work.status.condition(SandboxCondition.FINISHED)
            age = 0.0 if finished is None else (work.now - finished.last_transition_time).total_seconds()
            work.track.ended_s = work.now_s - max(0.0, age - _MOST_CLOCK_SKEW_SECONDS)
        return work.now_s - work.track.ended_s

    async def _being_deleted(self, work: Work, pod: PodFacts | None) -> None:
        """Somebody's finalizer keeps the object: the Pod goes all the same, and nothing new starts."""
        self.placer.waits_no_more(work)
        if pod is None and work.track.attempt is not None:
            pod = await self.placer.send(work)
        if pod is None or work.sandbox.is_orphaning:
            return
        await self._remover.remove(work, pod)
        ended = work.status.phase is not None and work.status.phase.is_terminal
        if not pod.terminal and not ended and work.status.phase is not Phase.TERMINATING:
            status = work.status.model_copy(update={"phase": Phase.TERMINATING})
            status = statuses.with_condition(
                status,
                SandboxCondition.READY,
                False,
                ReadyReason.POD_LOST,
                "the Sandbox is being deleted, and its Pod with it",
                generation=work.sandbox.generation,
                now=work.now,
            )
            await self._writer.write(work, status)

    async def _gone(self, uid: str) -> None:
        """The Sandbox is gone: its create is followed to an answer, then its Pod goes by UID."""
        track = self._state.tracks.get(uid)
        pod = self._state.pod_of(uid)
        if track is not None and track.attempt is not None:
            try:
                if pod is not None:
                    pod = await self._answered_by_cache(uid, track, pod)
                if track.attempt is not None:
                    pod = await self.placer.creator.send(uid, track)
            except (Refused, NameTaken):
                pod = None
            except Unanswered as error:
                self.placer.again(uid, track, error)
                return
        if pod is None:
            self.placer.forget(uid)
            self._state.tracks.pop(uid, None)
            self._errors.pop(uid, None)
        elif track is not None or await self._reader.sandbox_is_gone(uid, pod):
            self.placer.forget(uid)
            await self._remover.remove_left_behind(uid, pod)


def _is_outdated(work: Work, pod: PodFacts) -> bool:
    """Return whether the spec was corrected after this Pod was made and before Placed was written.

    A Pod of a later generation than the Sandbox's says that we have not seen the newest Sandbox yet. Another lifetime
    changes no Pod; whether that is all that changed is known only to the process that made it.
    """
    return (
        work.status.node_name is None
        and work.stored_attempt < work.number_of(pod)  # else Placed was written, and somebody cleared the node's name
        and pod.generation is not None
        and pod.generation < work.sandbox.generation
        and work.track.made_from != (pod.generation, work.sandbox.spec.substance)
    )
