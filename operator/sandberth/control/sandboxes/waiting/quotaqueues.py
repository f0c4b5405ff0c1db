"""Queues the Sandboxes that exceed their namespace's quota, by priority and then by age.

Only the API server knows whether a Pod fits a quota. So Sandboxes with the same demand form a group, and only its
first one tries. When quota may have been freed, all groups become due and try one after the other. A Sandbox must not
overtake a group that is due, but may overtake one that has just been rejected, because it may be smaller.
"""

from bisect import bisect_left, insort
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from math import inf
from typing import Protocol

from sandberth.control.sandboxes.reconcile.work import Ticket
from sandberth.control.scheduling.quota import QuotaDemand
from sandberth.kube.phrases import lacking_resources

# Wait this long after a Pod ends, while Kubernetes recounts the quota's usage. A Pod created before the recount is
# rejected, and one created during it can go uncounted, so that the namespace exceeds its quota.
_RECOUNT_SECONDS = 0.25
# A raised quota is noticed late, so a rejection is trusted only briefly. The time grows with the number of groups,
# because each of them then tries again.
_TRUSTED_SECONDS_PER_GROUP = 0.5
# A group that is still rejected after a Pod's end may be overtaken for this long, because it may lack another resource.
_OVERTAKABLE_SECONDS = 1.0
# In a busy namespace, a group may lack CPU at one try and memory at the next. Each counts as lacking for this long, or
# every change would cost a status write for each of the group's Sandboxes.
_LACKING_SECONDS = 300.0


class QuotaRetry(Protocol):
    def __call__(self, uid: str, after_seconds: float, *, resets_backoff: bool) -> None:
        """Retry a Sandbox after a delay."""


@dataclass(slots=True, eq=False)
class _QuotaGroup:
    demand: QuotaDemand
    message: str
    tickets: list[Ticket] = field(default_factory=list)
    rejected_s: float = -inf
    lacked_s: dict[str, float] = field(default_factory=dict)  # When a rejection has last named each resource.
    is_due: bool = True
    expects_room: bool = False  # It is due because of a change, and not only because another Sandbox wants to try.
    # After a Pod has ended, this is when Kubernetes will have recounted the quota. The group's retry waits for that.
    recount_at_s: float | None = None
    overtakable_until_s: float = -inf

    def blocks_later_groups(self, now_s: float) -> bool:
        return self.overtakable_until_s <= now_s


class QuotaQueues:
    """Keeps the groups of each namespace."""

    def __init__(self, retry: QuotaRetry, priority_of: Callable[[str], int], now_s: Callable[[], float]) -> None:
        self._retry = retry
        self._priority_of = priority_of
        self._now_s = now_s
        self._groups: dict[str, dict[QuotaDemand, _QuotaGroup]] = {}
        self._members: dict[str, tuple[Ticket, _QuotaGroup]] = {}  # By the Sandbox's UID.

    def __len__(self) -> int:
        return len(self._members)

    def has_queue(self, namespace: str) -> bool:
        return namespace in self._groups

    def first_in_group(self, uid: str) -> str | None:
        """Return the UID of the Sandbox that tries for this one, or None if this one does not wait for quota."""
        if uid not in self._members:
            return None
        _, group = self._members[uid]
        return group.tickets[0].uid

    def messages(self, namespace: str, since_s: float) -> Iterator[tuple[str, str]]:
        """Yield the UID of each Sandbox whose group was rejected since `since_s`, with that message, in order."""
        groups = (group for group in self._in_order(namespace) if group.rejected_s >= since_s)
        return ((ticket.uid, group.message) for group in groups for ticket in group.tickets)

    def errors(self) -> Iterator[tuple[str, str]]:
        """Yield the namespace and the last rejection of each group that is not about to try again."""
        for namespace, groups in self._groups.items():
            yield from ((namespace, group.message) for group in groups.values() if not group.is_due)

    def has_error(self, namespace: str, matches: Callable[[str], bool]) -> bool:
        groups = self._groups.get(namespace, {})
        return any(matches(group.message) for group in groups.values())

    def rejection_ahead(self, ticket: Ticket, demand: QuotaDemand) -> str | None:
        """Return the last rejection of the group that must try before this Sandbox, or None if it may try."""
        blocker, _ = self._look_ahead(ticket, demand)
        return None if blocker is None else blocker.message

    def last_rejection(self, namespace: str, demand: QuotaDemand) -> str:
        """Return the last rejection of a group, or "" if it has not tried yet, and so may have another's message."""
        group = self._groups.get(namespace, {}).get(demand)
        return "" if group is None or group.rejected_s == -inf else group.message

    def lately_lacking(self, namespace: str, demand: QuotaDemand) -> frozenset[str]:
        """Return the resources that a group's latest rejections have named."""
        group = self._groups.get(namespace, {}).get(demand)
        if group is None:
            return frozenset()
        since_s = group.rejected_s - _LACKING_SECONDS
        return frozenset(resource for resource, lacked_s in group.lacked_s.items() if lacked_s >= since_s)

    def add_behind(self, ticket: Ticket, demand: QuotaDemand) -> None:
        """Queue a Sandbox behind the groups that must try first, and retry those."""
        blocker, outdated = self._look_ahead(ticket, demand)
        if blocker is None:
            return
        for group in outdated:
            group.is_due = True
        own_group = self.join(ticket, demand, blocker.message)
        if blocker.demand != demand:
            own_group.is_due = True  # The blocker's rejection says nothing about this demand.
        self._retry_next(ticket.namespace)

    def _look_ahead(self, ticket: Ticket, demand: QuotaDemand) -> tuple[_QuotaGroup | None, list[_QuotaGroup]]:
        """Return the group that a Sandbox must wait for, and those ahead whose rejection is too old to trust."""
        groups = self._in_order(ticket.namespace)
        now_s = self._now_s()
        position = self._position(ticket, demand)
        ahead = [group for group in groups if self._group_position(group) < position]
        # A Sandbox's own group is ahead of it only if it holds an older Sandbox.
        own_group_ahead = next((group for group in ahead if group.demand == demand), None)

        # If the Sandbox would wait and no group is about to try, old rejections must be checked again.
        outdated = []
        is_waiting = own_group_ahead is not None or ticket.uid in self._members
        if is_waiting and not any(group.is_due for group in groups):
            trusted_seconds = _TRUSTED_SECONDS_PER_GROUP * len(groups)
            outdated = [group for group in ahead if now_s - group.rejected_s > trusted_seconds]

        if own_group_ahead is not None:
            return own_group_ahead, outdated
        # Outdated groups are about to become due, and there are some only while no other group is.
        due = outdated or [group for group in ahead if group.is_due]
        blocker = next((group for group in due if group.blocks_later_groups(now_s)), None)
        return blocker, outdated

    def join(self, ticket: Ticket, demand: QuotaDemand, message: str) -> _QuotaGroup:
        """Put a Sandbox into the group for its demand, without retrying it. Return that group."""
        if ticket.uid in self._members:
            _, current_group = self._members[ticket.uid]
            if current_group.demand == demand:
                return current_group
            self.remove(ticket.uid)
        groups = self._groups.setdefault(ticket.namespace, {})
        group = groups.setdefault(demand, _QuotaGroup(demand, message))
        insort(group.tickets, ticket)
        self._members[ticket.uid] = ticket, group
        return group

    def add_rejected(self, ticket: Ticket, demand: QuotaDemand, message: str) -> None:
        """Queue a Sandbox that the quota has rejected, and let the next group try."""
        group = self.join(ticket, demand, message)
        now_s = self._now_s()
        group.message = message
        group.rejected_s = now_s
        group.lacked_s |= dict.fromkeys(lacking_resources(message), now_s)
        if group.recount_at_s is None:
            group.is_due = False
        elif now_s < group.recount_at_s:
            group.is_due = True  # This try came before the recount, so the group gets another.
        else:
            # The quota that the ended Pod has freed is not enough for this group, but may be for a later one.
            group.is_due = False
            group.recount_at_s = None
            group.overtakable_until_s = now_s + _OVERTAKABLE_SECONDS
        if not group.is_due:
            group.expects_room = False
        self._retry_next(ticket.namespace)

    def retry_after_recount(self, namespace: str) -> None:
        """Let a namespace's groups try again after quota was freed, once Kubernetes had time to recount it."""
        for group in self._groups.get(namespace, {}).values():
            group.is_due = True
            group.expects_room = True
            if not group.recount_at_s:
                group.recount_at_s = self._now_s() + _RECOUNT_SECONDS
        self._retry_next(namespace)

    def remove(self, uid: str) -> None:
        """Remove a Sandbox that no longer waits for quota. If it was first in its group, the next one may fit too."""
        if uid not in self._members:
            return
        ticket, group = self._members.pop(uid)
        index = bisect_left(group.tickets, ticket)
        del group.tickets[index]
        groups = self._groups[ticket.namespace]
        if not group.tickets:
            del groups[group.demand]
        if not groups:
            del self._groups[ticket.namespace]
            return
        if index != 0:
            return

        if group.tickets:
            group.is_due = True
            group.expects_room = True
            group.overtakable_until_s = -inf
        # The Sandbox has usually got its Pod, and so has taken the freed quota that the groups were waiting for.
        for each in groups.values():
            each.recount_at_s = None
        self._retry_next(ticket.namespace)

    def _position(self, ticket: Ticket, demand: QuotaDemand) -> tuple[int, Ticket]:
        """Return a Sandbox's sort key: the highest priority comes first, and then the oldest."""
        return -self._priority_of(demand.priority_class), ticket

    def _group_position(self, group: _QuotaGroup) -> tuple[int, Ticket]:
        return self._position(group.tickets[0], group.demand)

    def _in_order(self, namespace: str) -> list[_QuotaGroup]:
        groups = self._groups.get(namespace, {})
        return sorted(groups.values(), key=self._group_position)

    def _retry_next(self, namespace: str) -> None:
        """Retry the first Sandbox of each group that is due, up to the first group that may not be overtaken."""
        now_s = self._now_s()
        for group in self._in_order(namespace):
            if not group.is_due:
                continue
            retry_at_s = group.recount_at_s or now_s
            after_seconds = max(0.0, retry_at_s - now_s)
            # The quota's usage may still count Pods that were just deleted, so a Sandbox that expects room may be
            # rejected too. Resetting its backoff keeps the delay after that rejection short.
            self._retry(group.tickets[0].uid, after_seconds, resets_backoff=group.expects_room)
            if group.blocks_later_groups(now_s):
                return
