"""Describes a waiting Pod for `sandberth explain`. Only the extender knows what such a Pod is expected to use."""

from typing import Any

import msgspec

from sandberth.control.extender.waiters import Waiter
from sandberth.control.scheduling.explanation import decision_record, estimate_message
from sandberth.core.placement.ceilings import CEILINGS, Ceiling, ceiling_for_new_pod, check_new_pod
from sandberth.core.placement.choice import NodeChoice
from sandberth.core.placement.fleet import Fleet
from sandberth.core.placement.parameters import Parameters
from sandberth.core.quantity import bytes_text, cores_text
from sandberth.core.usage.profiles import CPU
from sandberth.kube.resources.objects import utc

_EXAMPLES = 3


def wait_record(waiter: Waiter, fleet: Fleet, parameters: Parameters, now_s: float) -> bytes:
    """Return the filter's last decision as JSON, with the current figures of each ceiling that it names."""
    choice = NodeChoice(chosen=None, rejected=waiter.rejected)
    record = decision_record(choice, attempt=1, parameters=parameters, now=utc(waiter.rejected_wall_s or 0))
    if waiter.was_found:
        record = record.model_copy(update={"decided_at": None})
    met = [ceiling for ceiling in CEILINGS if ceiling.rejection in waiter.rejected]
    ceilings = {ceiling.rejection.value: _figures(ceiling, waiter, fleet, parameters, now_s) for ceiling in met}
    return msgspec.json.encode({"decision": record.to_api(), "message": "", "ceilings": ceilings})


def _figures(ceiling: Ceiling, waiter: Waiter, fleet: Fleet, parameters: Parameters, now_s: float) -> dict[str, Any]:
    resource = ceiling.resource
    requirements = waiter.plain.requirements.for_one_decision()
    checks = {
        node.facts.name: check_new_pod(resource, node, requirements, parameters, now_s)
        for node in fleet.by_names(sorted(waiter.plain.node_names))
        if ceiling_for_new_pod(node, requirements, parameters, now_s) is ceiling
    }
    closest_first = sorted(checks, key=lambda name: checks[name].after - checks[name].allowed)
    lacking = estimate_message(resource, fleet, requirements, parameters, now_s, quoted="")
    if closest_first:
        name = closest_first[0]
        as_text = cores_text if resource is CPU else bytes_text
        usage = as_text(checks[name].before)
        allowed = as_text(checks[name].allowed)
        lacking += f"; {name} has a ceiling of {allowed}, and its Pods are expected to use {usage}"
    return {"nodes": closest_first[:_EXAMPLES], "lacking": lacking, "percent": parameters.ceiling_percent(resource)}
