"""Finds the waiting Sandbox that is next for the room on a node, so that only this one has to be retried.

An offer reserves nothing, and its recipient may choose another node or none. It moves on whenever another head has
become the first that fits, and ends when none does. This module does no I/O.
"""

from collections.abc import Collection, Container, Hashable
from heapq import merge
from typing import Generic, Protocol, TypeVar

from sandberth.control.sandboxes.waiting.backlog import Label, Lineup, OrderRules

G = TypeVar("G", bound=Hashable)
G_contra = TypeVar("G_contra", bound=Hashable, contravariant=True)


class OfferRules(OrderRules[G_contra], Protocol[G_contra]):
    def labels_on(self, node_names: Collection[str]) -> set[Label]:
        """Return the labels that any of these nodes has."""

    def may_fit(self, group: G_contra, node_name: str) -> bool:
        """Return whether a node has enough unreserved room. This is quick, and ignores the other rules."""

    def eligible(self, group: G_contra, namespace: str, node_names: Collection[str]) -> list[str]:
        """Return those of these nodes that could take such a Sandbox now."""


class Offers(Generic[G]):
    def __init__(self, lineup: Lineup[G], rules: OfferRules[G]) -> None:
        self._lineup = lineup
        self._rules = rules
        # The UID of the last recipient by the name of each node on offer, or None if it has had none yet.
        self._recipients: dict[str, str | None] = {}

    def open(self, node_name: str) -> None:
        self._recipients[node_name] = None

    def has_recipient_among(self, uids: set[str]) -> bool:
        return not uids.isdisjoint(self._recipients.values())

    def advance(self, undecided: Container[str | None]) -> list[str]:
        """Pass on the offers, except those of `undecided` recipients. Return the UIDs of the new ones, in order."""
        answered = {name: uid for name, uid in self._recipients.items() if uid not in undecided}
        next_by_node = self._first_fitting_heads(answered)
        for name in answered:
            del self._recipients[name]
        self._recipients.update(next_by_node)
        # One that has declined and is still first would only decline again.
        new_recipients = (uid for name, uid in next_by_node.items() if uid != answered[name])
        return list(dict.fromkeys(new_recipients))

    def _first_fitting_heads(self, node_names: Collection[str]) -> dict[str, str]:
        """Return their UIDs by the name of the node. Heads are costly to find, so the quick checks come first."""
        if not node_names:
            return {}
        may_fit = self._rules.may_fit
        lines = self._lineup.lines_for(self._rules.labels_on(node_names))
        nodes_left = {name for name in node_names if any(may_fit(line.group, name) for line in lines)}
        fitting_lines = [line for line in lines if any(may_fit(line.group, name) for name in nodes_left)]
        found = {}
        for head in merge(*self._lineup.heads_by_line(fitting_lines)):
            for name in self._rules.eligible(head.line.group, head.ticket.namespace, nodes_left):
                found[name] = head.ticket.uid
                nodes_left.remove(name)
            if not nodes_left:
                break
        return found
