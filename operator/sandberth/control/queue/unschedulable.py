"""Queues the Sandboxes without an eligible node, in the order in which they get room.

Priority comes first. At equal priority namespaces take turns, and inside a namespace the oldest Sandbox goes first.

The Sandboxes are grouped by their spec (`core/placement/keys.py`). When capacity is freed, only the first of each group
is retried, and the next one only if that succeeds. So a thousand identical Sandboxes cost one decision per change.

But a ceiling or a failing node may reject one namespace and accept another. The "heads" of a group are therefore its
first Sandbox, and each one that could find a node where all before it find none. Such a rejection wakes them all.

A node may keep its free room for a waiting Sandbox, so that smaller ones cannot starve it. A group is "held back" while
it waits for those ahead of it to take their room. A Sandbox is "woken" from when it is queued for a retry until that
retry ends, with `remove_placed` if it got a node, or with `add` if it did not.
"""

import asyncio
import time
from bisect import bisect_left, insort
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator
from dataclasses import dataclass
from itertools import count, islice
from math import inf
from typing import Any, Generic, NamedTuple, TypeVar

G = TypeVar("G", bound=Hashable)
Label = tuple[str, str]

_WAKE_DELAY_SECONDS = 0.05
_RECHECK_SECONDS = 5.0
# Freed capacity triggers at most this many retries of waiting Sandboxes per second, because in a full cluster each
# retry checks every node. The limit does not apply to the retry that follows a successful placement.
_MAX_RETRIES_PER_SECOND = 100
# At a ceiling every report is a reason to look for heads, so that counts towards the limit too.
_NAMESPACES_PER_RETRY = 10


class Ticket(NamedTuple):
    """Identifies a Sandbox in a queue. Tickets sort by age, and are the same after a restart."""

    created_s: float
    first_version: int  # The resourceVersion at which it was first seen, which orders those of the same second.
    uid: str
    namespace: str


class Head(NamedTuple, Generic[G]):
    ticket: Ticket
    group: G
    is_first: bool


class Place(NamedTuple, Generic[G]):
    """Holds what a Sandbox gives up when it gets a node, in case that comes to nothing."""

    ticket: Ticket
    group: G
    since_s: float
    turn: int | None  # That of its namespace, if any Sandbox waited there.


@dataclass(slots=True)
class _Waiter(Generic[G]):
    ticket: Ticket
    group: G
    since_s: float


class NodeQueue(Generic[G]):
    """Holds the Sandboxes that wait for a node.

    `enqueue` retries a Sandbox by its UID. `precedence` returns a sort key that counts before turns and age, lowest
    first. `labels_of` returns labels that a node must have to suit a group. `uncovered` gets a group and its
    namespaces in order, and returns those whose oldest Sandbox is a head.
    """

    def __init__(
        self,
        enqueue: Callable[[str], None],
        precedence: Callable[[Ticket, G], Any] = lambda _ticket, _group: 0,
        now_s: Callable[[], float] = time.monotonic,
        labels_of: Callable[[G], Iterable[Label]] = lambda _: (),
        uncovered: Callable[[G, list[str]], Iterable[str]] = lambda _group, namespaces: namespaces[:1],
    ) -> None:
        self._enqueue = enqueue
        self._precedence = precedence
        self._now_s = now_s
        self._labels_of = labels_of
        self._uncovered = uncovered
        self._groups: dict[G, dict[str, list[Ticket]]] = {}  # Each group has a sorted list for each namespace.
        # Each group is filed under the rarest of its labels, or under None, so that other nodes need not look at it.
        self._groups_by_label: dict[Label | None, set[G]] = {}
        self._label_by_group: dict[G, Label | None] = {}
        self._members: dict[str, _Waiter[G]] = {}  # By the Sandbox's UID.
        # A namespace goes to the back when it begins to wait, and whenever one of its Sandboxes gets a node.
        self._turns: dict[str, int] = {}
        self._next_turn = count()
        self._namespace_sizes: Counter[str] = Counter()
        # The UIDs of the waiting Sandboxes that were queued for a placement retry that has not finished yet.
        self._woken: set[str] = set()
        self._woken_by_safety_net: set[str] = set()  # Those of them that nothing else has woken.
        # For each group whose heads have all been woken since the last `wake`, the UIDs that have found no room.
        self._without_room: dict[G, set[str]] = {}
        self._held_back: set[G] = set()  # The groups that may have room once those ahead of them are placed.
        self._is_wake_scheduled = False
        self._next_wake_s = 0.0
        # This timer runs while a Sandbox is blocked by something that may end without an event.
        self._recheck: asyncio.TimerHandle | None = None

    def __len__(self) -> int:
        return len(self._members)

    def __contains__(self, uid: object) -> bool:
        return uid in self._members

    def counts_by_namespace(self, group: G) -> dict[str, int]:
        return {namespace: len(tickets) for namespace, tickets in self._groups[group].items()}

    def size_of(self, group: G) -> int:
        return sum(map(len, self._groups[group].values()))

    def in_order(self) -> list[str]:
        """Return the UIDs of all waiting Sandboxes."""
        waiters = sorted(self._members.values(), key=lambda waiter: self.position(waiter.ticket, waiter.group))
        return [waiter.ticket.uid for waiter in waiters]

    def position(self, ticket: Ticket, group: G) -> tuple[Any, ...]:
        """Return the sort key of a Sandbox, whether it waits or has just arrived."""
        precedence = self._precedence(ticket, group)
        turn = self._turns.get(ticket.namespace, inf)
        return precedence, turn, ticket

    def heads(self) -> list[Head[G]]:
        """Return the heads of all groups, in order."""
        return self._heads_of(self._groups)

    def heads_for(
        self, node_labels: Iterable[Label], uids: Iterable[str], up_to: tuple[Any, ...] | None = None
    ) -> list[Head[G]]:
        """Like `heads`, but only for the groups that a node with these labels may suit, plus the groups of `uids`.

        The search in each group ends with the first head that is not ahead of the position `up_to`.
        """
        groups = {self._members[uid].group for uid in uids if uid in self._members}
        for label in (None, *node_labels):
            groups.update(self._groups_by_label.get(label, ()))
        return self._heads_of(groups, up_to)

    def _heads_of(self, groups: Iterable[G], up_to: tuple[Any, ...] | None = None) -> list[Head[G]]:
        heads = []
        for group in groups:
            for index, ticket in enumerate(self._heads_in(group)):
                heads.append(Head(ticket, group, is_first=index == 0))
                if up_to is not None and self.position(ticket, group) >= up_to:
                    break
        return sorted(heads, key=lambda head: self.position(head.ticket, head.group))

    def since_s(self, uid: str) -> float:
        """Return when a Sandbox began to wait, which is now if it does not wait."""
        waiter = self._members.get(uid)
        return self._now_s() if waiter is None else waiter.since_s

    def must_wait(self, uid: str, group: G) -> bool:
        """Return whether a Sandbox waits behind a head that stands for it, so that trying it is pointless."""
        if not self._is_in_group(uid, group) or uid in self._woken:
            return False
        return not self._is_head(uid)

    def add(self, ticket: Ticket, group: G, *, is_held_back: bool = False, others_may_fit: bool = False) -> None:
        """Queue a Sandbox that has found no node.

        `is_held_back` means that others ahead of it need the room, and `others_may_fit` that the reason may not apply
        to other namespaces.
        """
        uid = ticket.uid
        since_s = self.since_s(uid)
        was_woken = uid in self._woken
        self._end_retry(uid)
        if not self._is_in_group(uid, group):
            self._join(ticket, group, since_s)
        if others_may_fit and group not in self._without_room:
            self._wake_other_heads(ticket, group)
            if not is_held_back:
                retries = len(self._groups[group]) // _NAMESPACES_PER_RETRY
                self._next_wake_s += retries / _MAX_RETRIES_PER_SECOND
        if is_held_back:
            self._held_back.add(group)
            if was_woken and not self._is_head(uid):
                # Another Sandbox has moved ahead since this one was woken, and the room may be for it.
                self._wake_next_of(group)
        elif was_woken:
            # The retry found no room at all, so the next group gets its chance.
            if group in self._without_room:
                self._without_room[group].add(uid)
            self._held_back.discard(group)
            self._wake_next_held_back()

    def remove(self, uid: str) -> None:
        """Remove a Sandbox. If it was being retried or was a head, retry the one that is next."""
        waiter = self._members.get(uid)
        if waiter is None:
            return
        had_its_turn = uid in self._woken or self._is_head(uid)
        self._drop(waiter.ticket, waiter.group)
        if had_its_turn:
            self._pass_on(waiter.group)

    def remove_placed(self, ticket: Ticket) -> None:
        """End the turn of a namespace whose Sandbox got a node. If that Sandbox had waited, retry the next one."""
        was_overlooked = self.was_overlooked(ticket.uid)
        if ticket.namespace in self._turns:
            self._turns[ticket.namespace] = next(self._next_turn)
        waiter = self._members.get(ticket.uid)
        if waiter is not None:
            self._drop(waiter.ticket, waiter.group)
            self._pass_on(waiter.group)
        if was_overlooked:
            self._woken_by_safety_net |= self._woken  # The next one owes its retry to the safety net too.

    def place_of(self, ticket: Ticket, group: G) -> Place[G]:
        """Return the place of a Sandbox, whether it waits or has just arrived."""
        return Place(ticket, group, self.since_s(ticket.uid), self._turns.get(ticket.namespace))

    def put_back(self, place: Place[G]) -> None:
        """Undo `remove_placed`."""
        self._join(place.ticket, place.group, place.since_s)
        if place.turn is not None:
            self._turns[place.ticket.namespace] = place.turn

    async def sweep(self) -> None:
        """Retry the oldest Sandbox of each namespace in each group, head or not. This is the safety net."""
        oldest = [tickets[0].uid for group in self._groups.values() for tickets in group.values()]
        for uid in oldest:
            if uid in self._members and uid not in self._woken:
                self._wake(uid)
                self._woken_by_safety_net.add(uid)
            await asyncio.sleep(1 / _MAX_RETRIES_PER_SECOND)

    def was_overlooked(self, uid: str) -> bool:
        """Return whether only the safety net is retrying a Sandbox, and nothing else was about to."""
        if uid not in self._woken_by_safety_net:
            return False
        if self._is_wake_scheduled or self._woken != self._woken_by_safety_net:
            return False
        return self._recheck is None or not self._is_head(uid)

    def wake_soon(self) -> None:
        """Schedule one retry of the waiting Sandboxes. The delay grows with the number of distinct requirements."""
        if not self._is_wake_scheduled:
            self._is_wake_scheduled = True
            loop = asyncio.get_running_loop()
            due_s = max(loop.time() + _WAKE_DELAY_SECONDS, self._next_wake_s)
            self._next_wake_s = due_s + len(self._groups) / _MAX_RETRIES_PER_SECOND
            loop.call_at(due_s, self.wake)

    def recheck_later(self) -> None:
        """Retry the waiting Sandboxes in a few seconds, because kept room and reports expire without any event."""
        if self._recheck is None:
            self._recheck = asyncio.get_running_loop().call_later(_RECHECK_SECONDS, self._run_recheck)

    def recheck_soon(self) -> None:
        """Retry soon, but only if `recheck_later` has noted that kept room or a ceiling blocks a Sandbox."""
        if self._recheck is not None:
            self.wake_soon()

    def _run_recheck(self) -> None:
        self._recheck = None
        self.wake_soon()

    def wake(self) -> None:
        """Retry the first Sandbox of each group."""
        self._is_wake_scheduled = False
        self._without_room.clear()
        for group in sorted(self._groups, key=self._group_position):
            self._wake_next_of(group)

    def _is_in_group(self, uid: str, group: G) -> bool:
        waiter = self._members.get(uid)
        return waiter is not None and waiter.group == group

    def _heads_in(self, group: G) -> Iterator[Ticket]:
        tickets = self._groups[group]
        namespaces: Iterable[str] = tickets
        if len(tickets) > 1:
            in_order = sorted(tickets, key=self._turns.__getitem__)
            in_order.sort(key=lambda namespace: self._precedence(tickets[namespace][0], group))
            namespaces = self._uncovered(group, in_order)
        return (tickets[namespace][0] for namespace in namespaces)

    def _is_head(self, uid: str) -> bool:
        waiter = self._members[uid]
        oldest = self._groups[waiter.group][waiter.ticket.namespace][0]
        return oldest is waiter.ticket and oldest in self._heads_in(waiter.group)

    def _next_of(self, group: G) -> Ticket:
        """Return the first head that may still find room, or else the very first."""
        without_room = self._without_room.get(group, ())
        for head in self._heads_in(group):
            if head.uid not in without_room:
                return head
        return next(self._heads_in(group))

    def _join(self, ticket: Ticket, group: G, since_s: float) -> None:
        """Put a Sandbox into a group, and take it out of its former one."""
        namespace = ticket.namespace
        # Count the Sandbox before removing it, so that a change of groups does not cost the namespace its turn.
        self._namespace_sizes[namespace] += 1
        self._turns.setdefault(namespace, next(self._next_turn))
        self.remove(ticket.uid)
        if group not in self._groups:
            self._add_group(group)
        tickets = self._groups[group].setdefault(namespace, [])
        insort(tickets, ticket)
        self._members[ticket.uid] = _Waiter(ticket, group, since_s)

    def _drop(self, ticket: Ticket, group: G) -> None:
        self._end_retry(ticket.uid)
        del self._members[ticket.uid]

        namespace = ticket.namespace
        tickets_by_namespace = self._groups[group]
        tickets = tickets_by_namespace[namespace]
        del tickets[bisect_left(tickets, ticket)]
        if not tickets:
            del tickets_by_namespace[namespace]
        if not tickets_by_namespace:
            self._remove_group(group)

        self._namespace_sizes[namespace] -= 1
        if not self._namespace_sizes[namespace]:
            del self._namespace_sizes[namespace]
            del self._turns[namespace]

    def _add_group(self, group: G) -> None:
        rarest_label = min(self._labels_of(group), key=self._group_count, default=None)
        self._label_by_group[group] = rarest_label
        self._groups_by_label.setdefault(rarest_label, set()).add(group)
        self._groups[group] = {}

    def _group_count(self, label: Label) -> int:
        return len(self._groups_by_label.get(label, ()))

    def _remove_group(self, group: G) -> None:
        del self._groups[group]
        label = self._label_by_group.pop(group)
        self._groups_by_label[label].remove(group)
        if not self._groups_by_label[label]:
            del self._groups_by_label[label]
        self._without_room.pop(group, None)
        self._held_back.discard(group)

    def _pass_on(self, group: G) -> None:
        """Offer the room that a Sandbox of this group has left to the next in order."""
        self.recheck_soon()  # A node may have been kept for that Sandbox, so any other may fit now.
        if group in self._groups:
            self._held_back.add(group)
        self._wake_next_held_back()

    def _wake_next_held_back(self) -> None:
        if self._held_back:
            next_group = min(self._held_back, key=self._group_position)
            self._wake_next_of(next_group)

    def _group_position(self, group: G) -> tuple[Any, ...]:
        return self.position(self._next_of(group), group)

    def _wake_next_of(self, group: G) -> None:
        self._held_back.discard(group)
        self._wake(self._next_of(group).uid)

    def _wake_other_heads(self, rejected: Ticket, group: G) -> None:
        self._without_room[group] = set()
        for head in islice(self._heads_in(group), 1, None):
            if head != rejected:
                self._wake(head.uid)
                self._next_wake_s += 1 / _MAX_RETRIES_PER_SECOND

    def _wake(self, uid: str) -> None:
        self._woken.add(uid)
        self._woken_by_safety_net.discard(uid)
        self._enqueue(uid)

    def _end_retry(self, uid: str) -> None:
        self._woken.discard(uid)
        self._woken_by_safety_net.discard(uid)
