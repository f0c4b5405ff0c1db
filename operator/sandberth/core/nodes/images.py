"""Tracks which nodes have an image, and which are pulling it.

A Node lists only its 50 largest images, and lists them late, so Pods are evidence too. A running Pod proves that its
node has its images, and a Pod that has not started may be pulling them. A pull counts from the moment the node is
chosen, just as a Sandbox counts as load before any report shows it.

All image names are in the form that `full_name` returns, and nodes are identified by name.
"""

from collections import Counter, OrderedDict
from collections.abc import Iterable, Mapping, Sequence
from enum import IntEnum
from functools import lru_cache
from typing import NamedTuple

from sandberth.core.nodes.disks import ImageDisks

MAX_NAME_LENGTH = 512  # Longer image names are invalid, and are ignored.
MAX_REMEMBERED_IMAGES = 4_000
# A node is assumed to keep an image this long after its last use, because a kubelet deletes unused images silently.
KEPT_AFTER_USE_SECONDS = 1800.0
# A chosen node counts as pulling the Sandbox's images for this long, which covers the time until the Pod appears.
EXPECTED_PULL_SECONDS = 30.0
_DEFAULT_REGISTRY = "docker.io"


class Presence(IntEnum):
    """Says whether a node has an image, or is pulling it. A higher value means a faster start."""

    ABSENT = 0
    PULLING = 1
    PRESENT = 2


class _Remembered(NamedTuple):
    presence: Presence
    until_s: float


class ImageUse(NamedTuple):
    """Records what one Pod shows about its images. ABSENT means that the node has failed to pull them."""

    node_name: str
    images: tuple[str, ...]
    presence: Presence
    namespace: str = ""


# Besides saving time, `lru_cache` lets all nodes and Pods share one string for each image name.
@lru_cache(maxsize=16_384)
def full_name(image: str) -> str:
    """Return an image's name as container runtimes list it: with its registry, and with either a digest or a tag."""
    name, _, digest = image.partition("@")
    registry, slash, path = name.partition("/")
    looks_like_a_host = "." in registry or ":" in registry or registry == "localhost"
    if not slash or not looks_like_a_host:
        registry = _DEFAULT_REGISTRY
        path = name
    if registry in {_DEFAULT_REGISTRY, f"index.{_DEFAULT_REGISTRY}"}:
        registry = _DEFAULT_REGISTRY
        if "/" not in path:
            path = f"library/{path}"
    repository, _, tag = path.partition(":")
    version = f"@{digest}" if digest else f":{tag or 'latest'}"
    full = f"{registry}/{repository}{version}"
    return image if full == image else full  # The cache then holds one string instead of two equal ones.


def full_names(images: Iterable[str | None]) -> tuple[str, ...]:
    """Return the full names of images in their order, without duplicates and without empty or overlong names."""
    names = [full_name(image) for image in images if image and len(image) <= MAX_NAME_LENGTH]
    return tuple(dict.fromkeys(names))


class Images:
    """Holds the evidence about the images of all nodes. Its size does not grow with the number of past images."""

    def __init__(self) -> None:
        self.disks = ImageDisks()
        self._listed: dict[str, Mapping[str, int]] = {}  # For each node, the sizes of the images that its Node lists.
        # Counts live Pods by node, by image, and by what they show: it is present, being pulled, or failed (ABSENT).
        self._pods: Counter[tuple[str, str, Presence]] = Counter()
        # Images that a node probably has or is pulling, although neither a live Pod nor the Node's status shows them.
        # Each entry is keyed by node and image, and has an expiry time.
        self._remembered: OrderedDict[tuple[str, str], _Remembered] = OrderedDict()
        # For each image and node, how many sources say that the node has or pulls the image. The sources are the
        # entries of `_listed`, `_pods` and `_remembered`.
        self._evidence: dict[str, dict[str, int]] = {}
        self._size_bytes: dict[str, int] = {}

    def presence(self, node_name: str, image: str, now_s: float) -> Presence:
        if node_name not in self._evidence.get(image, ()):
            return Presence.ABSENT
        if image in self._listed.get(node_name, ()) or (node_name, image, Presence.PRESENT) in self._pods:
            return Presence.PRESENT
        if (node_name, image, Presence.ABSENT) in self._pods:
            return Presence.ABSENT
        remembered = self._remembered.get((node_name, image))
        if remembered is not None and now_s < remembered.until_s:
            return remembered.presence
        return Presence.PULLING if (node_name, image, Presence.PULLING) in self._pods else Presence.ABSENT

    def presence_of_all(self, node_name: str, images: Iterable[str], now_s: float) -> Presence:
        """Return the lowest presence of several images on a node, because a Pod needs all of its images."""
        return min((self.presence(node_name, image, now_s) for image in images), default=Presence.PRESENT)

    def possible_nodes(self, image: str) -> Iterable[str]:
        """Return the nodes that may have an image or may be pulling it. No other node does."""
        return self._evidence.get(image, ())

    def size_bytes(self, image: str) -> int | None:
        return self._size_bytes.get(image)

    def set_listed(self, node_name: str, sizes: Mapping[str, int], *, is_unpacked: bool = False) -> None:
        former = self._listed.pop(node_name, {})
        if sizes:
            self._listed[node_name] = sizes
        self._size_bytes.update(sizes)
        if sizes != former:
            self.disks.set_sizes(node_name, sizes, is_unpacked=is_unpacked)
        for image in sizes.keys() - former.keys():
            self._count(node_name, image, 1)
            # The Node's status now lists the image, so the operator no longer has to remember that the node probably
            # has it.
            self._forget(node_name, image)
        for image in former.keys() - sizes.keys():
            self._count(node_name, image, -1)

    def forget_node(self, node_name: str) -> None:
        """Drop what is known about a deleted Node, because a new Node of the same name has a new disk."""
        self.set_listed(node_name, {})
        self.disks.forget_expected(node_name)
        remembered_images = [image for name, image in self._remembered if name == node_name]
        for image in remembered_images:
            self._forget(node_name, image)

    def expect_pull(self, node_name: str, images: Sequence[str], now_s: float, namespace: str = "") -> Presence:
        """Count the images that a chosen node lacks as being pulled, and return their lowest presence before that."""
        self.disks.expect_pod(node_name, images, namespace, now_s, now_s + EXPECTED_PULL_SECONDS)
        lowest = Presence.PRESENT
        for image in images:
            presence = self.presence(node_name, image, now_s)
            lowest = min(lowest, presence)
            if presence is Presence.ABSENT:
                self._remember(node_name, image, Presence.PULLING, now_s + EXPECTED_PULL_SECONDS)
        return lowest

    def add_pod(self, use: ImageUse) -> None:
        """Count a live Pod as evidence for its images."""
        self.disks.add_pod(use.node_name, use.images, use.namespace)
        for image in use.images:
            self._pods[use.node_name, image, use.presence] += 1
            self._count(use.node_name, image, 1)
            remembered = self._remembered.get((use.node_name, image))
            if remembered is None:
                continue
            # A Pod is better evidence, but one that has not started yet does not show that the image is gone.
            is_probably_present = remembered.presence is Presence.PRESENT and use.presence is Presence.PULLING
            if not is_probably_present:
                self._forget(use.node_name, image)

    def remove_pod(self, use: ImageUse, now_s: float) -> None:
        """Undo `add_pod`. The images of a Pod that has run are assumed to stay on the node for a while."""
        self.disks.remove_pod(use.node_name, use.images, now_s)
        for image in use.images:
            if use.presence is Presence.PRESENT and image not in self._listed.get(use.node_name, ()):
                self._remember(use.node_name, image, Presence.PRESENT, now_s + KEPT_AFTER_USE_SECONDS)
            key = use.node_name, image, use.presence
            self._pods[key] -= 1
            if not self._pods[key]:
                del self._pods[key]
            self._count(use.node_name, image, -1)

    def _remember(self, node_name: str, image: str, presence: Presence, until_s: float) -> None:
        if self._remembered.pop((node_name, image), None) is None:
            self._count(node_name, image, 1)
        self._remembered[node_name, image] = _Remembered(presence, until_s)
        if len(self._remembered) > MAX_REMEMBERED_IMAGES:
            oldest_node, oldest_image = next(iter(self._remembered))
            self._forget(oldest_node, oldest_image)

    def _forget(self, node_name: str, image: str) -> None:
        if self._remembered.pop((node_name, image), None) is not None:
            self._count(node_name, image, -1)

    def _count(self, node_name: str, image: str, change: int) -> None:
        nodes = self._evidence.setdefault(image, {})
        nodes[node_name] = nodes.get(node_name, 0) + change
        if not nodes[node_name]:
            del nodes[node_name]
        if not nodes:
            del self._evidence[image]
            self._size_bytes.pop(image, None)
            self.disks.forget_size(image)
