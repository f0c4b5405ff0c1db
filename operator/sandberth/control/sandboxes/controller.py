"""Reconciles one Sandbox at a time, from any state.

Level-triggered: every call reads the latest Sandbox and Pod and takes one step. The status is written only if it
differs, so repeating a call changes nothing. A new attempt starts only after the status records the end of the last.
"""

import logging
from typing import Any

import kopf
from pydantic import ValidationError

from sandberth.control.cache.cluster import State
from sandberth.control.cache.eventhandlers import CapacityChange, EventHandlers, NodeChange, lost_its_owner
from sandberth.control.cache.streams import CachedSandbox, lived_seconds
from sandberth.control.queue.workqueue import WorkerPool, WorkQueue
from sandberth.control.sandboxes import status as statuses
from sandberth.control.sandboxes.deletes import Remover
from sandberth.control.sandboxes.lifetime import Lifetime, Suspension
from sandberth.control.sandboxes.memory import Memories, SandboxMemory
from sandberth.control.sandboxes.placing import Placer
from sandberth.control.sandboxes.pods import Pods
from sandberth.control.sandboxes.reads import Reader
from sandberth.control.sandboxes.statuswriter import StatusWriter
from sandberth.control.sandboxes.unbound import Unbound
from sandberth.control.sandboxes.work import Work
from sandberth.control.scheduling.binder import NameTaken, Rejected, Unanswered
from sandberth.control.telemetry.metrics import DELETED
from sandberth.core.errors import SandberthError
from sandberth.kube import names
from sandberth.kube.names import Phase, PlacedReason, ReadyReason, SandboxCondition
from sandberth.kube.nodes import Node
from sandberth.kube.objects import describe, utc
from sandberth.kube.pods import PodFacts
from sandberth.kube.retries import Failure, failure_of, pause_after

LOG = logging.getLogger(__name__)
_CREATES, _STATUSES, _STARTS, _DELETES, _CLAIMS = "creates", "statuses", "starts", "deletes", "claims"


class SandboxController:
    """Reconciles Sandboxes. `queue` holds their UIDs."""

    def __init__(self, state: State, handlers: EventHandlers) -> None:
        self._state = state
        self._is_active = False
        self.memories = Memories(state.now_s)
        self._errors: dict[str, int] = {}  # UID -> errors in a row
        self.queue: WorkQueue[str] = WorkQueue(self.reconcile, self._pool_of)
        self._reader = Reader(state)
        self._writer = StatusWriter(state, self._reader, self.queue)
        self._remover = Remover(state, self.memories, self._reader, self.queue)
        self.placer = Placer(state, self.memories, self._reader, self._writer, self.queue)
        parts = (state, self._reader, self._writer, self._remover)
        self._lifetime = Lifetime(*parts, self.placer, self.queue)
        self._suspension = Suspension(*parts, self.placer, self.queue, self._lifetime)
        self._pods = Pods(*parts, self.placer, self.queue, Unbound(*parts, self.queue), self._lifetime)
        state.streams.sandboxes.subscribe(self._sandbox_changed)
        state.streams.pods.subscribe(self._pod_changed)
        handlers.subscribe(self)

    def register(self, registry: kopf.OperatorRegistry) -> None:
        """Add the kopf handler for Sandboxes."""
        streams = self._state.streams

        @kopf.on.event(names.GROUP, names.VERSION, names.SANDBOXES, registry=registry)
        async def sandbox_event(event: kopf.RawEvent, **_: Any) -> None:
            """Update the cache. It calls `_sandbox_changed`, which queues the Sandbox for `reconcile`."""
            streams.event_counts[names.SANDBOXES] += 1
            streams.observe_sandbox(event["object"], deleted=event["type"] == "DELETED")

    def resync(self) -> None:
        """Queue every Sandbox, also deleted ones that left a Pod, and from now on each one that changes."""
        self._is_active = True
        for uid in (*(seen.uid for seen in self._state.streams.sandboxes), *self._state.pods_of):
            self.queue.add(uid)

    def close(self) -> None:
        """Accept no more work."""
        self.queue.close()

    async def run(self) -> None:
        """Work until cancelled. Creates, statuses and deletes have separate workers, so none blocks the others.

        Creates get the most, because a busy API server serves each kind in proportion to its requests. The status
        Starting gets the fewest: it matters least and is soon outdated.
        """
        quarter, few = (max(1, self._state.settings.concurrency // part) for part in (4, 24))
        api = self._state.api
        await self.queue.run(
            {
                _CREATES: WorkerPool(api.creates.most, api.creates),
                _STATUSES: WorkerPool(quarter),
                _CLAIMS: WorkerPool(few),
                _STARTS: WorkerPool(few),
                _DELETES: WorkerPool(api.deletes.most, api.deletes),
            }
        )

    def _pool_of(self, uid: str) -> tuple[str, str]:
        """Return the worker pool for a Sandbox's likely next step, and its namespace."""
        seen, pod = self._state.streams.sandboxes.get(uid), self._state.pod_of(uid)
        if seen is None:
            return _DELETES, "" if pod is None else pod.namespace
        if pod is None:
            return _CLAIMS if seen.claimed_pod else _CREATES, seen.namespace
        starts = pod.bound and pod.phase == "Pending" and not pod.deleting
        return _STARTS if starts else _STATUSES, seen.namespace

    # --- events that queue a Sandbox ---

    def _sandbox_changed(self, old: CachedSandbox | None, new: CachedSandbox | None) -> None:
        seen = new or old
        if seen is None or not self._is_active:
            return
        if old is None:
            self.memories.of(seen.uid)  # its start is timed from here
        elif new is None and old.phase == Phase.RUNNING:
            lived = lived_seconds(old, self._state.wall_s())
            if lived is not None:
                self._state.metrics.lifetime_seconds.labels(DELETED).observe(lived)
        if seen.uid != self._state.quiet:
            self.queue.add(seen.uid)

    def _pod_changed(self, old: PodFacts | None, new: PodFacts | None) -> None:
        pod = new or old
        if pod is None or not self._is_active:
            return
        if lost_its_owner(old, pod) and old.owner_uid is not None:
            self.queue.add(old.owner_uid)
        if (
            pod.owner_uid is not None
            and pod.owner_uid != self._state.quiet
            and not self._is_leftover_terminating(pod.owner_uid, new)
        ):
            self.queue.add(pod.owner_uid)
        if new is None:
            self._name_is_free(pod)
        if (new is None or new.terminal) and (old is None or not old.terminal):
            self._wake_waiting()
            self.placer.quota.pod_ended(pod.namespace)
        elif self._frees(old, new):
            self._wake_waiting()

    def _is_leftover_terminating(self, owner_uid: str, pod: PodFacts | None) -> bool:
        """Return whether a deleted Sandbox's Pod is terminating, and so needs no work until it is gone."""
        if pod is None or not pod.deleting or owner_uid in self._state.streams.sandboxes:
            return False
        memory = self.memories.get(owner_uid)
        return memory is None or memory.attempt is None

    def _frees(self, old: PodFacts | None, new: PodFacts | None) -> bool:
        """Return whether a live Pod may have freed capacity: resized, bound elsewhere, or no longer starting."""
        if old is None or new is None:
            return False
        return (old.requests, old.node_name) != (new.requests, new.node_name) or (
            old.phase == "Pending" != new.phase and self._state.flags.best_of_k_too_many_starting
        )

    def _name_is_free(self, pod: PodFacts) -> None:
        seen = self._state.streams.sandboxes.by_name(pod.namespace, pod.name)
        if seen is not None:
            self.placer.cause_is_gone(seen.uid, PlacedReason.POD_NAME_TAKEN)

    def _enqueue_pods_on(self, node_name: str) -> None:
        if not self._is_active:
            return
        for pod in self._state.streams.pods:
            if pod.owner_uid is not None and pod.node_name == node_name:
                self.queue.add(pod.owner_uid)

    def _wake_waiting(self) -> None:
        """Retry the waiting Sandboxes, once per batch of changes."""
        if self._is_active:
            self.placer.waiting.wake_soon()

    def node_changed(self, change: NodeChange) -> None:
        """Queue the Sandboxes that a node's new status affects."""
        if change.is_new or change.readiness_changed:
            self._enqueue_pods_on(change.node.facts.name)
        self._wake_waiting()

    def node_deleted(self, node: Node) -> None:
        """Queue the Sandboxes that ran on it."""
        self._enqueue_pods_on(node.metadata.name)

    def capacity_changed(self, change: CapacityChange) -> None:
        """Try waiting Sandboxes under a node's new settings."""
        if change.settings_changed:
            self._wake_waiting()

    def flags_changed(self) -> None:
        """Try waiting Sandboxes under the new flags."""
        self._wake_waiting()

    # --- reconciling ---

    async def reconcile(self, uid: str) -> None:
        """Take the next step for this Sandbox, which may be deleted."""
        try:
            await self._reconcile(uid)
        except SandberthError as error:
            # The API server is busy or unreachable, or the object changed, so retry.
            seen = self._state.streams.sandboxes.get(uid)
            LOG.info("Sandbox %s: %s; retrying.", uid if seen is None else f"{seen.namespace}/{seen.name}", error)
            self.queue.add_after(uid, self._pause_after(uid, error))
            if self._errors[uid] > 1 and failure_of(error) is not Failure.MOVED_ON:  # renewals cause conflicts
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
        now_s, now = self._state.now_s(), utc(self._state.wall_s())
        work = Work(uid, seen, sandbox, self.memories.of(uid), now_s, now)
        if work.status.started_at is not None:
            work.memory.has_run = True  # also if another process saw it start
        pod = self._state.pod_of(uid)
        if pod is not None and work.memory.attempt is not None:
            pod = await self._answered_by_cache(uid, work.memory, pod)
        await self._step(work, await self._without_second_pod(work, pod))

    async def _step(self, work: Work, pod: PodFacts | None) -> None:
        if work.sandbox.deletion_timestamp is not None:
            await self._being_deleted(work, pod)
        elif await self._lifetime.deleted_at_shutdown(work):
            return
        elif work.status.phase is not None and work.status.phase.is_terminal:
            await self._lifetime.after_end(work, pod)
        elif pod is None and work.memory.attempt is not None:
            await self._continue(work)  # its outcome comes first, whatever else is due
        elif (
            await self._suspension.holds(work, pod)
            or (pod is None and await self.placer.claims.complete(work))
            or await self._lifetime.expired(work, pod)
        ):
            return
        elif pod is not None:
            await self._pods.follow(work, pod)
            await self.placer.claims.resync(work, pod)
        elif not await self._pods.lost(work):
            await self._place(work)

    async def _without_second_pod(self, work: Work, pod: PodFacts | None) -> PodFacts | None:
        """Return the Pod to follow. After a claim, delete a cold Pod from a former leader that knew of no pool."""
        pods = self._state.streams.pods
        cold = pods.by_name(work.sandbox.namespace, work.sandbox.name) if work.seen.claimed_pod else None
        if cold is None or cold.owner_uid != work.uid or cold.claimed or work.number_of(cold) > work.stored_attempt:
            return pod
        await self._remover.remove(work, cold)
        claimed = pods.get(work.seen.claimed_pod)
        return claimed if claimed is not None and claimed.owner_uid == work.uid else None

    async def _answered_by_cache(self, uid: str, memory: SandboxMemory, pod: PodFacts) -> PodFacts | None:
        """Resolve an unanswered create by reading the Pod that the cache shows."""
        newest = await self._reader.pod_of_attempt(uid, pod)
        return None if newest is None else self.placer.binder.seen(memory, newest)

    async def _place(self, work: Work) -> None:
        pod = await self.placer.place(work)
        if pod is not None:
            await self._pods.follow(work, pod)

    async def _continue(self, work: Work) -> None:
        """Repeat a create whose outcome is unknown, respecting Retry-After."""
        left = work.memory.attempt.not_before_s - work.now_s if work.memory.attempt is not None else 0.0
        if left > 0:
            self.queue.add_after(work.uid, left)
            return
        pod = await self.placer.send(work)
        if work.sandbox.spec.suspended and work.memory.attempt is None:
            self.queue.add(work.uid)
        elif pod is not None and not await self._lifetime.expired(work, pod):
            await self._pods.follow(work, pod)

    async def _being_deleted(self, work: Work, pod: PodFacts | None) -> None:
        """Delete the Pod of a Sandbox that only a finalizer keeps, and start no new attempt."""
        self.placer.waits_no_more(work)
        if pod is None and work.memory.attempt is not None:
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
        """Clean up after a deleted Sandbox: resolve an open create, then delete the Pod by UID."""
        memory = self.memories.get(uid)
        pod = self._state.pod_of(uid)
        if memory is not None and memory.attempt is not None:
            try:
                if pod is not None:
                    pod = await self._answered_by_cache(uid, memory, pod)
                if memory.attempt is not None:
                    pod = await self.placer.binder.send(uid, memory)
            except (Rejected, NameTaken):
                pod = None
            except Unanswered as error:
                self.placer.again(uid, memory, error)
                return
        if pod is None:
            self.placer.forget(uid)
            self.memories.pop(uid, None)
            self._errors.pop(uid, None)
        elif memory is not None or await self._reader.sandbox_is_gone(uid, pod):
            self.placer.forget(uid)
            await self._remover.remove_left_behind(uid, pod)
