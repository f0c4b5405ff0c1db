"""Keeps the Sandboxes that wait for a node in the order in which they get room.

Priority comes first. At equal priority namespaces take turns, and inside a namespace the oldest Sandbox goes first.

The Sandboxes are grouped by their spec (`core/placement/keys.py`), and each group stands in a line. Its first Sandbox
usually stands for all. But a ceiling or a failing node may reject one namespace and accept another. The "heads" of a
line are therefore its first Sandbox, and each one that could find a node where all before it find none.

A placement moves only one namespace, so a line stays sorted between decisions. Its heads change with every report, so
they are never stored, and are searched only as far as the caller reads.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Hashable, Iterable, Iterator
from dataclasses import dataclass, field
from heapq import merge
from itertools import count, islice
from math import inf
from typing import Any, Generic, NamedTuple, Protocol, TypeVar

from sandberth.control.sandboxes.reconcile.work import Ticket

G = TypeVar("G", bound=Hashable)
G_contra = TypeVar("G_contra", bound=Hashable, contravariant=True)
Label = tuple[str, str]


class Position(NamedTuple):
    """The lowest gets room first."""

    precedence: Any
    turn: float
    ticket: Ticket


class Place(NamedTuple, Generic[G]):
    """Holds what a Sandbox gives up when it gets a node, in case that comes to nothing."""

    ticket: Ticket
    group: G
    since_s: float
    turn: int | None  # That of its namespace, if any Sandbox waited there.


class OrderRules(Protocol[G_contra]):
    def precedence(self, ticket: Ticket, group: G_contra) -> Any:
        """Return a sort key that counts before turns and age, lowest first."""

    def precedence_inputs(self) -> object:
        """Return a value that changes whenever the precedence of any Sandbox does."""

    def labels_of(self, group: G_contra) -> Iterable[Label]:
        """Return labels that a node must have to suit a group."""

    def uncovered(self, group: G_contra, namespaces: Iterable[str]) -> Iterable[str]:
        """Return those of a line's namespaces whose oldest Sandbox is a head. They come in order."""


@dataclass(slots=True, eq=False)
class Line(Generic[G]):
    group: G
    label: Label | None  # The rarest of the group's labels. A node without it need not look at this line.
    size: int = 0
    tickets: dict[str, list[Ticket]] = field(default_factory=dict)  # A sorted list for each namespace.


class Head(NamedTuple, Generic[G]):
    position: Position
    line: Line[G]
    is_first: bool

    @property
    def ticket(self) -> Ticket:
        return self.position.ticket


class _Member(NamedTuple, Generic[G]):
    ticket: Ticket
    line: Line[G]
    since_s: float


class Lineup(Generic[G]):
    """Holds the lines. It must not change while one of its iterators is in use."""

    def __init__(self, rules: OrderRules[G]) -> None:
        self._rules = rules
        self.lines: dict[G, Line[G]] = {}
        self._lines_by_label: dict[Label | None, set[Line[G]]] = {}
        self._lines_by_namespace: dict[str, set[Line[G]]] = {}
        self._members: dict[str, _Member[G]] = {}  # By the Sandbox's UID.
        # A namespace goes to the back when it begins to wait, and whenever one of its Sandboxes gets a node.
        self._turns: dict[str, int] = {}
        self._next_turn = count()
        # A cache with the positions of each namespace's oldest Sandbox, and the inputs that it was sorted by.
        self._sorted: dict[Line[G], list[Position]] = {}
        self._precedence_inputs: object = None

    def __len__(self) -> int:
        return len(self._members)

    def __contains__(self, uid: object) -> bool:
        return uid in self._members

    # --- single Sandboxes ---

    def line_of(self, uid: str) -> Line[G] | None:
        member = self._members.get(uid)
        return None if member is None else member.line

    def since_s(self, uid: str, now_s: float) -> float:
        """Return when a Sandbox began to wait, which is now if it does not wait."""
        member = self._members.get(uid)
        return now_s if member is None else member.since_s

    def position(self, ticket: Ticket, group: G) -> Position:
        """Return the position of a Sandbox, whether it waits or has just arrived."""
        precedence = self._rules.precedence(ticket, group)
        return Position(precedence, self._turns.get(ticket.namespace, inf), ticket)

    def place_of(self, ticket: Ticket, group: G, now_s: float) -> Place[G]:
        """Return the place of a Sandbox, whether it waits or has just arrived."""
        return Place(ticket, group, self.since_s(ticket.uid, now_s), self._turns.get(ticket.namespace))

    def in_order(self) -> list[str]:
        """Return the UIDs of all waiting Sandboxes."""
        positions = sorted(self.position(member.ticket, member.line.group) for member in self._members.values())
        return [position.ticket.uid for position in positions]

    # --- heads ---

    def as_head(self, uid: str) -> Head[G] | None:
        member = self._members.get(uid)
        if member is None:
            return None
        ticket, line, _ = member
        if line.tickets[ticket.namespace][0] is not ticket:
            return None
        (heads,) = self.heads_by_line([line], up_to=self.position(ticket, line.group))
        return next((head for head in heads if head.ticket is ticket), None)

    def heads(self) -> Iterable[Head[G]]:
        """Return the heads of all lines, in order."""
        return merge(*self.heads_by_line(self.lines.values()))

    def heads_for(self, node_labels: Iterable[Label], up_to: Position) -> Iterable[Head[G]]:
        """Like `heads`, but only up to a position, and for the lines that a node with these labels may suit."""
        lines = self.lines_for(node_labels)
        return merge(*self.heads_by_line(lines, up_to)) if lines else ()

    def lines_for(self, node_labels: Iterable[Label]) -> list[Line[G]]:
        return [line for label in (None, *node_labels) for line in self._lines_by_label.get(label, ())]

    def relevant_labels(self, node_labels: Iterable[Label]) -> frozenset[Label]:
        """Return those of a node's labels that matter to `heads_for`."""
        return frozenset(label for label in node_labels if label in self._lines_by_label)

    def heads_by_line(self, lines: Iterable[Line[G]], up_to: Position | None = None) -> list[Iterator[Head[G]]]:
        inputs = self._rules.precedence_inputs()
        if inputs != self._precedence_inputs:
            self._precedence_inputs = inputs
            self._sorted.clear()
        return [self._heads_in(line, self._positions_in(line), up_to) for line in lines]

    def _positions_in(self, line: Line[G]) -> list[Position]:
        if line not in self._sorted:
            self._sorted[line] = sorted(self.position(tickets[0], line.group) for tickets in line.tickets.values())
        return self._sorted[line]

    def _heads_in(self, line: Line[G], positions: list[Position], up_to: Position | None) -> Iterator[Head[G]]:
        end = len(positions) if up_to is None else bisect_right(positions, up_to)
        if end > 0:
            yield Head(positions[0], line, is_first=True)
        if end > 1:
            by_namespace = {position.ticket.namespace: position for position in positions[:end]}
            uncovered = self._rules.uncovered(line.group, by_namespace)
            for namespace in islice(uncovered, 1, None):
                yield Head(by_namespace[namespace], line, is_first=False)

    # --- changes ---

    def join(self, place: Place[G]) -> Line[G]:
        """Add a Sandbox that is in no line."""
        ticket = place.ticket
        namespace = ticket.namespace
        line = self.lines.get(place.group) or self._open_line(place.group)
        insort(line.tickets.setdefault(namespace, []), ticket)
        line.size += 1
        self._sorted.pop(line, None)
        self._members[ticket.uid] = _Member(ticket, line, place.since_s)
        self._lines_by_namespace.setdefault(namespace, set()).add(line)
        if place.turn is not None:
            self._set_turn(namespace, place.turn)
        elif namespace not in self._turns:
            self._set_turn(namespace, next(self._next_turn))
        return line

    def leave(self, uid: str) -> None:
        ticket, line, _ = self._members.pop(uid)
        namespace = ticket.namespace
        tickets = line.tickets[namespace]
        del tickets[bisect_left(tickets, ticket)]
        line.size -= 1
        self._sorted.pop(line, None)
        if not tickets:
            del line.tickets[namespace]
            self._lines_by_namespace[namespace].remove(line)
        if not self._lines_by_namespace[namespace]:
            del self._lines_by_namespace[namespace]
            del self._turns[namespace]
        if not line.size:
            self._close_line(line)

    def send_to_back(self, namespace: str) -> None:
        if namespace in self._turns:
            self._set_turn(namespace, next(self._next_turn))

    def _set_turn(self, namespace: str, turn: int) -> None:
        if turn == self._turns.get(namespace):
            return
        self._turns[namespace] = turn
        for line in self._lines_by_namespace[namespace] & self._sorted.keys():
            positions = self._sorted[line]
            old = next(each for each in positions if each.ticket.namespace == namespace)
            positions.remove(old)
            insort(positions, Position(old.precedence, turn, old.ticket))

    def _open_line(self, group: G) -> Line[G]:
        rarest_label = min(self._rules.labels_of(group), key=self._line_count, default=None)
        line = Line(group, rarest_label)
        self.lines[group] = line
        self._lines_by_label.setdefault(rarest_label, set()).add(line)
        return line

    def _line_count(self, label: Label) -> int:
        return len(self._lines_by_label.get(label, ()))

    def _close_line(self, line: Line[G]) -> None:
        del self.lines[line.group]
        self._lines_by_label[line.label].remove(line)
        if not self._lines_by_label[line.label]:
            del self._lines_by_label[line.label]
