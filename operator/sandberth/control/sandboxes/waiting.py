"""Decides when a Sandbox is tried again: when capacity or quota is freed, or after a backoff."""

import asyncio
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from math import inf
from typing import Any, NamedTuple

from pydantic import ValidationError

from sandberth.control.cache.cluster import State
from sandberth.control.queue.quota import QuotaQueues
from sandberth.control.queue.turns import OpenTurns
from sandberth.control.queue.unschedulable import Head, Label, NodeQueue, Ticket
from sandberth.control.queue.workqueue import WorkQueue
from sandberth.control.sandboxes.notes import NotesBySandbox
from sandberth.control.sandboxes.work import Work
from sandberth.control.scheduling.attempt import OpenRequest
from sandberth.control.scheduling.priorities import Priorities
from sandberth.control.scheduling.quota import quota_demand
from sandberth.control.scheduling.requirements import requirements_of
from sandberth.control.scheduling.warmstart import Hit, find_warm_pod
from sandberth.core.errors import SandberthError
from sandberth.core.nodes.constraints import Rejection
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Node
from sandberth.core.placement.keeping import KeptRoom, Waiter
from sandberth.core.placement.keys import DEPENDS_ON_NAMESPACE, NamespaceKey, NamespaceKeys, spec_key
from sandberth.core.placement.parameters import Parameters
from sandberth.core.placement.preemption import Demand
from sandberth.kube.api.retries import Failure, failure_of, pause_after, retry_after_seconds
from sandberth.kube.names import PlacedReason, SandboxCondition
from sandberth.kube.podbuilding.admitted import as_admitted
from sandberth.kube.podbuilding.template import scheduler_features
from sandberth.kube.resources.objects import moment
from sandberth.kube.resources.podrequests import PodSpecError

SAFETY_NET_PAUSE_SECONDS = 240.0  # This leaves a minute for the sweep, so that retries are at most five minutes apart.
_WARM_POD_TICKET = Ticket(created_s=inf, first_version=0, uid="", namespace="")  # It comes after every Sandbox.
_KeepingRule = Callable[[Waiter, Node, list[Waiter], Parameters, float], bool]


class Group(NamedTuple):
    """The key that Sandboxes share if they fit the same nodes, apart from what depends on their namespace."""

    requirements: Requirements
    excluded: frozenset[str]


class _Errors(NamedTuple):
    in_a_row: int = 0
    retry_at_s: float = 0.0


def group_of(requirements: Requirements, excluded: frozenset[str]) -> Group:
    return Group(spec_key(requirements), excluded)


class Waits:
    """Owns the queues of the Sandboxes that wait for capacity or quota, and counts their failures."""

    def __init__(self, state: State, notes: NotesBySandbox, queue: WorkQueue[str]) -> None:
        self._state = state
        self._notes = notes
        self._queue = queue
        self._errors: dict[str, _Errors] = {}  # Each Sandbox's failed reconciles.
        self._turns: OpenTurns[Group] = OpenTurns()
        self._kept = KeptRoom(state.fleet)
        self.priorities = Priorities(state)
        self.for_node: NodeQueue[Group] = NodeQueue(
            enqueue=self._retry_for_node,
            precedence=self._precedence,
            now_s=state.now_s,
            labels_of=lambda group: group.requirements.constraints.node_selector,
            uncovered=self._uncovered,
        )
        self.for_quota = QuotaQueues(self._retry_within_quota, self.priorities.value, state.now_s)

    async def run_safety_net(self) -> None:
        """Retry waiting Sandboxes regularly, so that a missed wake-up only delays them."""
        while True:
            await asyncio.sleep(SAFETY_NET_PAUSE_SECONDS)
            await self.for_node.sweep()

    def _retry_for_node(self, uid: str) -> None:
        """Free room does not end the pause after an error, or each failed write would cause the next at once."""
        retry_at_s = self._errors.get(uid, _Errors()).retry_at_s
        self._queue.add_after(uid, retry_at_s - self._state.now_s())

    def take_turn(self, work: Work, requirements: Requirements, excluded: frozenset[str]) -> None:
        """Take a Sandbox out of the queue, because it has got room or a warm Pod."""
        if self.for_node.was_overlooked(work.uid):
            self._state.metrics.safety_net_placements.inc()
        self._turns.open(self.for_node.place_of(work.ticket, group_of(requirements, excluded)))
        self.for_node.remove_placed(work.ticket)

    def undo_turn(self, uid: str) -> None:
        """Give a Sandbox its place back, and its namespace the turn, if a failed write has left it without a Pod."""
        if uid not in self._turns or uid in self.for_node:
            return
        now_s = self._state.now_s()
        self._turns.count_failure(uid, now_s)
        if (place := self._turns.place_at(uid, now_s)) is not None:
            self.for_node.put_back(place)

    def complete_turn(self, uid: str) -> None:
        """Make a turn final, because the Sandbox has got a Pod with it."""
        self._turns.count_success(uid)

    def end_turn(self, uid: str) -> None:
        """Make a turn final, although the Sandbox has got no Pod with it."""
        self._turns.close(uid)

    async def restore(self, waiting: Iterable[Work]) -> None:
        """Give the Sandboxes that waited under an earlier leader their places back, before any of them is tried."""
        last_placements = self._last_placements()

        def turn_of(work: Work) -> tuple[float, int]:
            # Namespaces take turns. One joins at the back when its first Sandbox begins to wait, and goes there again
            # whenever it gets a Pod. So the later of these two times gives its position.
            ticket = work.ticket
            created = (ticket.created_s, ticket.first_version)
            last_placed = last_placements.get(ticket.namespace, (0, 0))
            return max(created, last_placed)

        classes: set[str] = set()
        for work in sorted(waiting, key=turn_of):
            try:
                requirements = requirements_of(work.sandbox.spec, namespace=work.sandbox.namespace)
            except PodSpecError:
                continue
            if (pod := self._state.pod_of(work.uid)) is not None:
                requirements = as_admitted(requirements, pod)
            classes.add(requirements.priority_class)
            placed = work.status.condition(SandboxCondition.PLACED)
            if placed is not None and placed.reason == PlacedReason.QUOTA_EXCEEDED:
                self.for_quota.join(work.ticket, quota_demand(work.sandbox.spec), placed.message)
            else:
                self.for_node.add(work.ticket, group_of(requirements, frozenset()))
        classes.discard("")
        if classes:
            with suppress(SandberthError):  # Each reconcile tries again.
                await self.priorities.refresh(max(classes))  # Any name will do, because a refresh reads all classes.
        # Turns change while they are reconciled, so each one of a group might otherwise find another ahead of it.
        self.for_node.wake()

    def _last_placements(self) -> dict[str, tuple[float, int]]:
        """Return the creation time and resourceVersion of each namespace's newest placed Pod."""
        newest: dict[str, tuple[str, int]] = {}
        for pod in self._state.stores.pods:
            if pod.owner_uid is not None and pod.unbound is None:
                newest_so_far = newest.get(pod.namespace, ("", 0))
                newest[pod.namespace] = max((pod.created_at, pod.resource_version), newest_so_far)
        placements = {}
        for namespace, (created_at, version) in newest.items():
            created = moment(created_at)
            if created is not None:
                placements[namespace] = (created.timestamp(), version)
        return placements

    def _precedence(self, ticket: Ticket, group: Group) -> tuple[bool, float, bool]:
        """Return a Sandbox's sort key in the queue for nodes, lowest first.

        Nobody waits behind a namespace that cannot create Pods. Apart from that, priority decides, and then whether a
        node is already kept for the Sandbox.
        """
        if group.requirements.warm:
            return True, inf, True  # A warm Pod comes last in every respect.
        is_blocked = self._state.api.creates.is_blocked(ticket.namespace)
        priority = self.priorities.value(group.requirements.priority_class)
        has_kept_node = self._kept.has_node(ticket.uid)
        return is_blocked, -priority, not has_kept_node

    def _namespace_keys(self, group: Group) -> NamespaceKeys:
        return NamespaceKeys(self._state.fleet, group.requirements, self._state.flags.parameters)

    def _uncovered(self, group: Group, namespaces: list[str]) -> Iterable[str]:
        return self._namespace_keys(group).uncovered(namespaces)

    def demands_without_node(self) -> list[Demand]:
        """Return what the Sandboxes that wait for a node need, in the order in which they get room."""
        demands = []
        counts: Counter[tuple[Group, NamespaceKey]] = Counter()
        kept = self._kept.nodes()
        kept_for_earlier: frozenset[str] = frozenset()
        for head in self.for_node.heads():
            ticket, group, is_first = head
            keys = self._namespace_keys(group)
            if is_first:
                for namespace, count in self.for_node.counts_by_namespace(group).items():
                    counts[group, keys.key_of(namespace)] += count
            count = counts[group, keys.key_of(ticket.namespace)]
            demand = Demand(_requirements_of(head), count, group.excluded | kept_for_earlier)
            if self._can_claim_by_now(ticket.uid, demand):
                self.for_node.wake_soon()  # Preemption would delete the very Pod that it can take.
            else:
                demands.append(demand)
            if ticket.uid in kept:
                kept_for_earlier |= {kept[ticket.uid]}
        return demands

    def _can_claim_by_now(self, uid: str, demand: Demand) -> bool:
        notes = self._notes.get(uid)
        seen = self._state.stores.sandboxes.get(uid)
        if notes is None or seen is None or not notes.claim.awaits_warm_pod:
            return False
        try:
            sandbox = seen.parse()
        except ValidationError:
            return False
        if scheduler_features(sandbox.spec):
            return False  # Only the API server knows whether its anti-affinity allows the claim.
        return isinstance(find_warm_pod(self._state, sandbox, demand.requirements, demand.excluded), Hit)

    def keep_from_pool(self, requirements: Requirements, node: Node) -> bool:
        """Return whether a new warm Pod must leave this node to a waiting Sandbox. If so, keep it for that one."""
        return self.keep_for_another(_WARM_POD_TICKET, requirements, node)

    def keep_for_another(self, ticket: Ticket, requirements: Requirements, node: Node) -> bool:
        """Return whether a Sandbox must leave this node to one that waits ahead of it. If so, keep it for that one."""
        return self._keep(self._kept.keep_from, ticket, requirements, node)

    def keep_from_claim(self, ticket: Ticket, requirements: Requirements, node: Node) -> bool:
        """Like `keep_for_another`, for a Sandbox that would take a warm Pod."""
        return self._keep(self._kept.keep_from_claim, ticket, requirements, node)

    def _keep(self, rule: _KeepingRule, ticket: Ticket, requirements: Requirements, node: Node) -> bool:
        position = self.for_node.position(ticket, Group(requirements, frozenset()))
        asker = Waiter(ticket.uid, requirements, frozenset(), position, self.for_node.since_s(ticket.uid))
        waiters = self._review_kept_room(node.facts.labels.items(), up_to=position)
        is_kept = rule(asker, node, waiters, self._state.flags.parameters, self._state.now_s())
        if is_kept:
            self.for_node.recheck_later()
        return is_kept

    def _review_kept_room(
        self, node_labels: Iterable[Label] = (), up_to: tuple[Any, ...] | None = None
    ) -> list[Waiter]:
        """Release the room that is kept in vain. Return the heads that a node with these labels may suit, in order."""
        heads = self.for_node.heads_for(node_labels, self._kept.sandboxes(), up_to)
        waiters = [self._waiter(head) for head in heads]
        self._kept.review(waiters, self._state.flags.parameters, self._state.now_s(), queued=self.for_node)
        return waiters

    def _waiter(self, head: Head[Group]) -> Waiter:
        uid = head.ticket.uid
        position = self.for_node.position(head.ticket, head.group)
        since_s = self.for_node.since_s(uid)
        equals = self.for_node.size_of(head.group)
        return Waiter(uid, _requirements_of(head), head.group.excluded, position, since_s, head.is_first, equals)

    def quota_rejections(self, namespace: str, since_s: float) -> Iterator[tuple[str, str]]:
        """Yield the UID and error message of each waiting Sandbox that a quota has rejected since `since_s`."""
        return self.for_quota.messages(namespace, since_s)

    def quota_errors(self) -> Iterator[tuple[str, str]]:
        return self.for_quota.errors()

    def retry_for_quota(self, namespace: str) -> None:
        self.for_quota.retry_after_recount(namespace)

    def retry_without_node(self) -> None:
        self.for_node.wake_soon()

    def stop_waiting(self, work: Work) -> None:
        """Remove a Sandbox from the queues for nodes and quota, because it has a Pod or needs none."""
        work.notes.placing.waiting_since_s = None
        self.forget(work.uid)

    def forget(self, uid: str) -> None:
        """Remove a Sandbox that is deleted or cannot be tried now, so that it does not block others."""
        self.end_turn(uid)
        self.leave_queues(uid)

    def leave_queues(self, uid: str) -> None:
        """Like `forget`, but its turn can still be undone."""
        self.for_node.remove(uid)
        self.for_quota.remove(uid)

    def wait_for_node(
        self, work: Work, requirements: Requirements, excluded: frozenset[str], rejections: Collection[Rejection]
    ) -> float:
        """Queue a Sandbox that no node can take. Return in how many seconds to retry it at the latest."""
        self.for_quota.remove(work.uid)
        group = group_of(requirements, excluded)
        is_held_back = Rejection.KEPT in rejections
        others_may_fit = not DEPENDS_ON_NAMESPACE.isdisjoint(rejections)
        self.for_node.add(work.ticket, group, is_held_back=is_held_back, others_may_fit=others_may_fit)
        # Kept room must time out even if nobody is chosen for it, because it also stops preemption.
        has_kept_room = self._kept.has_room(work.uid)
        if has_kept_room:
            self._review_kept_room()
        if has_kept_room or others_may_fit:
            self.for_node.recheck_later()
        # Nodes on which kube-scheduler failed to bind the Pod are excluded until no other fits, which is now the case.
        exclusions = work.notes.excluded
        has_scheduled_retry = exclusions.schedule_unbindable_retry()
        if has_scheduled_retry:
            return exclusions.retry_unbindable_at_s - work.now_s
        return inf

    def keep_place(self, work: Work, requirements: Requirements, excluded: frozenset[str]) -> None:
        """Let a Sandbox whose unbound Pod is being replaced wait for the room that the next one needs."""
        if work.uid in self.for_node:
            self.for_node.add(work.ticket, group_of(requirements, excluded))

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

    def hold_back_for_quota(self, work: Work) -> float:
        """Queue a Sandbox behind others that wait for quota, and pause it. Return for how many seconds."""
        self.for_quota.hold_back(work.ticket, quota_demand(work.sandbox.spec))
        return self._pause(work, PlacedReason.QUOTA_EXCEEDED)

    def _pause(self, work: Work, reason: PlacedReason) -> float:
        self.for_node.remove(work.uid)
        return work.notes.backoff.count_rejection(reason, work.sandbox.spec.fingerprint, work.now_s, self._state.rng)

    def end_backoff(self, uid: str, reason: PlacedReason) -> None:
        """Retry a Sandbox now if it is in backoff for `reason`. Callers use this when that obstacle is gone."""
        notes = self._notes.get(uid)
        if notes is not None and notes.backoff.shorten(reason, self._state.now_s()):
            self._queue.add(uid)

    def _retry_within_quota(self, uid: str, after_seconds: float, *, resets_backoff: bool) -> None:
        if (notes := self._notes.get(uid)) is not None:
            if resets_backoff:
                notes.backoff.forget_rejections()
            notes.backoff.shorten(PlacedReason.QUOTA_EXCEEDED, self._state.now_s() + after_seconds)
        self._queue.add_after(uid, after_seconds)

    def pause_after_create(self, request: OpenRequest | None, error: SandberthError) -> float:
        """Count a create that got no response, and return in how many seconds to repeat it."""
        self._state.metrics.retries.labels("create", failure_of(error)).inc()
        tries = 1 if request is None else request.tries
        pause = pause_after(error, tries, self._state.rng)
        if request is not None and retry_after_seconds(error):
            request.not_before_s = self._state.now_s() + pause
        return pause

    def pause_after_reconcile(self, uid: str, error: SandberthError) -> float:
        """Count a failed reconcile, and return in how many seconds to repeat it."""
        self._state.metrics.retries.labels("sandbox", failure_of(error)).inc()
        count = self._errors.get(uid, _Errors()).in_a_row + 1
        pause = pause_after(error, count, self._state.rng)
        self._errors[uid] = _Errors(count, self._state.now_s() + pause)
        # A Sandbox whose reconciles keep failing stops waiting for nodes and quota, so that it blocks no others.
        if not self._keeps_waiting(uid, failure_of(error)):
            self.forget(uid)
        return pause

    def _keeps_waiting(self, uid: str, failure: Failure) -> bool:
        errors = self._errors[uid]
        if uid in self._turns and failure is not Failure.REJECTED:
            return self._turns.place_at(uid, errors.retry_at_s) is not None
        return errors.in_a_row == 1 or failure is Failure.CONFLICT  # Keep-alive renewals cause conflicts.

    def forget_errors(self, uid: str) -> None:
        """Reset the backoff for a Sandbox's failed reconciles."""
        self._errors.pop(uid, None)


def _requirements_of(head: Head[Group]) -> Requirements:
    return replace(head.group.requirements, namespace=head.ticket.namespace)
