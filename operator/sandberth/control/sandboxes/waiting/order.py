"""Defines which waiting Sandboxes go first, which are equal, and which nodes they fit."""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace
from math import inf
from typing import NamedTuple

from sandberth.control.cache.cluster import State
from sandberth.control.sandboxes.reconcile.work import Ticket
from sandberth.control.scheduling.priorities import Priorities
from sandberth.core.placement.fit import Requirements, shortage
from sandberth.core.placement.keeping import KeptRoom
from sandberth.core.placement.keys import NamespaceKeys, spec_key

Label = tuple[str, str]


class Position(NamedTuple):
    """The order of the queue for nodes. The fields are compared from the top, and the lowest gets room first."""

    # A namespace whose webhook fails or hangs cannot use a node, so nobody waits behind it.
    cannot_create_pods: bool
    negated_priority: float
    # A Sandbox of 32Gi waits while a node is kept for it, and 24Gi are free there so far. If its namespace now went to
    # the back, small Sandboxes of another would be ahead of it and take those 24Gi. So one with a kept node goes first.
    lacks_kept_node: bool
    turn: float
    ticket: Ticket  # The oldest goes first.


class GroupKey(NamedTuple):
    """Sandboxes share this if they fit the same nodes, apart from what depends on their namespace."""

    requirements: Requirements
    excluded: frozenset[str]


def group_key(requirements: Requirements, excluded: frozenset[str]) -> GroupKey:
    return GroupKey(spec_key(requirements), excluded)


@dataclass(frozen=True, slots=True)
class QueueRules:
    """Answers the queue's questions from the state of the cluster."""

    _state: State
    _priorities: Priorities
    _kept: KeptRoom

    def position(self, ticket: Ticket, key: GroupKey, turn: float) -> Position:
        if key.requirements.warm:  # A pool's new Pod comes after every Sandbox.
            return Position(
                cannot_create_pods=True, negated_priority=inf, lacks_kept_node=True, turn=turn, ticket=ticket
            )
        return Position(
            cannot_create_pods=self._state.api.creates.is_blocked(ticket.namespace),
            negated_priority=-self._priorities.value(key.requirements.priority_class),
            lacks_kept_node=not self._kept.has_node(ticket.uid),
            turn=turn,
            ticket=ticket,
        )

    def position_inputs(self) -> object:
        """Return all that `position` reads besides its arguments. The backlog sorts again whenever this changes."""
        return self._state.api.creates.blocked_tenants(), self._priorities.snapshot(), self._kept.nodes()

    def labels_of(self, key: GroupKey) -> Iterable[Label]:
        """Return the labels that a node must have to suit a group."""
        return key.requirements.constraints.node_selector

    def namespaces_with_head(self, key: GroupKey, namespaces: Iterable[str]) -> Iterable[str]:
        """Return those of a group's namespaces that may find a node even if all earlier ones find none."""
        keys = NamespaceKeys(self._state.fleet, key.requirements, self._state.flags.parameters)
        return keys.uncovered(namespaces)

    def labels_on(self, node_names: Collection[str]) -> set[Label]:
        """Return the labels that any of these nodes has."""
        return {label for node in self._state.fleet.by_names(node_names) for label in node.facts.labels.items()}

    def may_fit(self, key: GroupKey, node_name: str) -> bool:
        """Return whether a node has enough unreserved room. This is quick, and ignores the other rules."""
        node = self._state.fleet.by_name(node_name)
        if node is None:
            return False
        percent = node.overcommit_percent(self._state.flags.best_of_k_max_overcommit)
        return shortage(node, key.requirements, percent) is None

    def eligible(self, key: GroupKey, namespace: str, node_names: Collection[str]) -> list[str]:
        """Return those of these nodes that could take such a Sandbox now."""
        request = self._state.request(replace(key.requirements, namespace=namespace), key.excluded)
        nodes = self._state.fleet.by_names(node_names)
        return [node.facts.name for node in nodes if request.rejection(node) is None]
