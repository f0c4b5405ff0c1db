"""Says what keeps a plain Pod waiting at the extender's filter, and what would help."""

from sandberth.cli.inspection.analysis.obstacles import Obstacle, ceiling_remedy
from sandberth.cli.inspection.analysis.scorerecords import CeilingFigures, ScoreRecord
from sandberth.control.extender.reasons import rejections_in
from sandberth.core.nodes.constraints import Rejection
from sandberth.core.placement.ceilings import CEILINGS

_CEILINGS = {ceiling.rejection: ceiling for ceiling in CEILINGS}
_REMEDIES = {
    Rejection.KEPT: "wait for the Pod of higher priority to start, or set a higher priorityClassName",
    Rejection.STARTS_FAILING: "repair the node; the Events of the Pods that failed there show the cause",
}


def filter_obstacles(condition_message: str, record: ScoreRecord | None) -> tuple[Obstacle, ...]:
    """Return the reasons in a Pod's condition. The figures need the extender's record, which not everybody may read."""
    figures_by_reason = {} if record is None else record.ceilings
    found = []
    for reason, count in rejections_in(condition_message).items():
        figures = figures_by_reason.get(reason.value, CeilingFigures())
        if reason in _CEILINGS:
            remedy = ceiling_remedy(_CEILINGS[reason], figures.percent, awaited="the expected usage to fall")
        else:
            remedy = _REMEDIES[reason]
        found.append(Obstacle(reason, count, figures.nodes, figures.lacking, figures.lacking, remedy))
    return tuple(found)
