"""Applies the rules of `core/placement/keeping.py` to the queue for nodes."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import tee

from sandberth.control.cache.cluster import State
from sandberth.control.sandboxes.reconcile.work import Ticket
from sandberth.control.sandboxes.waiting.backlog import Backlog, Head
from sandberth.control.sandboxes.waiting.nodequeue import NodeQueue
from sandberth.control.sandboxes.waiting.order import GroupKey, Label, Position
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Node
from sandberth.core.placement.keeping import KeptRoom, Need, Waiter


@dataclass(frozen=True, slots=True)
class RoomKeeper:
    _state: State
    _queue: NodeQueue
    _kept: KeptRoom

    def review(self) -> None:
        """Release the room whose timeout has passed, or whose Sandbox no longer needs it."""
        now_s = self._state.now_s()
        backlog = self._queue.backlog
        heads = map(backlog.as_head, self._kept.sandboxes())
        waiters = [_waiter(head, backlog, now_s) for head in heads if head is not None]
        self._kept.review(waiters, self._state.flags.parameters, now_s, queued=backlog)

    def begin_decision(self, ticket: Ticket, requirements: Requirements) -> WaitersAhead:
        """Review the kept room, and return who is ahead of a Sandbox. That holds until the next `await`."""
        self.review()
        backlog = self._queue.backlog
        position = backlog.position(ticket, GroupKey(requirements, frozenset()))
        since_s = backlog.since_s(ticket.uid, self._state.now_s())
        asker = Waiter(ticket.uid, requirements, frozenset(), position, since_s)
        return WaitersAhead(self._state, backlog, self._kept, asker, position)

    def keep(self, need: Need) -> None:
        self._kept.keep(need, self._state.now_s())
        self._queue.recheck_later()


@dataclass(frozen=True, slots=True)
class WaitersAhead:
    """Says who needs the nodes that one decision chooses. It looks each waiting Sandbox up only once."""

    _state: State
    _backlog: Backlog
    _kept: KeptRoom
    _asker: Waiter
    _position: Position
    _by_labels: dict[frozenset[Label], Iterable[Waiter]] = field(default_factory=dict)

    def need_for_room(self, node: Node) -> Need | None:
        state = self._state
        return self._kept.need_ahead(self._asker, node, self._suited_to(node), state.flags.parameters, state.now_s())

    def need_for_warm_pod(self, node: Node) -> Need | None:
        state = self._state
        waiters = self._suited_to(node)
        return self._kept.need_ahead_of_claim(self._asker, node, waiters, state.flags.parameters, state.now_s())

    def _suited_to(self, node: Node) -> Iterable[Waiter]:
        labels = self._backlog.relevant_labels(node.facts.labels.items())
        if labels not in self._by_labels:
            now_s = self._state.now_s()
            heads = self._backlog.heads_for(labels, up_to=self._position)
            self._by_labels[labels] = (_waiter(head, self._backlog, now_s) for head in heads)
        waiters, for_next_node = tee(self._by_labels[labels])
        self._by_labels[labels] = for_next_node
        return waiters


def _waiter(head: Head, backlog: Backlog, now_s: float) -> Waiter:
    uid = head.ticket.uid
    return Waiter(
        uid,
        head.requirements,
        head.group.key.excluded,
        head.position,
        backlog.since_s(uid, now_s),
        may_keep=head.is_first,
        equals=head.group.size,
    )
