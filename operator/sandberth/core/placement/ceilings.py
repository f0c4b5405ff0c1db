"""A ceiling closes an overcommitted node once its expected usage of a resource is too high.

The fit check knows only what Pods reserve. A ceiling protects a node whose Sandboxes may use more than it has, so it
never admits fewer than would fit without overcommitment.
"""

from collections.abc import Callable
from dataclasses import dataclass
from operator import attrgetter

from sandberth.core.accounting.account import Account
from sandberth.core.accounting.profiles import CPU, MEMORY, Resource
from sandberth.core.accounting.usage import expected_usage
from sandberth.core.nodes.constraints import Rejection
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Node
from sandberth.core.placement.parameters import Parameters


@dataclass(frozen=True, slots=True)
class Ceiling:
    resource: Resource
    rejection: Rejection
    flag: str
    percent: Callable[[Parameters], int]
    # Whether a node would be overcommitted with a Sandbox. The last argument says whether that adds a Pod.
    is_overcommitted: Callable[[Account, Requirements, bool], bool]


def overcommits_memory(account: Account, added: Requirements, adds_pod: bool) -> bool:
    """Return whether the Sandboxes' limits and the other Pods' requests would exceed a node's memory."""
    requested = account.requested.memory
    burst = account.burst_memory
    if adds_pod:
        requested += added.requests.memory_bytes
        burst += added.requests.memory_burst_bytes
    return burst > 0 and requested + burst > account.allocatable.memory_bytes


def _overcommits_cpu(account: Account, added: Requirements, _adds_pod: bool) -> bool:
    """Warm Pods are idle, so a claim adds as much as a new Pod."""
    sizes = account.held_cpu - account.score.warm_cpu + added.nominal.cpu_millicores
    return sizes > account.allocatable.cpu_millicores


CEILINGS = (
    Ceiling(
        MEMORY,
        Rejection.MEMORY_CEILING,
        "best-of-k-memory-ceiling",
        attrgetter("memory_ceiling_percent"),
        overcommits_memory,
    ),
    Ceiling(CPU, Rejection.CPU_CEILING, "best-of-k-cpu-ceiling", attrgetter("cpu_ceiling_percent"), _overcommits_cpu),
)
AT_A_CEILING = frozenset(ceiling.rejection for ceiling in CEILINGS)


def exceeded_ceiling(
    node: Node, requirements: Requirements, parameters: Parameters, now_s: float, *, adds_pod: bool
) -> Ceiling | None:
    """Return the ceiling that keeps a Sandbox off a node. One that claims a warm Pod adds no Pod."""
    account = node.account
    for ceiling in CEILINGS:
        percent = ceiling.percent(parameters)
        if not percent or not ceiling.is_overcommitted(account, requirements, adds_pod):
            continue
        resource = ceiling.resource
        used = expected_usage(account, resource, now_s).high
        # The first Sandbox may cross the ceiling. Otherwise one that needs most of a node could never start.
        if account.sandboxes:
            used += account.usage[resource].learned.expected(requirements.profile).high
        if used * 100 > percent * resource.amount(account.allocatable):
            return ceiling
    return None
