"""The reasons for which the filter rejects nodes. kube-scheduler copies them into the Pod's condition PodScheduled.

They contain no figures. A message that changed would be written to the Pod, and that write would make kube-scheduler
retry it, again and again. A new extender finds the waiting Pods by these words, so a rewording would lose them.
"""

import re

from sandberth.core.nodes.constraints import Rejection

REASONS = {
    Rejection.MEMORY_CEILING: "node(s) were at Sandberth's memory ceiling",
    Rejection.CPU_CEILING: "node(s) were at Sandberth's CPU ceiling",
    Rejection.KEPT: "node(s) were kept by Sandberth for a Pod of higher priority",
    Rejection.STARTS_FAILING: "node(s) were avoided by Sandberth because Pods fail to start there",
}
# kube-scheduler shows this in the condition if it has `filterVerb`, but the extender runs without the option.
CEILINGS_ARE_OFF = "sandberth scores runs without --ceilings: add that option, or remove filterVerb from kube-scheduler"

_COUNTED = {why: re.compile(rf"(\d{{1,9}}) {re.escape(reason)}") for why, reason in REASONS.items()}


def rejections_in(message: str | None) -> dict[Rejection, int]:
    """Return how many nodes the filter has rejected for each reason, according to a Pod's condition."""
    matches = {why: pattern.search(message or "") for why, pattern in _COUNTED.items()}
    return {why: int(match[1]) for why, match in matches.items() if match}
