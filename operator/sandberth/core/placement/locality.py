"""Decides which images are worth looking for on other nodes, and how much more load such a node may have.

The extra load is measured in Sandboxes of the size that is being placed. It grows with the time that a pull would take.
"""

from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.nodes.images import Images, Presence
from sandberth.core.placement.candidates import Candidates
from sandberth.core.placement.choice import ImageChoice
from sandberth.core.placement.request import Request
from sandberth.core.placement.score import ScoredNode, best_first, score_without
from sandberth.core.placement.tiers import tier_of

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
_ROUNDING = 1.001  # Widens the margin, so that a rounding error cannot reject a node that is exactly at it.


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
    parameters = request.parameters
    images = request.fleet.images
    now_s = request.now_s
    is_spare = candidates.needed.is_spare
    # Without accounting a placement adds no load, so one node with the image would get every Sandbox.
    is_on = parameters.image_locality and parameters.mode is not AccountingMode.METRICS
    if not is_on or not scored or candidates.has_preferred or is_spare(scored[0].node):
        return scored, None
    first = scored[0]
    for search in searches(images, request.requirements.images, first.node.facts.name, now_s):
        tier = tier_of(first.node, request)
        suitable = (
            node
            for node in request.in_random_order(images.possible_nodes(search.image))
            if images.presence_of_all(node.facts.name, search.images, now_s) >= search.presence
            and not is_spare(node)
            and request.rejection(node) is None
            and tier_of(node, request) <= tier
        )
        second = best_first(islice(suitable, parameters.sample_size), request)
        margin = _ROUNDING * search.extra_sandboxes, _ROUNDING * MAX_SHARE_OF_A_NODE
        if second and score_without(second[0], *margin, request) < first.score:
            presence = images.presence(second[0].node.facts.name, search.image, now_s)
            both = {each.node: each for each in (*second, *scored)}
            return list(both.values()), ImageChoice(search.image, presence, first)
    return scored, None


def searches(index: Images, images: tuple[str, ...], node_name: str, now_s: float) -> Iterator[Search]:
    """Yield the kinds of nodes on which a Pod would start faster than on `node_name`, the fastest kind first."""
    lacking = [
        image
        for image in images
        if index.presence(node_name, image, now_s) is not Presence.PRESENT and index.possible_nodes(image)
    ]
    image = max(lacking, key=lambda each: _size_bytes(index, each), default=None)
    if image is None or (size_bytes := _size_bytes(index, image)) <= SMALL_IMAGE_BYTES:
        return
    is_pulling = index.presence(node_name, image, now_s) is Presence.PULLING
    # Keep the chosen node if it is already pulling the image and the image's size is unknown. Otherwise a burst of
    # Sandboxes would pile onto the few nodes that have the image, only to avoid a pull that may be very short.
    if is_pulling and index.size_bytes(image) is None:
        return
    if len(images) > 1:
        yield Search(image, images, Presence.PRESENT, SANDBOXES_IF_PRESENT * _weight(size_bytes))
    # Another node is better only if it avoids the pull of `image` without causing a larger pull. So it must also have
    # those of the Pod's images that are at least as large as `image` and are already on the chosen node.
    needed = tuple(each for each in images if each == image or (each not in lacking and _is_larger(index, each, image)))
    yield Search(image, needed, Presence.PRESENT, SANDBOXES_IF_PRESENT * _weight(size_bytes))
    if not is_pulling:
        weight = 1.0 if index.size_bytes(image) is None else _weight(size_bytes)
        yield Search(image, needed, Presence.PULLING, SANDBOXES_IF_PULLING * weight)


def _is_larger(index: Images, image: str, other: str) -> bool:
    return bool(index.possible_nodes(image)) and _size_bytes(index, image) >= _size_bytes(index, other)


def _size_bytes(index: Images, image: str) -> float:
    """Return an image's size. An image of unknown size gets the size that justifies as much extra load as a pull."""
    size_bytes = index.size_bytes(image)
    share = SANDBOXES_IF_PULLING / SANDBOXES_IF_PRESENT
    return SMALL_IMAGE_BYTES + share * (LARGE_IMAGE_BYTES - SMALL_IMAGE_BYTES) if size_bytes is None else size_bytes


def _weight(size_bytes: float) -> float:
    return min(1.0, (size_bytes - SMALL_IMAGE_BYTES) / (LARGE_IMAGE_BYTES - SMALL_IMAGE_BYTES))
