"""Finds the waiting Sandbox that is next for the room on a node, so that only this one has to be retried.

An offer reserves nothing, and its recipient may choose another node or none. It moves on whenever another head has
become the first that fits, and ends when none does. This module does no I/O.
"""

from collections.abc import Collection, Container
from heapq import merge

from sandberth.control.sandboxes.waiting.backlog import Backlog
from sandberth.control.sandboxes.waiting.order import QueueRules


class Offers:
    def __init__(self, backlog: Backlog, rules: QueueRules) -> None:
        self._backlog = backlog
        self._rules = rules
        # The UID of the last recipient by the name of each node on offer, or None if it has had none yet.
        self._recipients: dict[str, str | None] = {}

    def open(self, node_name: str) -> None:
        self._recipients[node_name] = None

    def has_recipient_among(self, uids: set[str]) -> bool:
        return not uids.isdisjoint(self._recipients.values())

    def advance(self, undecided: Container[str | None]) -> list[str]:
        """Pass on each offer, unless its recipient is `undecided`. Return the UIDs of the new recipients, in order."""
        answered = {name: uid for name, uid in self._recipients.items() if uid not in undecided}
        next_by_node = self._first_fitting_heads(answered)
        for name in answered:
            del self._recipients[name]
        self._recipients.update(next_by_node)
        # One that has declined and is still first would only decline again.
        new_recipients = (uid for name, uid in next_by_node.items() if uid != answered[name])
        return list(dict.fromkeys(new_recipients))

    def _first_fitting_heads(self, node_names: Collection[str]) -> dict[str, str]:
        """Return the UID of the first head that fits each node, by the node's name."""
        if not node_names:
            return {}
        # Heads are costly to find, so the quick checks come first.
        may_fit = self._rules.may_fit
        groups = self._backlog.groups_for(self._rules.labels_on(node_names))
        nodes_left = {name for name in node_names if any(may_fit(group.key, name) for group in groups)}
        fitting_groups = [group for group in groups if any(may_fit(group.key, name) for name in nodes_left)]
        found = {}
        for head in merge(*self._backlog.heads_by_group(fitting_groups)):
            for name in self._rules.eligible(head.group.key, head.ticket.namespace, nodes_left):
                found[name] = head.ticket.uid
                nodes_left.remove(name)
            if not nodes_left:
                break
        return found
