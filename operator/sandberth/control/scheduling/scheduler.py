"""Chooses a node and reserves its capacity without an `await` in between, and then records the decision."""

import logging
from collections.abc import Callable

from sandberth.control.cache.cluster import State
from sandberth.control.scheduling.attempt import Record
from sandberth.control.scheduling.explanation import decision_record, placed_message
from sandberth.control.telemetry.logfilter import EVERY_ONE
from sandberth.core.fit import Requirements
from sandberth.core.fleet import Node
from sandberth.core.placement import NodeChoice, place
from sandberth.kube.podbuilding.template import ignored_preferences, scheduler_features
from sandberth.kube.resources.objects import utc
from sandberth.kube.resources.sandbox import Sandbox

LOG = logging.getLogger(__name__)


def schedule(
    state: State,
    sandbox: Sandbox,
    number: int,
    requirements: Requirements,
    excluded: frozenset[str],
    *,
    keep_for_another: Callable[[Node], bool],
) -> tuple[NodeChoice, Record | None]:
    """Choose a node for a Sandbox, except those with the `excluded` UIDs. The record is None if no node fits."""
    parameters, namespace = state.flags.parameters, sandbox.namespace
    with state.metrics.placement_seconds.time():
        decision = place(
            state.fleet,
            sandbox.attempt_id(number),
            requirements,
            excluded=excluded,
            keep_for_another=keep_for_another,
            parameters=parameters,
            rng=state.rng,
            now_s=state.now_s(),
        )
    state.metrics.count_decision(parameters.mode, decision)
    if decision.chosen is None:
        return decision, None
    node, score = decision.chosen.node.facts.name, decision.chosen.score
    text = "Sandbox %s/%s: attempt %d goes to %s, score %.3f."
    LOG.info(text, namespace, sandbox.name, number, node, score, extra=EVERY_ONE)
    ignored, left_to_scheduler = ignored_preferences(sandbox.spec), scheduler_features(sandbox.spec)
    record = decision_record(decision, number, parameters, utc(state.wall_s()))
    message = placed_message(decision, parameters, requirements, ignored, left_to_scheduler)
    state.decisions.add(namespace, sandbox.name, record, message)
    return decision, Record.encode(number, record, message)
