"""Lists the reasons to use an eligible node only if no other is found, whatever its score.

Nothing bounds their effect: if all nodes but one are a last resort, that one takes a whole burst. So only what was
measured or declared belongs here, and anything that may well be wrong goes into `guesses.py`.
"""

from collections.abc import Callable

from sandberth.core.nodes.disks import MAX_OVERESTIMATE, usable_disk_bytes
from sandberth.core.placement.fleet import Node
from sandberth.core.placement.pressure import is_busy, lacks_unused_memory
from sandberth.core.placement.request import Request


def _full_memory(node: Node, request: Request) -> str | None:
    if not lacks_unused_memory(node, request.requirements, request.parameters, request.now_s):
        return None
    return "its reported memory use leaves no room, and no node with more unused memory was eligible"


def _small_disk(node: Node, request: Request) -> str | None:
    """Only a single image counts, because a sum would be too high by the layers that they share."""
    image_bytes = request.fleet.images.disks.largest_bytes(request.requirements.images)
    if image_bytes <= MAX_OVERESTIMATE * usable_disk_bytes(node.facts):
        return None
    return "its disk is too small for the image, and no node with a larger one was eligible"


def _soft_taint(node: Node, request: Request) -> str | None:
    avoided = request.requirements.constraints.avoided_taints(node.facts) if node.restricted else ()
    if not avoided:
        return None
    return f"it has the taint {avoided[0].key}:PreferNoSchedule, and no node without one was eligible"


def _busy_cpu(node: Node, request: Request) -> str | None:
    if not is_busy(node, request.fleet.ledger.usage, request.parameters, request.now_s):
        return None
    return "nearly all of its CPU is in use, and no node with more idle CPU was eligible"


# The worst comes first. If a rule applies, it returns a message for the Sandbox's status.
LAST_RESORTS: tuple[Callable[[Node, Request], str | None], ...] = (_full_memory, _small_disk, _soft_taint, _busy_cpu)


def last_resorts(node: Node, request: Request) -> tuple[bool, ...]:
    """Return which rules apply to a node. Of two results, the lower one is the better node's."""
    return tuple([rule(node, request) is not None for rule in LAST_RESORTS])


def last_resort_messages(node: Node, request: Request) -> tuple[str, ...]:
    messages = (rule(node, request) for rule in LAST_RESORTS)
    return tuple(filter(None, messages))
