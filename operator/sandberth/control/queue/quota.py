"""Queues the Sandboxes that exceed their namespace's quota, by priority and then by age.

Only the API server knows whether a Pod fits a quota. So Sandboxes that ask for the same form a group, and only its
first one tries. When quota may have been freed, all groups become due and try one after the other. A Sandbox must not
overtake a group that is due, but may overtake one that has just been rejected, because it may be smaller.
"""

from bisect import bisect_left, insort
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from sandberth.control.queue.unschedulable import Ticket

# Wait this long after a Pod ends, while Kubernetes recounts the quota's usage. A Pod created before the recount is
# rejected, and one created during it can go uncounted, so that the namespace exceeds its quota.
_RECOUNT_SECONDS = 0.25
# A quota can be raised unnoticed, so a rejection is trusted only this long, times the number of groups.
_TRUSTED_SECONDS = 0.5
# If the end of a Pod has not helped a group, it holds nobody up for this long. It may wait for another resource.
_IN_VAIN_SECONDS = 1.0


class QuotaDemand(NamedTuple):
    """Is equal for Pods that every quota treats alike."""

    priority_class: str
    digest: int


@dataclass(slots=True, eq=False)
class _Group:
    demand: QuotaDemand
    message: str
    tickets: list[Ticket] = field(default_factory=list)
    rejected_s: float = -inf
    is_due: bool = True
    recounted_s: float | None = None  # When the quota will reflect a Pod's end that no group has profited from yet.
    in_vain_until_s: float = -inf


class QuotaQueues:
    """Keeps the groups of each namespace. `retry` takes a Sandbox's UID and a delay in seconds."""

    def __init__(
        self, retry: Callable[[str, float], None], priority_of: Callable[[str], int], now_s: Callable[[], float]
    ) -> None:
        self._retry = retry
        self._priority_of = priority_of
        self._now_s = now_s
        self._groups: dict[str, dict[QuotaDemand, _Group]] = {}
        self._members: dict[str, tuple[Ticket, _Group]] = {}

    def __len__(self) -> int:
        return len(self._members)

    def has_queue(self, namespace: str) -> bool:
        return namespace in self._groups

    def messages(self, namespace: str, since_s: float) -> Iterator[tuple[str, str]]:
        """Yield the UID of each Sandbox whose group was rejected since `since_s`, with that message, in order."""
        groups = (group for group in self._in_order(namespace) if group.rejected_s >= since_s)
        return ((ticket.uid, group.message) for group in groups for ticket in group.tickets)

    def rejection_ahead(self, ticket: Ticket, demand: QuotaDemand) -> str | None:
        """Return the last rejection of those that must try before this Sandbox, or None if it may try."""
        first, _ = self._look_ahead(ticket, demand)
        return None if first is None else first.message

    def hold_back(self, ticket: Ticket, demand: QuotaDemand) -> None:
        """Queue a Sandbox behind those that must try first, and let them."""
        first, outdated = self._look_ahead(ticket, demand)
        if first is None:
            return
        for group in outdated:
            group.is_due = True
        self.join(ticket, demand, first.message).is_due |= first.demand != demand
        self._retry_next(ticket.namespace)

    def _look_ahead(self, ticket: Ticket, demand: QuotaDemand) -> tuple[_Group | None, list[_Group]]:
        """Return the group that a Sandbox must wait for, and those ahead whose rejection is too old to trust."""
        groups = self._in_order(ticket.namespace)
        now_s = self._now_s()
        position = -self._priority_of(demand.priority_class), ticket
        ahead = [group for group in groups if self._position(group) < position]
        own = next((group for group in ahead if group.demand == demand), None)
        outdated = []
        if (own is not None or ticket.uid in self._members) and not any(group.is_due for group in groups):
            outdated = [group for group in ahead if now_s - group.rejected_s > _TRUSTED_SECONDS * len(groups)]
        due = outdated or [group for group in ahead if group.is_due]
        return own or next((group for group in due if group.in_vain_until_s <= now_s), None), outdated

    def join(self, ticket: Ticket, demand: QuotaDemand, message: str) -> _Group:
        """Give a Sandbox its place, without a try."""
        if ticket.uid in self._members and self._members[ticket.uid][1].demand == demand:
            return self._members[ticket.uid][1]
        self.remove(ticket.uid)
        group = self._groups.setdefault(ticket.namespace, {}).setdefault(demand, _Group(demand, message))
        insort(group.tickets, ticket)
        self._members[ticket.uid] = ticket, group
        return group

    def add_rejected(self, ticket: Ticket, demand: QuotaDemand, message: str) -> None:
        """Queue a Sandbox that the quota has rejected, and let the next group try."""
        group = self.join(ticket, demand, message)
        now_s = self._now_s()
        group.message = message
        group.rejected_s = now_s
        if group.recounted_s is not None and group.recounted_s <= now_s:
            group.recounted_s = None
            group.in_vain_until_s = now_s + _IN_VAIN_SECONDS
        group.is_due = group.recounted_s is not None
        self._retry_next(ticket.namespace)

    def retry_after_recount(self, namespace: str) -> None:
        """Let a namespace's groups try again after a Pod has ended, once Kubernetes had time to recount the quota."""
        for group in self._groups.get(namespace, {}).values():
            group.is_due = True
            group.recounted_s = group.recounted_s or self._now_s() + _RECOUNT_SECONDS
        self._retry_next(namespace)

    def remove(self, uid: str) -> None:
        """Remove a Sandbox that no longer waits for quota. If it was first in its group, the next one may fit too."""
        if uid not in self._members:
            return
        ticket, group = self._members.pop(uid)
        index = bisect_left(group.tickets, ticket)
        groups = self._groups[ticket.namespace]
        del group.tickets[index]
        if not group.tickets:
            del groups[group.demand]
        if not groups:
            del self._groups[ticket.namespace]
        elif index == 0:
            group.is_due = True
            group.in_vain_until_s = -inf
            for each in groups.values():
                each.recounted_s = None
            self._retry_next(ticket.namespace)

    def _position(self, group: _Group) -> tuple[int, Ticket]:
        return -self._priority_of(group.demand.priority_class), group.tickets[0]

    def _in_order(self, namespace: str) -> list[_Group]:
        return sorted(self._groups.get(namespace, {}).values(), key=self._position)

    def _retry_next(self, namespace: str) -> None:
        now_s = self._now_s()
        for group in self._in_order(namespace):
            if group.is_due:
                self._retry(group.tickets[0].uid, max(0.0, (group.recounted_s or now_s) - now_s))
                if group.in_vain_until_s <= now_s:
                    return
