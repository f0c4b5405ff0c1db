"""Says what would help a waiting Sandbox from its status alone, for a user who may not read the nodes."""

from typing import NamedTuple

from sandberth.cli.common.fixes import FIXES
from sandberth.cli.inspection.analysis.ceilings import recorded_remedy
from sandberth.cli.inspection.analysis.explanation import Explanation
from sandberth.cli.inspection.analysis.obstacles import FREE_CPU, REMEDIES, TOO_LARGE
from sandberth.control.scheduling.explanation import quoted_estimate
from sandberth.core.nodes.constraints import Rejection
from sandberth.core.placement.ceilings import CEILINGS
from sandberth.core.placement.oversize import SIZE_BY_REJECTION
from sandberth.core.placement.parameters import Parameters
from sandberth.kube.names import EXCEEDS_ALL_NODES, EXCEEDS_WHOLE_QUOTA, WAITS_FOR_NODE, PlacedReason, SandboxCondition

_BEYOND_QUOTA = "request less, or raise the namespace's ResourceQuota: even an unused one is too small"


class Advice(NamedTuple):
    reason: str
    remedy: str


_UNSEEN = Advice("none yet", "if this lasts, no operator is at work: an administrator should run sandberth doctor")


def general_advice(answer: Explanation) -> list[Advice]:
    """Return a remedy for each reason for which the operator has rejected nodes, or else for the reason to wait."""
    status = answer.sandbox.status
    placed = status.condition(SandboxCondition.PLACED)
    reason = answer.placed_reason
    if answer.waits and not status.conditions:
        return [_UNSEEN]
    if not answer.waits or placed is None or reason is None:
        return []
    if reason == PlacedReason.QUOTA_EXCEEDED and placed.message.startswith(EXCEEDS_WHOLE_QUOTA):
        return [Advice(reason, _BEYOND_QUOTA)]
    if reason not in WAITS_FOR_NODE:
        return [Advice(reason, FIXES[reason])] if reason in FIXES else []

    rejected = {} if status.placement is None else status.placement.rejected
    # A lack of room comes first. Most nodes may be other teams', and a selector that excludes them is no mistake.
    found = [Advice(why.value, _remedy(why, placed.message)) for why in reversed(Rejection) if why in rejected]
    return found or [Advice(reason, FREE_CPU)]  # The cluster has no nodes, or kube-scheduler has found none.


def _remedy(rejection: Rejection, message: str) -> str:
    if rejection in SIZE_BY_REJECTION and EXCEEDS_ALL_NODES in message:
        return TOO_LARGE
    for ceiling in CEILINGS:
        if ceiling.rejection is rejection:
            return recorded_remedy(ceiling, quoted_estimate(message, ceiling), Parameters())
    return REMEDIES[rejection].format(node="NODE")
