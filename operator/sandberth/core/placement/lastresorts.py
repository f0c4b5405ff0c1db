"""Lists the reasons to use an eligible node only if no other is found, whatever its score.

Nothing bounds their effect: if all nodes but one are a last resort, that one takes a whole burst. So only what was
measured or declared belongs here, and anything that may well be wrong goes into `guesses.py`.

With accounting off, neither full memory nor busy CPU makes a node a last resort.
"""

from collections.abc import Callable

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.nodes.disks import MAX_OVERESTIMATE, usable_disk_bytes
from sandberth.core.placement.fleet import Node
from sandberth.core.placement.request import Request
from sandberth.core.usage.profiles import CPU, MEMORY

BUSY_CPU_SHARE = 0.9


def _full_memory(node: Node, request: Request) -> str | None:
    if request.parameters.mode is AccountingMode.METRICS:
        return None
    own = request.fleet.usage.estimate(MEMORY, request.requirements.profile)
    used = node.usage.forecast(MEMORY, request.now_s).learned + own.learned
    if used <= node.facts.allocatable.memory_bytes:
        return None
    return "its reported memory use leaves no room, and no node with more unused memory was eligible"


def _small_disk(node: Node, request: Request) -> str | None:
    """Only a single image counts, because a sum would be too high by the layers that they share."""
    if not request.requirements.images:
        return None
    image_bytes = request.fleet.images.disks.largest_bytes(request.requirements.images)
    if not image_bytes or image_bytes <= MAX_OVERESTIMATE * usable_disk_bytes(node.facts):
        return None
    return "its disk is too small for the image, and no node with a larger one was eligible"


def _soft_taint(node: Node, request: Request) -> str | None:
    avoided = request.requirements.constraints.avoided_taints(node.facts) if node.restricted else ()
    if not avoided:
        return None
    return f"it has the taint {avoided[0].key}:PreferNoSchedule, and no node without one was eligible"


def _busy_cpu(node: Node, request: Request) -> str | None:
    """Avoid a node whose CPU is nearly used up, going only by usage that was measured or learned from similar Pods.

    The forecast's margin is left out. With it, 15 new Pods of 1 CPU and unknown usage would make a node of 16 CPUs
    busy, even if they idle. The rest of their burst would go to spare nodes, although a target load of 75 % allows 48.
    """
    if request.parameters.mode is AccountingMode.METRICS:
        return None
    if request.parameters.projected_usage:
        used = node.usage.forecast(CPU, request.now_s).learned
        own = request.fleet.usage.estimate(CPU, request.requirements.profile).learned
    else:
        used = node.usage.measured_cpu(request.now_s)
        own = 0
    allocatable = node.facts.allocatable.cpu_millicores
    if used / allocatable < BUSY_CPU_SHARE and used + own <= allocatable:
        return None
    return "nearly all of its CPU would be in use, and no node with more idle CPU was eligible"


def expected_cpu_share(node: Node, request: Request) -> float:
    """Return the share of a node's CPU that will be in use, if new Pods of unknown usage use their whole CPU.

    Unlike `_busy_cpu`, this includes the margin, so it rises with each Pod of a first burst.
    """
    return node.usage.forecast(CPU, request.now_s).scored / node.facts.allocatable.cpu_millicores


# The worst comes first. If a rule applies, it returns a message for the Sandbox's status.
LAST_RESORTS: tuple[Callable[[Node, Request], str | None], ...] = (_full_memory, _small_disk, _soft_taint, _busy_cpu)


def last_resorts(node: Node, request: Request) -> tuple[bool, ...]:
    """Return which rules apply to a node. Of two results, the lower one is the better node's."""
    return tuple([rule(node, request) is not None for rule in LAST_RESORTS])


def if_busy(applying: tuple[bool, ...]) -> tuple[bool, ...]:
    """Return what a result of `last_resorts` would be if the node were busy too."""
    return tuple(applies or rule is _busy_cpu for applies, rule in zip(applying, LAST_RESORTS, strict=True))


def last_resort_messages(node: Node, request: Request) -> tuple[str, ...]:
    messages = (rule(node, request) for rule in LAST_RESORTS)
    return tuple(filter(None, messages))
