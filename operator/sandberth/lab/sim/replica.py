"""A simulated operator replica, which feeds simulated events to the real placement code and ledger."""

from collections.abc import Collection
from random import Random

from sandberth.core.accounting.account import Account
from sandberth.core.accounting.ledger import Ledger
from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.nodes.images import ImageUse, Presence
from sandberth.core.placement.bestofk import choose, reserve
from sandberth.core.placement.eligibility import admits
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Fleet
from sandberth.core.placement.parameters import Parameters
from sandberth.core.placement.request import Offer, Request
from sandberth.lab.sim.node import SimulatedAttempt, TrueNode


class Replica:
    """One simulated operator. The production core decides; node indices serve only to compare with the real state."""

    def __init__(self, parameters: Parameters, rng: Random) -> None:
        self.ledger = Ledger()
        self.fleet = Fleet(self.ledger)
        self.mode: AccountingMode = parameters.mode
        self._parameters = parameters
        self._rng = rng
        # Maps each simulated node's index to that node's record in the operator's capacity ledger.
        self._accounts: dict[int, Account] = {}
        self._indices: dict[str, int] = {}  # Maps each node's UID to the node's index in the simulation.

    def node_appeared(self, node: TrueNode) -> None:
        """Add a Node and its background Pod to this replica's cache."""
        self.fleet.observe_node(node.facts)
        self._accounts[node.index] = self.ledger.account(node.uid)
        self._indices[node.uid] = node.index
        if node.foreign_pod is not None:
            self.ledger.pod_observed(node.foreign_pod)

    def node_vanished(self, node: TrueNode) -> None:
        """Remove a Node and its background Pod from this replica's cache."""
        if node.foreign_pod is not None:
            self.ledger.pod_ended(node.foreign_pod.pod_uid, None, node.name)
        self.fleet.forget_node(node.uid)
        del self._accounts[node.index]
        del self._indices[node.uid]

    def choose(self, attempt_id: str, requirements: Requirements, excluded: frozenset[str], now_s: float) -> int | None:
        """Choose a node for a Pod and return the node's index, or None if no node fits."""
        request = Request(self.fleet, requirements, self._parameters, self._rng, now_s, excluded)
        if (chosen := choose(request).chosen) is None:
            return None
        reserve(request, attempt_id, chosen.node)
        return self._indices[chosen.node.facts.uid]

    def choose_ready(self, node_names: Collection[str], requirements: Requirements, now_s: float) -> str | None:
        """Return the best of the named nodes on which to claim a warm Pod, or None if none is usable."""
        offer = Offer(node_names, lambda node: admits(node, requirements))
        decision = choose(Request(self.fleet, requirements, self._parameters, self._rng, now_s, offer=offer))
        return None if decision.chosen is None else decision.chosen.node.facts.name

    def pod_ended(self, attempt: SimulatedAttempt) -> None:
        """Record in the ledger that the attempt's Pod was deleted or has terminated."""
        self.ledger.pod_ended(attempt.pod.pod_uid, attempt.attempt_id, attempt.pod.node_name)

    def image_seen(self, attempt: SimulatedAttempt, presence: Presence | None, now_s: float) -> None:
        """Record what the attempt's Pod now shows about its image. A `presence` of None means that the Pod is gone."""
        if attempt.request.image is None:
            return
        before = attempt.image_use
        attempt.image_use = (
            None if presence is None else ImageUse(attempt.node.name, (attempt.request.image,), presence)
        )
        if attempt.image_use is not None:
            self.fleet.images.add_pod(attempt.image_use)
        if before is not None:
            self.fleet.images.remove_pod(before, now_s)

    def accounted_cpu(self, node: TrueNode, now_s: float) -> int | None:
        """Return the millicores that this replica counts as taken on the node, or None if it does not know the node."""
        account = self._accounts.get(node.index)
        return None if account is None else account.accounted(self.mode, now_s).cpu_millicores
