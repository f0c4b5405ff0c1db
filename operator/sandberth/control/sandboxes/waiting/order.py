"""Defines which waiting Sandboxes are equal, which go first, and which nodes they fit."""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace
from math import inf
from typing import NamedTuple

from sandberth.control.cache.cluster import State
from sandberth.control.sandboxes.reconcile.work import Ticket
from sandberth.control.sandboxes.waiting.backlog import Head, Label
from sandberth.control.scheduling.priorities import Priorities
from sandberth.core.placement.fit import Requirements, shortage
from sandberth.core.placement.keeping import KeptRoom
from sandberth.core.placement.keys import NamespaceKeys, spec_key


class Group(NamedTuple):
    """The key that Sandboxes share if they fit the same nodes, apart from what depends on their namespace."""

    requirements: Requirements
    excluded: frozenset[str]


def group_of(requirements: Requirements, excluded: frozenset[str]) -> Group:
    return Group(spec_key(requirements), excluded)


def requirements_of_head(head: Head[Group]) -> Requirements:
    return replace(head.line.group.requirements, namespace=head.ticket.namespace)


@dataclass(frozen=True, slots=True)
class QueueRules:
    _state: State
    _priorities: Priorities
    _kept: KeptRoom

    def precedence(self, ticket: Ticket, group: Group) -> tuple[bool, float, bool]:
        """Return a Sandbox's sort key in the queue for nodes, lowest first.

        Nobody waits behind a namespace that cannot create Pods. Apart from that, priority decides, and then whether a
        node is already kept for the Sandbox.
        """
        if group.requirements.warm:
            return True, inf, True  # A warm Pod comes last in every respect.
        is_blocked = self._state.api.creates.is_blocked(ticket.namespace)
        priority = self._priorities.value(group.requirements.priority_class)
        has_kept_node = self._kept.has_node(ticket.uid)
        return is_blocked, -priority, not has_kept_node

    def precedence_inputs(self) -> object:
        """Return all that `precedence` reads besides its arguments."""
        return self._state.api.creates.blocked_tenants(), self._priorities.snapshot(), self._kept.nodes()

    def labels_of(self, group: Group) -> Iterable[Label]:
        return group.requirements.constraints.node_selector

    def uncovered(self, group: Group, namespaces: Iterable[str]) -> Iterable[str]:
        keys = NamespaceKeys(self._state.fleet, group.requirements, self._state.flags.parameters)
        return keys.uncovered(namespaces)

    def labels_on(self, node_names: Collection[str]) -> set[Label]:
        return {label for node in self._state.fleet.by_names(node_names) for label in node.facts.labels.items()}

    def may_fit(self, group: Group, node_name: str) -> bool:
        node = self._state.fleet.by_name(node_name)
        if node is None:
            return False
        percent = node.overcommit_percent(self._state.flags.best_of_k_max_overcommit)
        return shortage(node, group.requirements, percent) is None

    def eligible(self, group: Group, namespace: str, node_names: Collection[str]) -> list[str]:
        request = self._state.request(replace(group.requirements, namespace=namespace), group.excluded)
        nodes = self._state.fleet.by_names(node_names)
        return [node.facts.name for node in nodes if request.rejection(node) is None]
