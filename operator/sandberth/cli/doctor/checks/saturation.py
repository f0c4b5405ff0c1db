"""Warns of overcommitted nodes that stay so busy that their Sandboxes may slow each other down."""

from collections.abc import Iterator
from datetime import datetime

from sandberth.cli.common.conditions import condition_of
from sandberth.cli.doctor.checks.finding import Finding, some, warning
from sandberth.cli.doctor.checks.installation import Installation, Object, Unread, instant
from sandberth.core.wording import counted
from sandberth.kube.names import NodeCapacityCondition

_CEILING = "best-of-k-cpu-ceiling"
_MIN_SATURATED_SECONDS = 60


def check_saturation(installation: Installation, now: datetime) -> Iterator[Finding]:
    if isinstance(installation.capacities, Unread):
        return  # The check of the nodes reports that.
    names = sorted(each["metadata"]["name"] for each in installation.capacities if _stays_saturated(each, now))
    if names:
        nodes = counted(len(names), "overcommitted node")
        message = f"Sandboxes may be slowed on {nodes} whose CPU has been busy for over a minute: {some(names)}"
        yield warning("cpu", message, _advice(installation))


def _stays_saturated(capacity: Object, now: datetime) -> bool:
    condition = condition_of(capacity, NodeCapacityCondition.CPU_SATURATED)
    since = instant(condition.get("lastTransitionTime"))
    if condition.get("status") != "True" or since is None:
        return False
    return (now - since).total_seconds() > _MIN_SATURATED_SECONDS


def _advice(installation: Installation) -> str:
    flags = installation.read_flags().flags
    if not flags.best_of_k_cpu_ceiling:
        return "set resources.minCpu on busy Sandboxes that do not reserve their CPU (docs/sizing.md), or add nodes"
    return (
        f"{_CEILING}={flags.best_of_k_cpu_ceiling} holds back only new Sandboxes; "
        "set resources.minCpu on those that get busy later (docs/sizing.md), or add nodes"
    )
