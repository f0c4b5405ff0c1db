"""Reconciles one Sandbox at a time, from any state.

A reconcile looks once, decides without I/O, and then acts: `stages.py` says where the Sandbox's attempt stands,
`steps.py` chooses one step, and `_carry_out` takes it. The status is written only if it differs, so a repeated
reconcile changes nothing.

The next reconcile of a Sandbox is triggered by:
- a change of the Sandbox, its Pod or its node, or by freed capacity if it waits (the `handle_*` methods);
- the `Result` of the last one, if another step must follow at once or at a deadline. The operator's own status writes
  trigger nothing by themselves;
- its shutdown time;
- an error, after a backoff.
"""

import logging
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import kopf
from pydantic import ValidationError

from sandberth.control.cache.accounting import nomination_of
from sandberth.control.cache.cluster import State
from sandberth.control.cache.eventhandlers import CapacityChange, EventHandlers, NodeChange, lost_its_owner
from sandberth.control.cache.stores import NEW, CachedSandbox, lived_seconds
from sandberth.control.queue.limiter import Limiter
from sandberth.control.queue.workqueue import WorkQueue
from sandberth.control.sandboxes.deletes import Remover
from sandberth.control.sandboxes.endings import Ending
from sandberth.control.sandboxes.evictions import Evictions
from sandberth.control.sandboxes.history import History
from sandberth.control.sandboxes.lifetime import Lifetime
from sandberth.control.sandboxes.notes import NotesBySandbox
from sandberth.control.sandboxes.placing.claims import Claims
from sandberth.control.sandboxes.placing.creates import Creates
from sandberth.control.sandboxes.placing.placer import Placer
from sandberth.control.sandboxes.pods import Pods
from sandberth.control.sandboxes.reads import Reader
from sandberth.control.sandboxes.result import DONE, REQUEUE, Result
from sandberth.control.sandboxes.stages import Attempt, Stage, observe
from sandberth.control.sandboxes.starts import FailedStarts
from sandberth.control.sandboxes.statuswriter import StatusWriter
from sandberth.control.sandboxes.steps import Step, next_step, seconds_until_shutdown
from sandberth.control.sandboxes.waiting import Waits
from sandberth.control.sandboxes.work import Work
from sandberth.control.scheduling.attempt import Attempts
from sandberth.control.scheduling.binder import Binder, NameTaken, Rejected, Unanswered
from sandberth.control.telemetry.logfilter import EVERY_ONE
from sandberth.control.telemetry.metrics import DELETED
from sandberth.core.errors import SandberthError
from sandberth.kube import names
from sandberth.kube.names import QUEUED, Phase, PlacedReason
from sandberth.kube.resources.nodes import NodeObject
from sandberth.kube.resources.objects import describe, utc
from sandberth.kube.resources.pods import PodFacts

LOG = logging.getLogger(__name__)
_CREATES = "creates"
_STATUSES = "statuses"
_STARTS = "starts"
_DELETES = "deletes"
_CLAIMS = "claims"
# In these steps a Sandbox keeps its place in the queues. The lost Pod may be an unbound one with which it has waited.
_WAITING_STEPS = frozenset({Step.PLACE, Step.RESEND, Step.RESUME, Step.RECORD_LOSS})


class SandboxController:
    """Reconciles Sandboxes. `queue` holds their UIDs."""

    def __init__(self, state: State, handlers: EventHandlers) -> None:
        self._state = state
        self._is_active = False
        self.notes = NotesBySandbox(state.now_s)
        self.queue: WorkQueue[str] = WorkQueue(self.reconcile, self._lane_of)
        self.waits = waits = Waits(state, self.notes, self.queue)
        self._reader = reader = Reader(state)
        self._writer = writer = StatusWriter(state, reader)
        self._remover = remover = Remover(state, self.notes, reader)
        self._binder = Binder(state, waits.retry_without_node)
        self._lifetime = Lifetime(state, reader, writer, remover, waits)
        self._claims = Claims(state, reader, writer, waits, self._lifetime)
        creates = Creates(state, reader, self._binder, writer, waits)
        self._placer = Placer(state, reader, writer, remover, waits, self._claims, creates)
        self._pods = Pods(state, reader, writer, remover, self._lifetime, Evictions(state), FailedStarts(state))
        self._history = History(state.stores)
        state.stores.sandboxes.subscribe(self._handle_sandbox)
        state.stores.pods.subscribe(self._handle_pod)
        state.networks.subscribe(self._handle_network_change)
        handlers.subscribe(self)

    def register(self, registry: kopf.OperatorRegistry) -> None:
        stores = self._state.stores

        @kopf.on.event(names.GROUP, names.VERSION, names.SANDBOXES, registry=registry)
        async def handle_sandbox_event(event: kopf.RawEvent, **_: Any) -> None:
            """Update the cached Sandbox. The cache then calls `_handle_sandbox`, which queues it for `reconcile`."""
            stores.event_counts[names.SANDBOXES] += 1
            stores.observe_sandbox(event["object"], deleted=event["type"] == "DELETED")

    def resync(self) -> None:
        """Queue every Sandbox, also deleted ones that left a Pod, and from now on each one that changes."""
        self._is_active = True
        oldest_first = sorted(self._state.stores.sandboxes, key=lambda seen: seen.resource_version)
        for uid in (*(seen.uid for seen in oldest_first), *self._state.pods_of):
            self.queue.add(uid)

    def close(self) -> None:
        self.queue.close()

    async def run(self) -> None:
        """Work until cancelled. Creates, statuses and deletes have separate lanes, so none blocks the others.

        Creates get the most slots, because a busy API server serves each kind in proportion to its requests. Writes
        of the phase Starting get the fewest, because they matter least and are soon outdated.
        """
        quarter, few = (max(1, self._state.settings.concurrency // part) for part in (4, 24))
        api = self._state.api
        await self.waits.restore(self._queued())
        await self.queue.run(
            {
                _CREATES: api.creates,
                _STATUSES: Limiter(quarter),
                _CLAIMS: Limiter(few),
                _STARTS: Limiter(few),
                _DELETES: api.deletes,
            }
        )

    def _queued(self) -> Iterator[Work]:
        for seen in self._state.stores.sandboxes:
            pod = self._state.pod_of(seen.uid)
            if seen.waits_for in QUEUED and (pod is None or pod.unbound is not None):
                with suppress(ValidationError):
                    yield self._begin_work(seen)

    def _lane_of(self, uid: str) -> tuple[str, str]:
        """Return the lane for a Sandbox's likely next step, and its namespace."""
        seen = self._state.stores.sandboxes.get(uid)
        pod = self._state.pod_of(uid)
        if seen is None:
            return _DELETES, "" if pod is None else pod.namespace
        if pod is None or pod.unbound is not None:
            return _CLAIMS if seen.claimed_pod else _CREATES, seen.namespace
        starts = pod.bound and pod.phase == "Pending" and not pod.deleting
        return _STARTS if starts else _STATUSES, seen.namespace

    # --- reconciling ---

    async def reconcile(self, uid: str) -> None:
        """Take the next step for this Sandbox, which may be deleted."""
        self._state.metrics.reconciles.inc()
        try:
            result = await self._reconcile(uid)
        except SandberthError as error:
            # The API server is busy or unreachable, or the object changed, so retry.
            seen = self._state.stores.sandboxes.get(uid)
            LOG.info("Sandbox %s: %s; retrying.", uid if seen is None else f"{seen.namespace}/{seen.name}", error)
            result = Result(self.waits.pause_after_reconcile(uid, error))
        except Exception:
            self.waits.forget(uid)
            raise
        else:
            self.waits.forget_errors(uid)
        self.queue.add_after(uid, result.requeue_after_seconds)

    async def _reconcile(self, uid: str) -> Result:
        # 1. A Sandbox that no longer exists only needs its Pod deleted.
        seen = self._state.stores.sandboxes.get(uid)
        if seen is None:
            LOG.debug("Sandbox %s: deleted, step %s.", uid, Step.CLEAN_UP.name, extra=EVERY_ONE)
            return await self._clean_up_deleted(uid)

        # 2. One that cannot be parsed only gets a condition that says why.
        try:
            work = self._begin_work(seen)
        except ValidationError as error:
            return await self._report_unreadable(seen, seen.problem or describe(error))

        # 3. Look, and decide.
        attempt = self._observe(work, await self._resolve_pod(work))
        wall_s = self._state.wall_s()
        step = next_step(attempt, work.sandbox, wall_s)
        text = "Sandbox %s/%s: stage %s, step %s."
        LOG.debug(text, seen.namespace, seen.name, attempt.stage.name, step.name, extra=EVERY_ONE)

        # 4. Act. The timer for the shutdown time is set first, so that an error cannot delay it.
        seconds_left = seconds_until_shutdown(work.sandbox, wall_s)
        if seconds_left > 0:
            self.queue.add_after(uid, seconds_left)
        return await self._carry_out(step, work, attempt)

    def _observe(self, work: Work, cached: PodFacts | None) -> Attempt:
        """Return where the attempt stands, and update what is remembered about it."""
        attempts = work.notes.attempts
        attempt = observe(work.sandbox, cached, self._history.last_pod(work.uid), attempts)
        if attempt.pod is None:
            self._history.forget(work.uid)
            return attempt
        attempts.count(work.number_of(attempt.pod))
        if not attempt.pod_exists and attempt.stage is not Stage.UNANSWERED:
            self._binder.adopt(attempts, attempt.pod)  # It has come and gone, which answers any open request.
        return attempt

    async def _carry_out(self, step: Step, work: Work, attempt: Attempt) -> Result:  # noqa: C901, PLR0911, PLR0912 - One case for each step.
        if step not in _WAITING_STEPS:
            self.waits.stop_waiting(work)
        match step, attempt.pod:
            case Step.PLACE, unbound:
                return await self._go_on(work, await self._placer.place(work, unbound))
            case Step.RESEND, _:
                return await self._resend(work)
            case Step.HAND_OVER, _:
                return await self._hand_over(work, attempt)
            case Step.FOLLOW, PodFacts() as pod:
                return await self._follow(work, pod) if await self._can_trust(work, attempt) else REQUEUE
            case Step.RECORD_END, PodFacts() as pod:
                return await self._pods.record_end(work, pod) if await self._can_trust(work, attempt) else REQUEUE
            case Step.RECORD_LOSS, last:
                return await self._lifetime.record_loss(work, last)
            case Step.WITHDRAW, PodFacts() as pod:
                return await self._lifetime.withdraw(work, pod, pod_exists=attempt.pod_exists)
            case Step.DELETE_POD, PodFacts() as pod:
                return await self._remover.remove(work, pod)
            case Step.DELETE_UNSTARTED, PodFacts() as pod:
                return await self._remover.remove_unstarted(work, pod)
            case Step.SUSPEND, _:
                return await self._lifetime.suspend(work, attempt)
            case Step.RESUME, _:
                return await self._resume(work, attempt)
            case Step.EXPIRE, _:
                return await self._lifetime.expire(work, attempt)
            case Step.CLEAN_UP, _:
                return await self._clean_up_finished(work, attempt)
            case Step.DELETE_SANDBOX, _:
                return await self._lifetime.delete_sandbox(work)
            case Step.TERMINATE, _:
                return await self._lifetime.terminate(work, attempt.existing_pod)
        raise RuntimeError(f"the step {step.name} needs a Pod")

    async def _advance(self, work: Work, attempt: Attempt) -> Result:
        """Decide again after a step has changed the attempt, which saves a turn through the queue."""
        step = next_step(attempt, work.sandbox, self._state.wall_s())
        return await self._carry_out(step, work, attempt)

    async def _go_on(self, work: Work, answer: PodFacts | Result) -> Result:
        if isinstance(answer, Result):
            return answer
        return await self._advance(work, self._observe(work, answer))

    async def _resend(self, work: Work) -> Result:
        attempts = work.notes.attempts
        if attempts.open_request is not None and attempts.open_request.not_before_s > work.now_s:
            return Result(attempts.open_request.not_before_s - work.now_s)  # The API server has sent Retry-After.
        answer = await self._placer.create(work)
        if work.sandbox.spec.suspended and attempts.open_request is None:
            return REQUEUE  # The suspension must not wait for the backoff of a rejected request.
        return await self._go_on(work, answer)

    async def _hand_over(self, work: Work, attempt: Attempt) -> Result:
        result = await self._claims.complete(work)
        if result is None:
            return await self._advance(work, Attempt(Stage.MISSING, attempt.pod))
        return result

    async def _can_trust(self, work: Work, attempt: Attempt) -> bool:
        """Return whether the Pod may be written to the status. If it is older than that, the API server is asked."""
        if attempt.pod is None or not attempt.is_behind_status:
            return True
        return await self._reader.confirm_pod_current(work.uid, attempt.pod)

    async def _follow(self, work: Work, pod: PodFacts) -> Result:
        """Follow a Pod, unless it is unschedulable and a pool now offers a better start."""
        outcome = await self._claims.reconsider(work, pod)
        if isinstance(outcome, Ending):
            return await self._lifetime.end_attempt(work, outcome, pod)
        followed = await self._pods.follow(work, pod)
        reminded = await self._claims.remind_kubelet(work, pod)
        return min(outcome, followed, reminded)

    async def _resume(self, work: Work, attempt: Attempt) -> Result:
        waiting = await self._lifetime.wait_for_old_pod(work)
        if waiting is not None:
            return waiting
        return await self._carry_out(Step.PLACE, work, attempt)

    async def _clean_up_finished(self, work: Work, attempt: Attempt) -> Result:
        result = DONE
        if attempt.stage is Stage.UNANSWERED:
            created, result = await self._settle_request(work.uid, work.notes.attempts)
            attempt = self._observe(work, created)
        return min(result, await self._lifetime.clean_up(work, attempt.existing_pod))

    def _begin_work(self, seen: CachedSandbox) -> Work:
        sandbox = seen.parse()
        notes = self.notes.ensure(seen.uid)
        stored = sandbox.status.placement and sandbox.status.placement.first_version
        notes.first_version = notes.first_version or stored or seen.resource_version
        if sandbox.status.started_at is not None:
            # An earlier leader may have counted this Sandbox's start in the metrics, so do not count it again.
            notes.pod.start_is_counted = True
        return Work(seen.uid, seen, sandbox, notes, self._state.now_s(), utc(self._state.wall_s()))

    async def _report_unreadable(self, seen: CachedSandbox, problem: str) -> Result:
        LOG.warning("Sandbox %s/%s cannot be read: %s", seen.namespace, seen.name, problem)
        self.waits.forget(seen.uid)  # An unreadable Sandbox must not block the Sandboxes queued behind it.
        return await self._writer.write_unreadable(seen, problem)

    async def _resolve_pod(self, work: Work) -> PodFacts | None:
        """Return the Sandbox's Pod, or None if it has none. Delete a second Pod if two leaders each gave it one."""
        pod = self._state.pod_of(work.uid)
        pods = self._state.stores.pods
        # If a request to create the Sandbox's Pod is still unanswered, this cached Pod may be its result.
        if pod is not None and work.notes.attempts.open_request is not None:
            pod = await self._adopt_cached_pod(work.uid, work.notes.attempts, pod)
        # A Sandbox that has taken a warm Pod may also have a cold Pod, which a former leader created for it. A Pod with
        # the Sandbox's name is such a duplicate unless it has another owner or is from a later placement attempt.
        cold = pods.by_name(work.sandbox.namespace, work.sandbox.name) if work.seen.claimed_pod else None
        if cold is None or cold.owner_uid != work.uid or cold.claimed or work.number_of(cold) > work.status.attempt:
            return pod
        # Delete the duplicate cold Pod. Return the claimed warm Pod only if the Sandbox already owns it.
        await self._remover.remove(work, cold)
        claimed = pods.get(work.seen.claimed_pod)
        return claimed if claimed is not None and claimed.owner_uid == work.uid else None

    async def _adopt_cached_pod(self, uid: str, attempts: Attempts, pod: PodFacts) -> PodFacts | None:
        """Find out whether an unanswered create request succeeded, by rereading the cached Pod."""
        newest = await self._reader.reread_pod(uid, pod)
        return None if newest is None else self._binder.adopt(attempts, newest)

    async def _settle_request(self, uid: str, attempts: Attempts) -> tuple[PodFacts | None, Result]:
        """Repeat the open request of a Sandbox that needs no Pod any more, to learn what must be cleaned up."""
        try:
            return await self._binder.send(uid, attempts), DONE
        except (Rejected, NameTaken):
            return None, DONE
        except Unanswered as error:
            return None, Result(self.waits.pause_after_create(attempts.open_request, error.error))

    async def _clean_up_deleted(self, uid: str) -> Result:
        """Complete any unanswered create request of a deleted Sandbox, and then delete its Pod by UID."""
        notes = self.notes.get(uid)
        pod = self._state.pod_of(uid)
        if pod is not None and notes is not None and notes.attempts.open_request is not None:
            # A binding is not repeated while its Pod exists. Deleting that Pod settles it.
            pod = await self._adopt_cached_pod(uid, notes.attempts, pod)
        if pod is None and notes is not None and notes.attempts.open_request is not None:
            pod, result = await self._settle_request(uid, notes.attempts)
            if pod is None and notes.attempts.open_request is not None:
                return result
        if pod is None:
            self.waits.forget(uid)
            self.notes.pop(uid, None)
        elif notes is not None or await self._reader.confirm_sandbox_gone(uid, pod):
            self.waits.forget(uid)
            return await self._remover.remove_left_behind(uid, pod)
        return DONE

    # --- events that queue a Sandbox ---

    def _handle_sandbox(self, old: CachedSandbox | None, new: CachedSandbox | None) -> None:
        seen = new or old
        if seen is None or not self._is_active:
            return
        if old is None:
            # Creating the Sandbox's in-memory state starts the measurement of its start latency.
            self.notes.ensure(seen.uid).first_version = seen.resource_version
        elif new is None and old.phase == Phase.RUNNING:
            lived = lived_seconds(old, self._state.wall_s())
            if lived is not None:
                self._state.metrics.lifetime_seconds.labels(DELETED).observe(lived)
        if seen.uid != self._state.own_write_uid:
            self.queue.add(seen.uid)

    def _handle_pod(self, old: PodFacts | None, new: PodFacts | None) -> None:
        pod = new or old
        if pod is None or not self._is_active:
            return
        if new is None and pod.disruption and (notes := self.notes.get(pod.owner_uid or "")) is not None:
            # Remember why the Pod was evicted, because it may be gone before a reconcile has seen the reason.
            notes.pod.taken_by = pod.disruption
        if lost_its_owner(old, pod) and old.owner_uid is not None:
            self.queue.add(old.owner_uid)
        if (
            pod.owner_uid is not None
            and pod.owner_uid != self._state.own_write_uid
            and not self._is_leftover_terminating(pod.owner_uid, new)
        ):
            self.queue.add(pod.owner_uid)
        if new is None and (namesake := self._state.stores.sandboxes.by_name(pod.namespace, pod.name)) is not None:
            self.waits.end_backoff(namesake.uid, PlacedReason.POD_NAME_TAKEN)
        if (new is None or new.terminal) and (old is None or not old.terminal):
            self._wake_waiting()
            self.waits.for_quota.retry_after_recount(pod.namespace)
        elif self._may_free_capacity(old, new):
            self._wake_waiting()

    def _handle_network_change(self, namespace: str) -> None:
        """Queue a namespace's Sandboxes that may wait for their network. Those that wait for a node keep their turn."""
        for seen in self._state.stores.sandboxes if self._is_active else ():
            if (
                seen.namespace == namespace
                and seen.phase in {NEW, Phase.PENDING}
                and seen.uid not in self.waits.for_node
            ):
                self.queue.add(seen.uid)

    def _is_leftover_terminating(self, owner_uid: str, pod: PodFacts | None) -> bool:
        """Return whether a deleted Sandbox's Pod is terminating, and so needs no work until it is gone."""
        if pod is None or not pod.deleting or owner_uid in self._state.stores.sandboxes:
            return False
        notes = self.notes.get(owner_uid)
        return notes is None or notes.attempts.open_request is None

    def _may_free_capacity(self, old: PodFacts | None, new: PodFacts | None) -> bool:
        """Return whether a live Pod may have freed capacity: resized, bound elsewhere, or no longer starting."""
        if old is None or new is None:
            return False
        if (old.requests, old.node_name, nomination_of(old)) != (new.requests, new.node_name, nomination_of(new)):
            return True
        has_started = old.phase == "Pending" and new.phase != "Pending"
        return has_started and self._state.flags.best_of_k_too_many_starting

    def _enqueue_pods_on(self, node_name: str) -> None:
        if not self._is_active:
            return
        for pod in self._state.stores.pods:
            if pod.owner_uid is not None and pod.node_name == node_name:
                self.queue.add(pod.owner_uid)

    def _wake_waiting(self) -> None:
        """Retry the waiting Sandboxes, once per batch of changes."""
        if self._is_active:
            self.waits.retry_without_node()

    def handle_node_change(self, change: NodeChange) -> None:
        if change.is_new or change.readiness_changed:
            self._enqueue_pods_on(change.node.facts.name)
        self._wake_waiting()

    def handle_node_deletion(self, node: NodeObject) -> None:
        self._enqueue_pods_on(node.metadata.name)

    def handle_capacity_change(self, change: CapacityChange) -> None:
        if change.settings_changed:
            self._wake_waiting()
        elif change.has_new_report and self._is_active:
            self.waits.for_node.recheck_soon()  # The node may have fallen below the memory ceiling.

    def handle_flags_change(self) -> None:
        self._wake_waiting()
