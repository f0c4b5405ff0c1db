"""Judges a node by what it really uses, as `accounting/usage.py` estimates it.

The fit check knows only what Pods reserve. These rules protect a node whose Pods use more than that. The memory
ceiling has its own flag, and the others apply only with accounting.
"""

from sandberth.core.accounting.measuring import Usage
from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.accounting.profiles import MEMORY
from sandberth.core.accounting.usage import expected_cpu, expected_usage
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Node
from sandberth.core.placement.parameters import Parameters

BUSY_CPU_PERCENT = 90


def overcommits_memory(node: Node, added: Requirements | None = None) -> bool:
    """Return whether the Sandboxes' limits and the other Pods' requests exceed a node's memory, with `added` on it."""
    account = node.account
    requested = account.requested.memory
    burst = account.burst_memory
    if added is not None:
        requested += added.requests.memory_bytes
        burst += added.requests.memory_burst_bytes
    return burst > 0 and requested + burst > account.allocatable.memory_bytes


def exceeds_ceiling(
    node: Node, requirements: Requirements, parameters: Parameters, now_s: float, *, adds_pod: bool
) -> bool:
    """Return whether a node could run out of memory, and this Sandbox would take its use above the ceiling.

    The limits of a warm Pod are already counted, so a Sandbox that claims one adds no Pod.
    """
    added = requirements if adds_pod else None
    if not overcommits_memory(node, added) or not parameters.has_memory_ceiling:
        return False
    account = node.account
    used = expected_usage(account, MEMORY, now_s).high
    # The first Sandbox may cross the ceiling. Otherwise one that reserves most of a node could never start.
    if account.sandboxes:
        used += account.usage[MEMORY].learned.expected(requirements.profile, now_s).high
    return used * 100 > parameters.memory_ceiling_percent * account.allocatable.memory_bytes


def lacks_unused_memory(node: Node, requirements: Requirements, parameters: Parameters, now_s: float) -> bool:
    if parameters.mode is AccountingMode.METRICS:
        return False
    return memory_with(node, requirements, now_s) > node.account.allocatable.memory_bytes


def memory_with(node: Node, added: Requirements, now_s: float) -> int:
    """Return a node's expected memory use with one more Sandbox on it."""
    own = node.account.usage[MEMORY].learned.expected(added.profile, now_s)
    return expected_usage(node.account, MEMORY, now_s).likely + own.likely


def is_busy(node: Node, usage: Usage, parameters: Parameters, now_s: float) -> bool:
    """The usage is projected, so that a burst does not pile up on a node that was idle at its last report."""
    if parameters.mode is AccountingMode.METRICS:
        return False
    account = node.account
    share = usage.cpu.value(default=0.0) if parameters.projected_usage else 0.0
    return expected_cpu(account, now_s, share) * 100 >= BUSY_CPU_PERCENT * account.allocatable.cpu_millicores
