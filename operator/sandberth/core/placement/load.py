"""Computes how full a node would be with the new Sandbox.

    load = sqrt(cpu_term ** 2 + memory_term ** 2) + usage_term

The scarcer resource weighs more, but unlike with a maximum the other still counts. The CPU term is the article's, and
mostly follows sizes. The usage term takes over if a node's CPU is busier than the other two say.
"""

from math import hypot
from typing import NamedTuple

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.accounting.profiles import CPU, MEMORY
from sandberth.core.accounting.usage import expected_usage, measured_cpu
from sandberth.core.placement.fleet import Node
from sandberth.core.placement.request import Request

# Usage raises a term only this far. If it raised it all the way, an idle Sandbox would not change the load, and a burst
# of them would pile onto the node whose usage happens to be a little lower.
_USAGE_WEIGHT = 0.8
# It takes many idle Sandboxes to make up for one busy CPU, but only one busy Sandbox. While it is unknown which kind is
# being placed, the usage term has this weight, at which about one of its CPUs makes up for one in use.
_MIN_CERTAINTY = 0.15


class Terms(NamedTuple):
    cpu: float
    memory: float
    usage: float

    @property
    def load(self) -> float:
        return hypot(self.cpu, self.memory) + self.usage


def cpu_score(
    asked_cpu: int,
    accounted_cpu: float,
    used_cpu: float,
    allocatable_cpu: float,
    *,
    alpha_percent: int,
    overcommit_percent: int,
) -> float:
    """Return the article's term: (asked + accounted + alpha x used) / (overcommit ratio x allocatable).

    All amounts are in millicores. A node without CPU is never drawn, and would raise ZeroDivisionError.
    """
    load = 100 * (asked_cpu + accounted_cpu) + alpha_percent * used_cpu
    return load / (overcommit_percent * allocatable_cpu)


def terms_of(node: Node, request: Request, accounted_cpu: int, memory: float, extra_sandboxes: float = 0) -> Terms:
    """With `extra_sandboxes`, which may be negative, the node's CPU counts as if it held that many more."""
    requirements = request.requirements
    parameters = request.parameters
    usage = request.fleet.ledger.usage
    sizes = accounted_cpu + extra_sandboxes * requirements.scored_cpu
    if not parameters.projected_usage or not usage.measured_nodes:
        return Terms(_cpu_term(node, request, sizes, _unprojected_cpu(node, request)), memory, 0.0)

    on_node = expected_usage(node.account, CPU, request.now_s)
    if requirements.warm:  # A pool's Pods add no usage, so a usage term would send them all to one node.
        return Terms(_cpu_term(node, request, sizes, on_node.likely), memory, 0.0)
    own = usage.learned[CPU].expected(requirements.profile)
    shown = on_node.low + extra_sandboxes * own.low
    likely = on_node.likely + extra_sandboxes * own.likely
    # Until similar Sandboxes have shown any usage, there is only the guess that they use their whole CPU.
    cpu = _cpu_term(node, request, sizes, shown if own.low else likely)
    if not parameters.alpha_percent or parameters.mode is AccountingMode.METRICS:
        return Terms(cpu, memory, 0.0)

    certainty = max(_MIN_CERTAINTY, own.low / own.likely) if own.likely else 1.0
    # In a burst of young Sandboxes, that guess must not drown out the memory term.
    used = own.low + (likely if own.low == own.likely else shown)
    used_share = used / node.facts.allocatable.cpu_millicores
    return Terms(cpu, memory, certainty * _usage_term(cpu, memory, used_share))


def _unprojected_cpu(node: Node, request: Request) -> float:
    """A node without a measurement gets the others' mean background, as it does with projected usage."""
    is_measured = request.now_s <= node.account.measurement.counts_until_s
    if is_measured or request.parameters.mode is AccountingMode.METRICS:
        return measured_cpu(node.account, request.now_s)
    return node.account.usage[CPU].learned.mean_background * node.facts.allocatable.cpu_millicores


def _cpu_term(node: Node, request: Request, accounted_cpu: float, used_cpu: float) -> float:
    parameters = request.parameters
    term = cpu_score(
        request.requirements.scored_cpu,
        accounted_cpu,
        used_cpu,
        node.facts.allocatable.cpu_millicores,
        alpha_percent=parameters.alpha_percent,
        overcommit_percent=node.overcommit_percent(parameters.overcommit_percent),
    )
    return term if term > 0 else 0.0


def _usage_term(cpu: float, memory: float, used_share: float) -> float:
    """Return how much the load grows if both terms are raised towards the share of the CPU that is in use.

    The memory term is raised too, or it would go on evening out reservations although the CPU is scarcer.
    """
    if used_share <= cpu and used_share <= memory:
        return 0.0
    raised_cpu = cpu + _USAGE_WEIGHT * max(0.0, used_share - cpu)
    raised_memory = memory + _USAGE_WEIGHT * max(0.0, used_share - memory) if memory else 0.0
    return hypot(raised_cpu, raised_memory) - hypot(cpu, memory)


def memory_term(node: Node, request: Request) -> float:
    if not request.parameters.memory_score or request.parameters.mode is AccountingMode.METRICS:
        return 0.0
    account = node.account
    requirements = request.requirements
    reserved = account.held_memory + requirements.nominal.memory_bytes
    if not requirements.warm:
        reserved -= account.score.warm_memory
    own = account.usage[MEMORY].learned.expected(requirements.profile)
    used = expected_usage(account, MEMORY, request.now_s).likely + own.likely
    return max(reserved, used) / max(1, account.allocatable.memory_bytes)
