"""Reads from a Sandbox's status which ceilings hold it back.

The operator learns expected usage over hours, while a command sees only each node's last report. So at a ceiling the
commands quote the operator instead of giving an estimate of their own.
"""

from collections.abc import Sequence

from sandberth.cli.inspection.analysis.obstacles import LARGER_NODE_REMEDY, Obstacle, ceiling_remedy
from sandberth.control.scheduling.explanation import EXCEEDS_SOME_NODES, quoted_estimate
from sandberth.core.placement.ceilings import Ceiling, active_ceilings
from sandberth.core.placement.parameters import Parameters
from sandberth.kube.names import SandboxCondition
from sandberth.kube.resources.sandbox import Sandbox


def recorded_ceilings(sandbox: Sandbox, parameters: Parameters, computed: Sequence[Obstacle] = ()) -> list[Obstacle]:
    """Return the ceilings at which the operator says that a Sandbox waits.

    The status names no nodes, so examples are taken from the obstacles that the command has `computed`.
    """
    status = sandbox.status
    placed = status.condition(SandboxCondition.PLACED)
    has_ended = status.phase is not None and status.phase.is_terminal
    is_edited = status.observed_generation != sandbox.metadata.generation
    if placed is None or status.placement is None or has_ended or is_edited:
        return []

    examples = {each.reason: each.nodes for each in computed}
    found = []
    for ceiling in active_ceilings(parameters):
        count = status.placement.rejected.get(ceiling.rejection)
        estimate = quoted_estimate(placed.message, ceiling)
        if not count or not estimate:
            continue
        remedy = recorded_remedy(ceiling, estimate, parameters)
        nodes = examples.get(ceiling.rejection, ())
        found.append(Obstacle(ceiling.rejection, count, nodes, estimate, estimate, remedy))
    return found


def recorded_remedy(ceiling: Ceiling, estimate: str, parameters: Parameters) -> str:
    if EXCEEDS_SOME_NODES in estimate:
        return LARGER_NODE_REMEDY
    percent = parameters.ceiling_percent(ceiling.resource)
    return ceiling_remedy(ceiling, percent, awaited="the expected usage to fall")
