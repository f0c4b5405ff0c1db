"""The operator's side of a simulation: one replica with the production fleet and ledger, and what it gets to know."""

from collections.abc import Iterable
from random import Random

from sandberth.core.account import Account
from sandberth.core.fit import Requirements
from sandberth.core.fleet import Fleet
from sandberth.core.ledger import Ledger
from sandberth.core.placement import Parameters, admits, choose_among, place
from sandberth.core.report import Report
from sandberth.core.views import View
from sandberth.sim.node import Attempt, TrueNode


class Replica:
    """One simulated operator. The production core decides; node indices serve only to compare with the real state."""

    def __init__(self, parameters: Parameters, rng: Random) -> None:
        self.ledger = Ledger()
        self.fleet = Fleet(self.ledger)
        self.view: View = parameters.view
        self._parameters = parameters
        self._rng = rng
        self._accounts: dict[int, Account] = {}  # The ledger's account of each node, by node index.
        self._indices: dict[str, int] = {}  # Maps a node's UID to its index.

    def node_appeared(self, node: TrueNode) -> None:
        """See a Node and what other Pods run there."""
        self.fleet.observe_node(node.facts)
        self._accounts[node.index] = self.ledger.account(node.uid)
        self._indices[node.uid] = node.index
        if node.foreign_pod is not None:
            self.ledger.pod_observed(node.foreign_pod)

    def node_vanished(self, node: TrueNode) -> None:
        """Remove a Node and its foreign Pod."""
        if node.foreign_pod is not None:
            self.ledger.pod_ended(node.foreign_pod.pod_uid, None, node.name)
        self.fleet.forget_node(node.uid)
        del self._accounts[node.index]
        del self._indices[node.uid]

    def choose(self, attempt_id: str, requirements: Requirements, excluded: frozenset[str], now_s: float) -> int | None:
        """Place one attempt and return the index of its node, or None if no node fits."""
        decision = place(
            self.fleet,
            attempt_id,
            requirements,
            excluded=excluded,
            parameters=self._parameters,
            rng=self._rng,
            now_s=now_s,
        )
        return None if decision.chosen is None else self._indices[decision.chosen.node.facts.uid]

    def choose_ready(self, node_names: Iterable[str], requirements: Requirements, now_s: float) -> str | None:
        """Return the name of the best of these nodes for a claim, or None."""
        decision = choose_among(
            self.fleet,
            node_names,
            requirements,
            usable=lambda node: admits(node, requirements),
            parameters=self._parameters,
            rng=self._rng,
            now_s=now_s,
        )
        return None if decision.chosen is None else decision.chosen.node.facts.name

    def report_arrived(self, report: Report, now_s: float) -> None:
        """Apply a report."""
        self.fleet.accept_report(report, now_s)

    def pod_seen(self, attempt: Attempt) -> None:
        """Apply a watch event with the Pod's current state."""
        self.ledger.pod_observed(attempt.pod)

    def pod_ended(self, attempt: Attempt) -> None:
        """The watch, or a read, shows that the Pod is gone or terminal."""
        self.ledger.pod_ended(attempt.pod.pod_uid, attempt.attempt_id, attempt.pod.node_name)

    def accounted_cpu(self, node: TrueNode, now_s: float) -> int | None:
        """Return what this replica counts on the node in its view, in millicores; None while it knows no such Node."""
        account = self._accounts.get(node.index)
        return None if account is None else account.accounted(self.view, now_s).cpu_millicores
