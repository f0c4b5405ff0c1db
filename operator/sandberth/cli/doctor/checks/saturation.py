"""Warns of overcommitted nodes that stay so busy that their Sandboxes slow each other down."""

from collections.abc import Iterator
from datetime import datetime

from sandberth.cli.doctor.checks.finding import Finding, some, warning
from sandberth.cli.doctor.checks.installation import Installation, Object, Unread, condition_of, instant
from sandberth.core.wording import counted
from sandberth.flags import OVERCOMMIT
from sandberth.kube.names import NodeCapacityCondition

_CEILING = "best-of-k-cpu-ceiling"
_MIN_SATURATED_SECONDS = 60


def check_saturation(installation: Installation, now: datetime) -> Iterator[Finding]:
    if isinstance(installation.capacities, Unread):
        return  # The check of the nodes reports that.
    names = sorted(each["metadata"]["name"] for each in installation.capacities if _stays_saturated(each, now))
    if names:
        nodes = counted(len(names), "overcommitted node")
        message = f"Sandboxes are being slowed on {nodes} whose CPU has been busy for over a minute: {some(names)}"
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
        return f"sandberth flags set {_CEILING}=100 makes new Sandboxes wait for idle CPU; or add nodes"
    return (
        f"{_CEILING}={flags.best_of_k_cpu_ceiling} holds back only new Sandboxes; "
        f"if running ones often get busy together, lower it or {OVERCOMMIT}"
    )
