"""Sorts eligible nodes into tiers by their drawbacks. A node is used only if none of a better tier is found.

To add a rule, write a function that says whether a node has the drawback, and list it in `_DRAWBACKS`. It may also
return `_SEVERE`, which ranks behind the nodes that merely have it.
"""

from collections.abc import Callable
from dataclasses import dataclass

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.placement.fleet import Node
from sandberth.core.placement.pressure import busy_cpu, lacks_unused_memory
from sandberth.core.placement.request import Request

BEST_TIER = 0
_SEVERE = 2  # A drawback's degree is 0 if a node does not have it, 1 if it does, or this.
_DEGREE_COUNT = _SEVERE + 1
_USABLE_DISK_SHARE = 0.85  # By default a kubelet evicts Pods once less than 15 % of the images' disk is free.
_SEVERE_DISK_FACTOR = 1.5


@dataclass(frozen=True, slots=True)
class _Drawback:
    check: Callable[[Node, Request], bool | int]
    message: str = ""  # For the Sandbox's status.


def _is_unmeasured(node: Node, request: Request) -> bool:
    """Return whether a node lacks a fresh measurement of its usage, although another node has one."""
    if request.parameters.mode is AccountingMode.METRICS:
        return False
    is_outdated = request.now_s > node.account.measurement.fresh_until_s
    any_node_is_measured = request.now_s <= request.fleet.ledger.usage.fresh_until_s
    return is_outdated and any_node_is_measured


def _is_silent(node: Node, request: Request) -> bool:
    """Return whether a node has no usable report at all, although another node has one."""
    any_node_reports = request.now_s <= request.fleet.reports_count_until_s
    return any_node_reports and node.account.report_expired(request.now_s)


def _is_busy(node: Node, request: Request) -> bool:
    return busy_cpu(node, request.parameters, request.now_s) > 0


def _hides_load(node: Node, request: Request) -> bool:
    """Return whether a busy node uses far more CPU than it holds. The score would prefer it to other busy nodes."""
    return busy_cpu(node, request.parameters, request.now_s) > 2 * node.account.held_cpu


def _is_too_small(node: Node, request: Request) -> bool:
    allocatable = node.facts.allocatable
    needs = request.requirements
    memory_limit = needs.requests.memory_bytes + needs.requests.memory_burst_bytes
    return allocatable.cpu_millicores < needs.nominal.cpu_millicores or allocatable.memory_bytes < memory_limit


def _is_avoided(node: Node, request: Request) -> bool:
    return node.restricted and bool(request.requirements.constraints.avoided_taints(node.facts))


def _lacks_memory(node: Node, request: Request) -> bool:
    return lacks_unused_memory(node, request.requirements, request.parameters, request.now_s)


def disk_shortage(node: Node, request: Request) -> int:
    """Return 0 if the images seem to fit on a node's disk, 1 if they do not, and `_SEVERE` if they far exceed it.

    The estimate is often too high, so every disk may seem full. The least overfull ones are then still preferred.
    """
    needs = request.requirements
    usable_bytes = _USABLE_DISK_SHARE * node.facts.allocatable.ephemeral_storage_bytes
    if not needs.images or not usable_bytes:
        return 0
    image_bytes = request.fleet.images.disks.bytes_with(node.facts.name, needs.images, needs.namespace, request.now_s)
    reserved_bytes = node.account.requested.ephemeral_storage + needs.requests.ephemeral_storage_bytes
    needed_bytes = image_bytes + reserved_bytes
    if needed_bytes > _SEVERE_DISK_FACTOR * usable_bytes:
        return _SEVERE
    return 1 if needed_bytes > usable_bytes else 0


# The worst comes first, and weighs more than all later ones together.
_DRAWBACKS = (
    _Drawback(
        _lacks_memory, "its reported memory use leaves no room, and no node with more unused memory was eligible"
    ),
    _Drawback(disk_shortage, "its disk may be too small for the images, and no node with more free disk was eligible"),
    _Drawback(_is_avoided),
    _Drawback(_hides_load),
    _Drawback(_is_too_small, "it has less CPU or memory than the Sandbox may use, and no larger node was eligible"),
    _Drawback(_is_busy, "nearly all of its CPU is in use, and no node with more idle CPU was eligible"),
    _Drawback(_is_silent),
    _Drawback(_is_unmeasured),
)


def tier_of(node: Node, request: Request) -> int:
    """Return a number that has one digit for the degree of each drawback. The worst is the most significant."""
    tier = BEST_TIER
    for drawback in _DRAWBACKS:
        degree = drawback.check(node, request)
        tier = tier * _DEGREE_COUNT + degree
    return tier


def drawbacks_of(node: Node, request: Request) -> tuple[str, ...]:
    return tuple(each.message for each in _DRAWBACKS if each.message and each.check(node, request))
