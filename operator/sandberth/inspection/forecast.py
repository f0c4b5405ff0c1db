"""How many Sandboxes of one size would find a place.

It is found out by placing them: the operator's own decisions, one after another, on a ledger that nobody else sees.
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
from sandberth.core.placement import Decision, Parameters, place
from sandberth.core.resources import Requests

_PREFIX = "what-if."


@dataclass(frozen=True, slots=True)
class Forecast:
    """What would become of `asked` Sandboxes.

    How many fit is exact: whichever node is drawn first, each takes as many as it takes. On which node each goes is
    chance, so `by_node` is one possible outcome. `at_once` find a place at once, the others as Sandboxes that start
    have started: it differs from `fit` only under a cap on starting ones. `stopped` is the decision on the next one.
    """

    asked: int
    fit: int
    at_once: int
    by_node: Mapping[str, int]
    stopped: Decision | None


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
    """Have every Sandbox that starts, those that are really there too, run from here."""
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
