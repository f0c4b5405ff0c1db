"""Chooses a node, reserves its capacity, and records the decision. No `await` may come between the first two."""

import logging
from collections.abc import Sequence

from sandberth.control.cache.cluster import State
from sandberth.control.scheduling.attempt import Record
from sandberth.control.scheduling.explanation import decision_record, placed_message
from sandberth.control.telemetry.logfilter import EVERY_ONE
from sandberth.core.fit import Requirements
from sandberth.core.placement import Decision, place
from sandberth.kube.objects import ApiObject, utc

LOG = logging.getLogger(__name__)


def schedule(
    state: State,
    owner: ApiObject,
    number: int,
    requirements: Requirements,
    *,
    excluded: frozenset[str],
    ignored: Sequence[str] = (),
    left_to_scheduler: Sequence[str] = (),
) -> tuple[Decision, Record | None]:
    """Decide on attempt `number` of a Pod's owner. The record is None if no node is eligible.

    `excluded` holds UIDs of nodes. `ignored` and `left_to_scheduler` name fields of the Pod for the message.
    """
    parameters, namespace = state.flags.parameters, owner.metadata.namespace
    with state.metrics.placement_seconds.time():
        decision = place(
            state.fleet,
            owner.attempt_id(number),
            requirements,
            excluded=excluded,
            parameters=parameters,
            rng=state.rng,
            now_s=state.now_s(),
        )
    state.metrics.decided(parameters.view, decision)
    if decision.chosen is None:
        return decision, None
    LOG.info(
        "%s %s/%s: attempt %d goes to %s, score %.3f.",
        type(owner).__name__,
        namespace,
        owner.name,
        number,
        decision.chosen.node.facts.name,
        decision.chosen.score,
        extra=EVERY_ONE,
    )
    record = decision_record(decision, number, parameters, utc(state.wall_s()))
    message = placed_message(decision, parameters, requirements, ignored, left_to_scheduler)
    state.decisions.add(namespace, owner.name, record, message)
    return decision, Record.encode(number, record, message)
