"""Lists the reasons to suspect that a node is worse than its load shows.

A guess can be wrong about most nodes at once, as after an outage. So it only adds a bounded penalty to the score, and
never overrides it. To add one, list it in `GUESSES`, where `tests/property/test_herds.py` finds it too.
"""

from collections.abc import Callable
from dataclasses import dataclass

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.nodes.disks import MAX_OVERESTIMATE, usable_disk_bytes
from sandberth.core.placement.fleet import Node
from sandberth.core.placement.request import Request

MILD = 1
SEVERE = 2


@dataclass(frozen=True, slots=True)
class Guess:
    reason: str
    severity: Callable[[Node, Request], int]  # It returns 0 if the guess does not apply.


def _old_report(node: Node, request: Request) -> int:
    """Suspect a node whose report has expired, or less so one whose usage is late or missing.

    Its load may have grown unseen. That makes it a worse choice only if another node has what it lacks. So in a cluster
    whose reports never have usage, no node is suspected for that.
    """
    now_s = request.now_s
    any_node_reports = now_s <= request.fleet.reports_count_until_s
    if any_node_reports and node.account.report_expired(now_s):
        return SEVERE
    if request.parameters.mode is AccountingMode.METRICS:
        return 0
    any_node_is_measured = now_s <= request.fleet.usage.fresh_until_s
    is_outdated = not node.usage.is_fresh(now_s)
    return MILD if any_node_is_measured and is_outdated else 0


def _small_node(node: Node, request: Request) -> int:
    allocatable = node.facts.allocatable
    needs = request.requirements
    cpu_limit = needs.nominal.cpu_millicores
    memory_limit = needs.requests.memory_bytes + needs.requests.memory_burst_bytes
    if cpu_limit <= allocatable.cpu_millicores and memory_limit <= allocatable.memory_bytes:
        return 0
    has_half_or_less = cpu_limit >= 2 * allocatable.cpu_millicores or memory_limit >= 2 * allocatable.memory_bytes
    return SEVERE if has_half_or_less else MILD


def filling_disk(node: Node, request: Request) -> int:
    needs = request.requirements
    if not needs.images:
        return 0
    disks = request.fleet.images.disks
    name = node.facts.name
    image_bytes = disks.bytes_with(name, needs.images, needs.namespace, request.now_s)
    reserved_bytes = node.account.requested.ephemeral_storage + needs.requests.ephemeral_storage_bytes
    fullness = (image_bytes + reserved_bytes) / usable_disk_bytes(node.facts)
    if fullness <= 1:
        return 0
    if not needs.requests.ephemeral_storage_bytes and disks.are_in_use(name, needs.images, request.now_s):
        return 0  # The Pod would add nothing.
    return SEVERE if fullness > MAX_OVERESTIMATE else MILD


GUESSES = (
    Guess("it has no fresh report of its usage", _old_report),
    Guess("it has less CPU or memory than the Sandbox may use", _small_node),
    Guess("its disk may be too small for the images", filling_disk),
)


def guesses_about(node: Node, request: Request) -> tuple[int, tuple[str, ...]]:
    """Return the total severity of the guesses that apply to a node, and their reasons."""
    total = 0
    reasons: tuple[str, ...] = ()
    for guess in GUESSES:
        if severity := guess.severity(node, request):
            total += severity
            reasons += (guess.reason,)
    return total, reasons


def misfit(node: Node, request: Request) -> int:
    """Return the severity of the guesses that justify using a spare node: too small a node, or too full a disk.

    A late report is left out. After a short outage, a spare node may be the first to report again. It would then get
    the next Pods, and could not be removed until they end.
    """
    return _small_node(node, request) + filling_disk(node, request)
