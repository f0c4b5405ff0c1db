"""Stores the Sandboxes that wait for a node, in groups, and finds their heads in the order of `order.py`.

A group's first Sandbox usually stands for all: if it finds no node, neither would the others. But a ceiling or a
failing node may reject one namespace and accept another (`core/placement/keys.py`), so a group can have further heads.

A placement moves only one namespace, so a group stays sorted between decisions. Its heads change with every report, so
they are never stored, and are searched only as far as the caller reads.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from heapq import merge
from itertools import count, islice
from math import inf
from typing import NamedTuple

from sandberth.control.sandboxes.reconcile.work import Ticket
from sandberth.control.sandboxes.waiting.order import GroupKey, Label, Position, QueueRules
from sandberth.core.placement.fit import Requirements


class Entry(NamedTuple):
    """Holds what a Sandbox needs to join the backlog, or to return to its former position."""

    ticket: Ticket
    key: GroupKey
    since_s: float
    turn: int | None  # That of its namespace, if any Sandbox waited there.


@dataclass(slots=True, eq=False)
class Group:
    key: GroupKey
    label: Label | None  # The rarest of the labels that it selects. A node without it need not look at this group.
    size: int = 0
    tickets: dict[str, list[Ticket]] = field(default_factory=dict)  # A sorted list for each namespace.
    # The UID of the last one that has found no node, unless the reason may not apply to other namespaces.
    last_checked: str | None = None


class Head(NamedTuple):
    position: Position
    group: Group
    is_first: bool

    @property
    def ticket(self) -> Ticket:
        return self.position.ticket

    @property
    def requirements(self) -> Requirements:
        return replace(self.group.key.requirements, namespace=self.ticket.namespace)


class _Member(NamedTuple):
    ticket: Ticket
    group: Group
    since_s: float


class Backlog:
    """Holds the groups. It must not change while one of its iterators is in use."""

    def __init__(self, rules: QueueRules) -> None:
        self._rules = rules
        self.groups: dict[GroupKey, Group] = {}
        self._groups_by_label: dict[Label | None, set[Group]] = {}
        self._groups_by_namespace: dict[str, set[Group]] = {}
        self._members: dict[str, _Member] = {}  # By the Sandbox's UID.
        # A namespace goes to the back when it begins to wait, and whenever one of its Sandboxes gets a node.
        self._turns: dict[str, int] = {}
        self._next_turn = count()
        # A cache with the positions of each namespace's oldest Sandbox, and the inputs that it was sorted by.
        self._sorted: dict[Group, list[Position]] = {}
        self._position_inputs: object = None

    def __len__(self) -> int:
        return len(self._members)

    def __contains__(self, uid: object) -> bool:
        return uid in self._members

    # --- single Sandboxes ---

    def group_of(self, uid: str) -> Group | None:
        member = self._members.get(uid)
        return None if member is None else member.group

    def note_checked(self, uid: str, *, applies_to_all: bool) -> None:
        """Record that a waiting Sandbox has just found no node, and whether its reason holds for its whole group."""
        self._members[uid].group.last_checked = uid if applies_to_all else None

    def last_checked(self, uid: str) -> str | None:
        """Return the UID of the Sandbox whose status best says why this one waits, or None if it does not wait."""
        member = self._members.get(uid)
        if member is None:
            return None
        group = member.group
        if group.last_checked is not None and self.group_of(group.last_checked) is group:
            return group.last_checked
        return group.tickets[member.ticket.namespace][0].uid

    def since_s(self, uid: str, now_s: float) -> float:
        """Return when a Sandbox began to wait, which is now if it does not wait."""
        member = self._members.get(uid)
        return now_s if member is None else member.since_s

    def position(self, ticket: Ticket, key: GroupKey) -> Position:
        """Return the position of a Sandbox, whether it waits or has just arrived."""
        turn = self._turns.get(ticket.namespace, inf)  # A namespace in which nobody waits would join at the back.
        return self._rules.position(ticket, key, turn)

    def entry_for(self, ticket: Ticket, key: GroupKey, now_s: float) -> Entry:
        """Return the entry of a Sandbox, whether it waits or has just arrived."""
        return Entry(ticket, key, self.since_s(ticket.uid, now_s), self._turns.get(ticket.namespace))

    def in_order(self) -> list[str]:
        """Return the UIDs of all waiting Sandboxes."""
        positions = sorted(self.position(member.ticket, member.group.key) for member in self._members.values())
        return [position.ticket.uid for position in positions]

    # --- heads ---

    def as_head(self, uid: str) -> Head | None:
        member = self._members.get(uid)
        if member is None:
            return None
        ticket, group, _ = member
        if group.tickets[ticket.namespace][0] is not ticket:
            return None
        (heads,) = self.heads_by_group([group], up_to=self.position(ticket, group.key))
        return next((head for head in heads if head.ticket is ticket), None)

    def heads(self) -> Iterable[Head]:
        """Return the heads of all groups, in order."""
        return merge(*self.heads_by_group(self.groups.values()))

    def heads_for(self, node_labels: Iterable[Label], up_to: Position) -> Iterable[Head]:
        """Like `heads`, but only up to a position, and for the groups that a node with these labels may suit."""
        groups = self.groups_for(node_labels)
        return merge(*self.heads_by_group(groups, up_to)) if groups else ()

    def groups_for(self, node_labels: Iterable[Label]) -> list[Group]:
        return [group for label in (None, *node_labels) for group in self._groups_by_label.get(label, ())]

    def relevant_labels(self, node_labels: Iterable[Label]) -> frozenset[Label]:
        """Return those of a node's labels that matter to `heads_for`."""
        return frozenset(label for label in node_labels if label in self._groups_by_label)

    def heads_by_group(self, groups: Iterable[Group], up_to: Position | None = None) -> list[Iterator[Head]]:
        inputs = self._rules.position_inputs()
        if inputs != self._position_inputs:
            self._position_inputs = inputs
            self._sorted.clear()
        return [self._heads_in(group, self._positions_in(group), up_to) for group in groups]

    def _positions_in(self, group: Group) -> list[Position]:
        if group not in self._sorted:
            self._sorted[group] = sorted(self.position(tickets[0], group.key) for tickets in group.tickets.values())
        return self._sorted[group]

    def _heads_in(self, group: Group, positions: list[Position], up_to: Position | None) -> Iterator[Head]:
        end = len(positions) if up_to is None else bisect_right(positions, up_to)
        if end > 0:
            yield Head(positions[0], group, is_first=True)
        if end > 1:
            by_namespace = {position.ticket.namespace: position for position in positions[:end]}
            with_head = self._rules.namespaces_with_head(group.key, by_namespace)
            for namespace in islice(with_head, 1, None):
                yield Head(by_namespace[namespace], group, is_first=False)

    # --- changes ---

    def join(self, entry: Entry) -> Group:
        """Add a Sandbox that is in no group."""
        ticket = entry.ticket
        namespace = ticket.namespace
        group = self.groups.get(entry.key) or self._open_group(entry.key)
        insort(group.tickets.setdefault(namespace, []), ticket)
        group.size += 1
        self._sorted.pop(group, None)
        self._members[ticket.uid] = _Member(ticket, group, entry.since_s)
        self._groups_by_namespace.setdefault(namespace, set()).add(group)
        if entry.turn is not None:
            self._set_turn(namespace, entry.turn)
        elif namespace not in self._turns:
            self._set_turn(namespace, next(self._next_turn))
        return group

    def leave(self, uid: str) -> None:
        ticket, group, _ = self._members.pop(uid)
        namespace = ticket.namespace
        tickets = group.tickets[namespace]
        del tickets[bisect_left(tickets, ticket)]
        group.size -= 1
        self._sorted.pop(group, None)
        if not tickets:
            del group.tickets[namespace]
            self._groups_by_namespace[namespace].remove(group)
        if not self._groups_by_namespace[namespace]:
            del self._groups_by_namespace[namespace]
            del self._turns[namespace]
        if not group.size:
            self._close_group(group)

    def end_turn(self, namespace: str) -> None:
        """Send a namespace to the back."""
        if namespace in self._turns:
            self._set_turn(namespace, next(self._next_turn))

    def _set_turn(self, namespace: str, turn: int) -> None:
        if turn == self._turns.get(namespace):
            return
        self._turns[namespace] = turn
        for group in self._groups_by_namespace[namespace] & self._sorted.keys():
            positions = self._sorted[group]
            old = next(each for each in positions if each.ticket.namespace == namespace)
            positions.remove(old)
            insort(positions, old._replace(turn=turn))

    def _open_group(self, key: GroupKey) -> Group:
        rarest_label = min(self._rules.labels_of(key), key=self._group_count, default=None)
        group = Group(key, rarest_label)
        self.groups[key] = group
        self._groups_by_label.setdefault(rarest_label, set()).add(group)
        return group

    def _group_count(self, label: Label) -> int:
        return len(self._groups_by_label.get(label, ()))

    def _close_group(self, group: Group) -> None:
        del self.groups[group.key]
        self._groups_by_label[group.label].remove(group)
        if not self._groups_by_label[group.label]:
            del self._groups_by_label[group.label]
