"""Computes how many Sandboxes of one size would fit.

The Sandboxes are placed one by one with the operator's placement code, on a private copy of the ledger.
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from random import Random
from sys import maxsize

from sandberth.core.accounting.ledger import PodAllocation
from sandberth.core.nodes.constraints import Rejection
from sandberth.core.placement.bestofk import choose, reserve
from sandberth.core.placement.choice import NodeChoice
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Fleet
from sandberth.core.placement.parameters import Parameters
from sandberth.core.placement.request import Request


@dataclass(frozen=True, slots=True)
class Forecast:
    """The result of placing `asked` Sandboxes.

    `fit` is exact, because it does not depend on the order of nodes. The choice of nodes is random, so `by_node` is one
    possible outcome. `at_once` counts the Sandboxes that are placed immediately, and is less than `fit` only if nodes
    limit concurrent starts. `stopped` is the decision for the first Sandbox that does not fit.
    """

    asked: int
    fit: int
    at_once: int
    by_node: Mapping[str, int]
    stopped: NodeChoice | None


def forecast(
    fleet: Fleet, requirements: Requirements, count: int, *, parameters: Parameters, rng: Random, now_s: float
) -> Forecast:
    """Place up to `count` Sandboxes on the nodes of `fleet`, and leave them recorded in its ledger."""
    by_node: Counter[str] = Counter()
    at_once: int | None = None
    number = 0
    started = -1
    request = Request(fleet, requirements, parameters, rng, now_s)
    while number < count:
        attempt_id = f"what-if.{number}"
        decision = choose(request)
        if decision.chosen is not None:
            node = decision.chosen.node
            reserve(request, attempt_id, node)
            requests = requirements.requests_at(node.overcommit_percent(parameters.overcommit_percent))
            pod = PodAllocation(attempt_id, attempt_id, node.facts.name, requirements.nominal, requests, starting=True)
            fleet.ledger.create_answered(pod, maxsize)
            by_node[node.facts.name] += 1
            number += 1
            continue
        at_once = number if at_once is None else at_once
        if Rejection.STARTING not in decision.rejected or number == started:
            return Forecast(count, number, at_once, by_node, decision)
        _mark_all_running(fleet)
        started = number
    return Forecast(count, number, number if at_once is None else at_once, by_node, None)


def _mark_all_running(fleet: Fleet) -> None:
    """Mark all starting Sandboxes as running, both the simulated ones and those of the cluster."""
    for account in fleet.ledger.accounts():
        for allocation in tuple(account.allocations.values()):
            if allocation.starting and allocation.attempt_id is not None:
                fleet.ledger.pod_observed(
                    PodAllocation(
                        allocation.pod_uid or allocation.key,
                        allocation.attempt_id,
                        allocation.node_name,
                        allocation.nominal,
                        allocation.requests,
                    )
                )
