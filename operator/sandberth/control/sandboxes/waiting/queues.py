"""Moves a Sandbox into and out of the queues for nodes and for quota. It is never in both."""

import asyncio
from collections.abc import Collection, Iterator
from math import inf

from sandberth.control.cache.cluster import State
from sandberth.control.sandboxes.reconcile.work import Work
from sandberth.control.sandboxes.waiting.assumed import AssumedSandboxes
from sandberth.control.sandboxes.waiting.keeper import RoomKeeper
from sandberth.control.sandboxes.waiting.nodequeue import NodeQueue
from sandberth.control.sandboxes.waiting.order import QueueRules, group_key
from sandberth.control.sandboxes.waiting.quotaqueues import QuotaQueues
from sandberth.control.sandboxes.waiting.retries import RetryTimers
from sandberth.control.scheduling.priorities import Priorities
from sandberth.control.scheduling.quota import quota_demand
from sandberth.core.errors import SandberthError
from sandberth.core.nodes.constraints import Rejection
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.keeping import KeptRoom
from sandberth.core.placement.rejections import CLEARED_BY_NO_EVENT, DIFFER_BY_NAMESPACE
from sandberth.kube.api.retries import Failure, failure_of
from sandberth.kube.names import PlacedReason

SAFETY_NET_PAUSE_SECONDS = 240.0  # This leaves a minute for the sweep, so that retries are at most five minutes apart.


class WaitQueues:
    def __init__(self, state: State, retries: RetryTimers) -> None:
        self._state = state
        self._assumed = AssumedSandboxes()
        self.retries = retries
        self.priorities = Priorities(state)
        self.kept = KeptRoom(state.fleet)
        rules = QueueRules(state, self.priorities, self.kept)
        self.for_node = NodeQueue(retries.retry_for_node, rules, state.now_s)
        self.for_quota = QuotaQueues(retries.retry_within_quota, self.priorities.value, state.now_s)
        self.keeper = RoomKeeper(state, self.for_node, self.kept)

    def last_checked(self, uid: str) -> str:
        """Return the UID of the most recently checked Sandbox in this one's queue. Outside a queue, it is its own."""
        return self.for_node.backlog.last_checked(uid) or self.for_quota.first_in_group(uid) or uid

    # --- waiting for a node ---

    def wait_for_node(
        self, work: Work, requirements: Requirements, excluded: frozenset[str], rejections: Collection[Rejection]
    ) -> float:
        """Queue a Sandbox that no node can take. Return in how many seconds to retry it at the latest."""
        self.for_quota.remove(work.uid)
        key = group_key(requirements, excluded)
        met_kept_room = Rejection.KEPT in rejections
        others_may_fit = not DIFFER_BY_NAMESPACE.isdisjoint(rejections)
        self.for_node.add(work.ticket, key, met_kept_room=met_kept_room, others_may_fit=others_may_fit)
        self.for_node.backlog.note_checked(work.uid, applies_to_all=not others_may_fit)
        # Kept room also protects warm Pods from later Sandboxes, so it must time out even if no decision asks for it.
        has_kept_room = self.kept.has_room(work.uid)
        if has_kept_room:
            self.keeper.review()
        if has_kept_room or not CLEARED_BY_NO_EVENT.isdisjoint(rejections):
            self.for_node.recheck_later()
        # Nodes on which kube-scheduler failed to bind the Pod are excluded until no other fits, which is now the case.
        exclusions = work.notes.excluded
        has_scheduled_retry = exclusions.schedule_unbindable_retry()
        if has_scheduled_retry:
            return exclusions.retry_unbindable_at_s - work.now_s
        return inf

    def keep_position(self, work: Work, requirements: Requirements, excluded: frozenset[str]) -> None:
        """Let a Sandbox whose unbound Pod is being replaced wait for the room that the next one needs."""
        if work.uid in self.for_node:
            self.for_node.add(work.ticket, group_key(requirements, excluded))

    def retry_without_node(self) -> None:
        self.for_node.schedule_round()

    async def run_safety_net(self) -> None:
        """Retry waiting Sandboxes regularly, so that a missed event only delays them."""
        while True:
            await asyncio.sleep(SAFETY_NET_PAUSE_SECONDS)
            await self.for_node.sweep()

    # --- waiting after a rejection ---

    def back_off(self, work: Work, reason: PlacedReason, message: str) -> float:
        """Pause a Sandbox whose Pod was rejected as invalid, or by a quota or policy. Return for how many seconds."""
        pause = self._pause(work, reason)
        if reason is PlacedReason.QUOTA_EXCEEDED:
            self.for_quota.add_rejected(work.ticket, quota_demand(work.sandbox.spec), message)
        else:
            self.for_quota.remove(work.uid)
        return pause

    def quota_rejection_ahead(self, work: Work) -> str | None:
        """Return why the Sandboxes ahead of this one in the queue for quota were rejected, if there are any."""
        if not self.for_quota.has_queue(work.sandbox.namespace):
            return None
        return self.for_quota.rejection_ahead(work.ticket, quota_demand(work.sandbox.spec))

    def equal_quota_rejection(self, work: Work) -> str:
        return self.for_quota.last_rejection(work.sandbox.namespace, quota_demand(work.sandbox.spec))

    def lately_lacking_quota(self, work: Work) -> frozenset[str]:
        return self.for_quota.lately_lacking(work.sandbox.namespace, quota_demand(work.sandbox.spec))

    def wait_behind_for_quota(self, work: Work) -> float:
        """Queue a Sandbox behind others that wait for quota, and pause it. Return for how many seconds."""
        self.for_quota.add_behind(work.ticket, quota_demand(work.sandbox.spec))
        return self._pause(work, PlacedReason.QUOTA_EXCEEDED)

    def _pause(self, work: Work, reason: PlacedReason) -> float:
        self.for_node.remove(work.uid)
        return self.retries.pause_after_rejection(work, reason)

    def quota_errors(self) -> Iterator[tuple[str, str]]:
        return self.for_quota.errors()

    def retry_for_quota(self, namespace: str) -> None:
        self.for_quota.retry_after_recount(namespace)

    # --- getting a node ---

    def assume(self, work: Work, requirements: Requirements, excluded: frozenset[str]) -> None:
        """Take a Sandbox out of the queue, because it has got room or a warm Pod. Nothing has been written yet."""
        if self.for_node.was_overlooked(work.uid):
            self._state.metrics.safety_net_placements.inc()
        if work.uid in self.for_node:  # One that has not waited has no position to lose, and must not block others.
            key = group_key(requirements, excluded)
            self._assumed.add(self.for_node.backlog.entry_for(work.ticket, key, self._state.now_s()))
        self.for_node.remove_placed(work.ticket)

    def finish_assumed(self, work: Work) -> None:
        """Note that the write has succeeded, so that the Sandbox has a Pod."""
        self._assumed.count_success(work.uid, work.sandbox.namespace)

    def requeue_assumed(self, uid: str) -> None:
        """Give a Sandbox whose write has failed its position back, and its namespace the turn."""
        if uid not in self._assumed or uid in self.for_node:
            return
        now_s = self._state.now_s()
        self._assumed.count_failure(uid, now_s)
        if (entry := self._assumed.entry_at(uid, now_s)) is not None:
            self.for_node.put_back(entry)

    def forget_assumed(self, uid: str) -> None:
        """Stop remembering a Sandbox's former position, as when the API server has rejected its Pod."""
        self._assumed.forget(uid)

    # --- leaving ---

    def stop_waiting(self, work: Work) -> None:
        """Remove a Sandbox from the queues for nodes and quota, because it has a Pod or needs none."""
        work.notes.placing.waiting_since_s = None
        self.forget(work.uid)

    def forget(self, uid: str) -> None:
        """Remove a Sandbox that is deleted or cannot be tried now, so that it does not block others."""
        self.forget_assumed(uid)
        self.leave_queues(uid)

    def leave_queues(self, uid: str) -> None:
        """Like `forget`, but an assumed Sandbox can still get its position back."""
        self.for_node.remove(uid)
        self.for_quota.remove(uid)

    def reset_error_backoff(self, uid: str) -> None:
        """Forget a Sandbox's errors after a reconcile has succeeded.

        A reconcile that only leaves it waiting needs no write, and so does not show that writes work again. While they
        keep failing in its namespace, its backoff stays, or such Sandboxes would reserve all freed room in vain.
        """
        seen = self._state.stores.sandboxes.get(uid) if uid in self.for_node else None
        if seen is None or not self._assumed.keeps_failing(seen.namespace, self._state.now_s()):
            self.retries.forget_errors(uid)

    def forget_if_failing(self, uid: str, error: SandberthError) -> None:
        """Remove a Sandbox whose reconciles keep failing, so that it blocks no others."""
        if not self._keeps_waiting(uid, failure_of(error)):
            self.forget(uid)

    def _keeps_waiting(self, uid: str, failure: Failure) -> bool:
        errors = self.retries.errors_of(uid)
        if uid in self._assumed and failure is not Failure.REJECTED:
            return self._assumed.entry_at(uid, errors.retry_at_s) is not None
        return errors.in_a_row == 1 or failure is Failure.CONFLICT  # Keep-alive renewals cause conflicts.
