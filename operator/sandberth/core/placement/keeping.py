"""Keeps freed room for waiting Sandboxes, so that later ones do not overtake them without end.

Say a Sandbox of 48Gi waits for a node that is full of Sandboxes of 16Gi. Each end frees 16Gi, and if a new small one
took that every time, the large one would never start. So two rules decide whether a Sandbox (the "asker") may take the
node that was chosen for it:

1. A waiting Sandbox that is ahead of it and fits the node goes first, unless it has failed to take it for 30 s.
2. One that is ahead and has waited for 20 s keeps the first node on which it would be overtaken, provided that it fits
   there once other Sandboxes have ended. Later Sandboxes may then use only the room that it does not need.

Both rules also hold for a Sandbox that would claim a warm Pod, unless those ahead of it would still fit afterwards.
Warm Pods are deleted when a Sandbox needs their room, so the rules count that room as free.

If nothing ends on a kept node, its room would be wasted. So after a timeout the node is released, and is not kept
again for the same Sandbox until something ends there. Each release doubles the timeout, so that it eventually
exceeds the lifetime of even long-running Sandboxes.

Keeping a node has a price. A small Sandbox that fits beside the kept room can start 5 s late, and room that a changed
flag adds on other nodes can take 15 s to fill.
"""

from collections.abc import Container, Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from sandberth.core.accounting.allocation import Allocation
from sandberth.core.placement.eligibility import can_ever_fit, rejection
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Fleet, Node
from sandberth.core.placement.parameters import Parameters

TAKE_WITHIN_SECONDS = 30.0
KEEP_AFTER_SECONDS = 20.0
FIRST_TIMEOUT_SECONDS = 30.0
# At most 1 + (number of nodes // NODES_PER_KEPT_NODE) nodes may be kept for waiting Sandboxes at a time.
NODES_PER_KEPT_NODE = 20


class Waiter(NamedTuple):
    """Describes a Sandbox that needs a node.

    `excluded` holds the UIDs of the nodes that it must not try now. The lowest `position` gets room first.
    """

    uid: str
    requirements: Requirements
    excluded: frozenset[str]
    position: tuple[Any, ...]
    since_s: float
    # False for all heads of a group but the first. Equal Sandboxes of several namespaces may wait for a node on which
    # nothing ends. If each could keep it, they would do so in turn, and its room would stay unused all that time.
    may_keep: bool = True
    equals: int = 1  # How many waiting Sandboxes it stands for.


class Need(NamedTuple):
    """Says that a waiting Sandbox needs a node's room, by the first rule if it `fits_now`, or else by the second."""

    waiter: Waiter
    node: Node
    fits_now: bool


@dataclass(slots=True)
class _Keeping:
    """Holds the node that is kept for one Sandbox, and the nodes that were released because nothing ended there."""

    node_uid: str | None = None
    # The keys of the allocations that have been on the node ever since it was kept. Each one that ends postpones
    # `release_at_s`.
    awaited: frozenset[str] = frozenset()
    release_at_s: float = 0.0
    timeout_seconds: float = FIRST_TIMEOUT_SECONDS
    # The nodes that were released because none of their Pods ended in time, each with those Pods' allocation keys.
    stalled: dict[str, frozenset[str]] = field(default_factory=dict)
    # By the first rule: since when each node that the Sandbox fits has been kept for it, by UID.
    kept_since_s: dict[str, float] = field(default_factory=dict)


class KeptRoom:
    """Records which node is kept for which waiting Sandbox. A restart may lose this, which only lengthens a wait."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._by_uid: dict[str, _Keeping] = {}

    def nodes(self) -> dict[str, str]:
        """Return the UID of the kept node for each Sandbox that has one, by the Sandbox's UID."""
        return {uid: keeping.node_uid for uid, keeping in self._by_uid.items() if keeping.node_uid is not None}

    def sandboxes(self) -> list[str]:
        """Return the UIDs of the Sandboxes that `review` must be told about if they still wait."""
        return list(filter(self.has_room, self._by_uid))

    def has_node(self, uid: str) -> bool:
        return uid in self._by_uid and self._by_uid[uid].node_uid is not None

    def has_room(self, uid: str) -> bool:
        """Return whether either rule keeps room for a Sandbox."""
        keeping = self._by_uid.get(uid)
        return keeping is not None and bool(keeping.node_uid or keeping.kept_since_s)

    def review(
        self, waiters: Sequence[Waiter], parameters: Parameters, now_s: float, queued: Container[str] = ()
    ) -> None:
        """Release kept room if its Sandbox is not among `waiters`, can no longer fit there, or has timed out.

        `waiters` are heads of their groups, and `queued` has the UIDs of all waiting Sandboxes. When two namespaces
        take turns at the front of a group, a Sandbox stops being a head for a while. It loses its node, but remembers
        how far its timeout has grown. Otherwise it would begin at 30 s each time, and never outlast a long job.
        """
        by_uid = {waiter.uid: waiter for waiter in waiters}
        self._by_uid = {uid: keeping for uid, keeping in self._by_uid.items() if uid in by_uid or uid in queued}
        for uid, keeping in self._by_uid.items():
            if uid not in by_uid:
                keeping.node_uid = None
                keeping.kept_since_s.clear()
            for node_uid in list(keeping.kept_since_s):
                node = self._fleet.nodes.get(node_uid)
                if node is None or not _fits(node.without_warm_pods(), by_uid[uid], parameters, now_s):
                    del keeping.kept_since_s[node_uid]
        for uid, node_uid in self.nodes().items():
            keeping = self._by_uid[uid]
            node = self._fleet.nodes.get(node_uid)
            if node is None or not _can_ever_fit(node, by_uid[uid], parameters, now_s):
                keeping.node_uid = None
                continue
            remaining = keeping.awaited.intersection(node.account.allocations)
            if remaining != keeping.awaited:  # A Pod has ended.
                keeping.awaited = remaining
                keeping.release_at_s = now_s + keeping.timeout_seconds
            elif now_s >= keeping.release_at_s:
                keeping.node_uid = None
                keeping.stalled[node_uid] = _working(node)
                keeping.timeout_seconds *= 2

    def need_ahead(
        self, asker: Waiter, node: Node, waiters: Iterable[Waiter], parameters: Parameters, now_s: float
    ) -> Need | None:
        """Return which Sandbox ahead of `asker` needs a node's room, if any.

        `waiters` must be sorted by position, and are read only as far as necessary.
        """
        # The node as it is, and a copy with each earlier waiter that keeps it. A waiter goes first only if it fits all
        # of these. Otherwise the asker would wait for one that may not take the room itself.
        must_fit: list[Node] = []
        for waiter in waiters:
            if waiter.position >= asker.position:
                break
            if not must_fit:  # Usually nobody is ahead, so this copy is made only now.
                node = node if asker.requirements.warm else node.without_warm_pods()
                must_fit.append(node)
            if all(_fits(each, waiter, parameters, now_s) for each in must_fit):
                if self._has_time_left(waiter, now_s):
                    return Need(waiter, node, fits_now=True)
                continue
            if not waiter.may_keep or now_s - waiter.since_s < KEEP_AFTER_SECONDS:
                continue
            if asker.requirements.warm and not self.has_node(waiter.uid):
                # A warm Pod gives way later, so it overtakes nobody. If a pool's refill started the timeout, that could
                # run out just before the room is free, and a later Sandbox would then pass the waiter.
                continue
            if not self._may_keep(waiter, node) or not _can_ever_fit(node, waiter, parameters, now_s):
                continue
            node_with_waiter = _with_waiter(node, waiter, parameters)
            if not _fits(node_with_waiter, asker, parameters, now_s):
                return Need(waiter, node, fits_now=False)
            if self.has_node(waiter.uid):
                must_fit.append(node_with_waiter)
        return None

    def need_ahead_of_claim(
        self, asker: Waiter, node: Node, waiters: Iterable[Waiter], parameters: Parameters, now_s: float
    ) -> Need | None:
        """Like `need_ahead`, for a Sandbox that would take a warm Pod."""
        ahead = [waiter for waiter in waiters if waiter.position < asker.position]
        if not ahead:
            return None
        parameters = replace(parameters, starting_cap=None)  # A claim starts no Pod.
        node = node.without_warm_pods()
        fitting = [waiter for waiter in ahead if _fits(node, waiter, parameters, now_s)]
        if _all_fit_beside(asker, node, fitting, parameters, now_s):
            ahead = [waiter for waiter in ahead if waiter not in fitting]
        return self.need_ahead(asker, node, ahead, parameters, now_s)

    def keep(self, need: Need, now_s: float) -> None:
        """Keep a node's room for the Sandbox that needs it. The first call starts the rule's timeout."""
        node = need.node
        keeping = self._by_uid.setdefault(need.waiter.uid, _Keeping())
        if need.fits_now:
            keeping.kept_since_s.setdefault(node.facts.uid, now_s)
        elif keeping.node_uid is None:
            keeping.node_uid = node.facts.uid
            keeping.awaited = _working(node)
            keeping.release_at_s = now_s + keeping.timeout_seconds

    def _has_time_left(self, waiter: Waiter, now_s: float) -> bool:
        keeping = self._by_uid.get(waiter.uid) or _Keeping()
        return now_s - min(keeping.kept_since_s.values(), default=now_s) < TAKE_WITHIN_SECONDS

    def _may_keep(self, waiter: Waiter, node: Node) -> bool:
        keeping = self._by_uid.get(waiter.uid) or _Keeping()
        uid = node.facts.uid
        if keeping.node_uid is not None:
            return keeping.node_uid == uid
        stalled_pods = keeping.stalled.get(uid)
        if stalled_pods is not None and stalled_pods <= node.account.allocations.keys():
            return False  # None of them has ended yet.
        kept_nodes = {uid, *self.nodes().values()}
        max_kept_nodes = 1 + len(self._fleet.nodes) // NODES_PER_KEPT_NODE
        return len(kept_nodes) <= max_kept_nodes


def _working(node: Node) -> frozenset[str]:
    """Return the keys of the allocations whose end a waiter can hope for, which are all but those of warm Pods.

    A claim gives a warm Pod a new key. That would look like an end and postpone the timeout, although it frees nothing.
    """
    return frozenset(key for key, each in node.account.allocations.items() if not each.warm)


def _all_fit_beside(asker: Waiter, node: Node, waiters: list[Waiter], parameters: Parameters, now_s: float) -> bool:
    planned = _with_waiter(node, asker, parameters)
    for waiter in waiters:
        for _ in range(waiter.equals):
            if not _fits(planned, waiter, parameters, now_s):
                return False
            planned.assume(_allocation_of(waiter, planned, parameters))
    return True


def _fits(node: Node, waiter: Waiter, parameters: Parameters, now_s: float) -> bool:
    return rejection(node, waiter.requirements, waiter.excluded, parameters, now_s) is None


def _can_ever_fit(node: Node, waiter: Waiter, parameters: Parameters, now_s: float) -> bool:
    return can_ever_fit(node, waiter.requirements, waiter.excluded, parameters, now_s)


def _with_waiter(node: Node, waiter: Waiter, parameters: Parameters) -> Node:
    """Return a copy of a node that also holds the waiting Sandbox, although it may not fit yet."""
    return node.with_only([*node.account.allocations.values(), _allocation_of(waiter, node, parameters)])


def _allocation_of(waiter: Waiter, node: Node, parameters: Parameters) -> Allocation:
    needs = waiter.requirements
    requests = needs.requests_at(node.overcommit_percent(parameters.overcommit_percent))
    key = f"waiter {len(node.account.allocations)}"  # It only has to be unique on this node.
    return Allocation(key, key, node.facts.name, needs.nominal, requests, starting=False, namespace=needs.namespace)
