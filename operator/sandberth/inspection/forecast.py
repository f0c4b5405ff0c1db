"""Computes how many Sandboxes of one size would fit.

It places them one by one with the operator's code, on a private ledger.
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from random import Random
from sys import maxsize

from sandberth.core.constraints import Rejection
from sandberth.core.fit import Requirements
from sandberth.core.fleet import Fleet
from sandberth.core.ledger import PodAllocation
from sandberth.core.placement import NodeChoice, Parameters, place
from sandberth.core.resources import Requests

_PREFIX = "what-if."


@dataclass(frozen=True, slots=True)
class Forecast:
    """The result of placing `asked` Sandboxes.

    `fit` is exact, because it does not depend on the order of nodes. The choice of nodes is random, so `by_node` is one
    possible outcome. `at_once` are placed immediately; it differs from `fit` only under a limit on starting Sandboxes.
    `stopped` is the decision for the next one.
    """

    asked: int
    fit: int
    at_once: int
    by_node: Mapping[str, int]
    stopped: NodeChoice | None


def forecast(
    fleet: Fleet, requirements: Requirements, count: int, *, parameters: Parameters, rng: Random, now_s: float
) -> Forecast:
    """Place `count` Sandboxes in this fleet, which holds them from then on."""
    by_node: Counter[str] = Counter()
    at_once: int | None = None
    number, started = 0, -1
    while number < count:
        attempt_id = f"{_PREFIX}{number}"
        decision = place(fleet, attempt_id, requirements, parameters=parameters, rng=rng, now_s=now_s)
        if decision.chosen is not None:
            node = decision.chosen.node
            requests = requirements.requests_at(node.overcommit_percent(parameters.overcommit_percent))
            fleet.ledger.create_answered(_pod(attempt_id, node.facts.name, requirements, requests), maxsize)
            by_node[node.facts.name] += 1
            number += 1
            continue
        at_once = number if at_once is None else at_once
        if Rejection.STARTING not in decision.rejected or number == started:
            return Forecast(count, number, at_once, by_node, decision)
        _let_start(fleet)
        started = number
    return Forecast(count, number, number if at_once is None else at_once, by_node, None)


def _pod(attempt_id: str, node_name: str, requirements: Requirements, requests: Requests) -> PodAllocation:
    return PodAllocation(attempt_id, attempt_id, node_name, requirements.nominal, requests, starting=True)


def _let_start(fleet: Fleet) -> None:
    """Mark all starting Sandboxes as running, including the real ones."""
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
