"""Decides which images are worth looking for on other nodes, and how much more load such a node may have.

The extra load is measured in Pods of the size that is being placed. It grows with the time that a pull would take.
"""

from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.nodes.images import Images, Presence
from sandberth.core.placement.candidates import Candidates
from sandberth.core.placement.choice import ImageChoice
from sandberth.core.placement.fleet import Node
from sandberth.core.placement.guesses import guesses_about
from sandberth.core.placement.lastresorts import last_resorts
from sandberth.core.placement.request import Request
from sandberth.core.placement.score import ScoredNode, best_first, load_with

SANDBOXES_IF_PRESENT = 8
# A node that is still pulling the image is preferred only if its extra load is at most that of this many Sandboxes.
# Such a node saves less start time than one that has the image.
SANDBOXES_IF_PULLING = 2
# A node with the image is preferred only if its extra load is at most this share of a node, even for a large Sandbox.
MAX_SHARE_OF_A_NODE = 1 / 8
# An image up to this size is pulled so quickly that placement ignores which nodes have it.
SMALL_IMAGE_BYTES = 50 * 10**6
# The larger an image, the more extra load is accepted on a node that has it. The increase stops at this image size.
LARGE_IMAGE_BYTES = 800 * 10**6
_TOLERANCE = 1.001  # Widens the margin, so that a rounding error cannot reject a node that is exactly at it.


class Search(NamedTuple):
    """Describes nodes to look for: those with at least `presence` of all `images`, of which `image` matters most."""

    image: str
    images: tuple[str, ...]
    presence: Presence
    extra_sandboxes: float


def prefer_image(
    scored: list[ScoredNode], candidates: Candidates, request: Request
) -> tuple[list[ScoredNode], ImageChoice | None]:
    """Put the best of K nodes that have or pull the image first, unless it has much more load than the best so far."""
    # Without accounting a placement adds no load, so one node with the image would get every Sandbox.
    if not request.parameters.image_locality or request.parameters.mode is AccountingMode.METRICS:
        return scored, None
    if not scored or candidates.preferred_is_eligible:
        return scored, None
    best = scored[0]
    if candidates.needed.is_spare(best.node):
        return scored, None

    index = request.fleet.images
    for search in searches(index, request.requirements.images, best.node.facts.name, request.now_s):
        found = _find_nodes(search, best, candidates, request)
        with_image = best_first(islice(found, request.parameters.sample_size), request)
        if not with_image:
            continue
        challenger = with_image[0]
        if _wins(challenger, scored, search, request):
            presence = index.presence(challenger.node.facts.name, search.image, request.now_s)
            found_nodes = {each.node for each in with_image}
            compared = with_image + [each for each in scored if each.node not in found_nodes]
            return compared, ImageChoice(search.image, presence, passed_over=best)
    return scored, None


def _find_nodes(search: Search, best: ScoredNode, candidates: Candidates, request: Request) -> Iterator[Node]:
    """Yield the needed nodes that match a search and are as good as `best` apart from their load, in random order."""
    accepted_last_resorts = last_resorts(best.node, request)
    index = request.fleet.images
    for node in request.in_random_order(index.possible_nodes(search.image)):
        if index.presence_of_all(node.facts.name, search.images, request.now_s) < search.presence:
            continue
        if candidates.needed.is_spare(node):
            continue
        if request.rejection(node) is not None or last_resorts(node, request) > accepted_last_resorts:
            continue
        severity, _ = guesses_about(node, request)
        if severity <= best.severity:
            yield node


def _wins(challenger: ScoredNode, scored: list[ScoredNode], search: Search, request: Request) -> bool:
    """Return whether the image is worth a node's extra load, compared with the best of `scored`."""
    # A node may have the image and also be the only one with a fresh report. It could then get ahead of the others by
    # their penalty plus the image's worth, and take too much of a burst. So the image counts for nothing once a suspect
    # node scores as well in spite of its penalty, and only for half until then.
    if any(each.penalty and each.score <= challenger.load for each in scored):
        return False
    is_less_suspect = any(challenger.severity < each.severity for each in scored)
    factor = _TOLERANCE / 2 if is_less_suspect else _TOLERANCE
    sandboxes = factor * search.extra_sandboxes
    discounted = load_with(challenger, request, sandboxes=-sandboxes, max_share=factor * MAX_SHARE_OF_A_NODE)
    return discounted < scored[0].load


def searches(index: Images, images: tuple[str, ...], node_name: str, now_s: float) -> Iterator[Search]:
    """Yield the kinds of nodes on which a Pod would start faster than on `node_name`, the fastest kind first."""
    lacking = [
        image
        for image in images
        if index.presence(node_name, image, now_s) is not Presence.PRESENT and index.possible_nodes(image)
    ]
    if not lacking:
        return
    image = max(lacking, key=lambda each: _size_bytes(index, each))
    size_bytes = _size_bytes(index, image)
    if size_bytes <= SMALL_IMAGE_BYTES:
        return
    size_is_known = index.size_bytes(image) is not None
    is_pulling = index.presence(node_name, image, now_s) is Presence.PULLING
    # Keep the chosen node if it is already pulling the image and the image's size is unknown. Otherwise a burst of
    # Sandboxes would pile onto the few nodes that have the image, only to avoid a pull that may be very short.
    if is_pulling and not size_is_known:
        return

    extra_if_present = SANDBOXES_IF_PRESENT * _weight(size_bytes)

    # 1. Nodes that have all of the Pod's images.
    if len(images) > 1:
        yield Search(image, images, Presence.PRESENT, extra_if_present)

    # 2. Nodes that have `image`, the largest one that the chosen node lacks. Such a node must not need a larger pull
    # instead, so it must also have the chosen node's images that are at least as large.
    present = [each for each in images if each not in lacking and index.possible_nodes(each)]
    larger = [each for each in present if _size_bytes(index, each) >= size_bytes]
    required = (image, *larger)
    yield Search(image, required, Presence.PRESENT, extra_if_present)

    # 3. Nodes that are still pulling them.
    if not is_pulling:
        weight = _weight(size_bytes) if size_is_known else 1.0
        yield Search(image, required, Presence.PULLING, SANDBOXES_IF_PULLING * weight)


def _size_bytes(index: Images, image: str) -> float:
    """Return an image's size, or a cautious guess if it is unknown."""
    size_bytes = index.size_bytes(image)
    if size_bytes is not None:
        return size_bytes
    # Invert `_weight` to find the size at which having the image is worth just `SANDBOXES_IF_PULLING` Sandboxes.
    weight = SANDBOXES_IF_PULLING / SANDBOXES_IF_PRESENT
    return SMALL_IMAGE_BYTES + weight * (LARGE_IMAGE_BYTES - SMALL_IMAGE_BYTES)


def _weight(size_bytes: float) -> float:
    """Return 0 for a small image, rising to 1 for a large one."""
    return min(1.0, (size_bytes - SMALL_IMAGE_BYTES) / (LARGE_IMAGE_BYTES - SMALL_IMAGE_BYTES))
