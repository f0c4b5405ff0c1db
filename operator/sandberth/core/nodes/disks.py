"""Estimates how much disk the images of a node's Pods take, from the sizes that Nodes list.

Images that no Pod uses do not count, because the kubelet deletes them when it needs the room. Layers that images share
count once for each, so the estimate is often too high, and no node is rejected by it.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from math import inf

from sandberth.core.nodes.facts import NodeFacts

# containerd lists an image's compressed size, and keeps both those layers and their unpacked files.
UNPACKING_FACTOR = 3
MAX_OVERESTIMATE = 1.5  # An image that does not compress at all takes only twice its listed size.
_USABLE_SHARE = 0.85  # By default a kubelet evicts Pods once less than 15 % of the disk's capacity is free.
_MAX_EXAMPLES_PER_NAMESPACE = 32
_MAX_NAMESPACES = 4096


def usable_disk_bytes(facts: NodeFacts) -> float:
    """A disk of unknown size counts as infinite."""
    capacity = facts.disk_bytes or facts.allocatable.ephemeral_storage_bytes or inf
    return _USABLE_SHARE * capacity


@dataclass(slots=True)
class _Use:
    namespace: str
    pods: int = 0
    expected_until_s: float = -inf  # The node was chosen for a Pod that has yet to appear.

    def counts(self, now_s: float) -> bool:
        return self.pods > 0 or now_s < self.expected_until_s


class ImageDisks:
    """Nodes are identified by name."""

    def __init__(self) -> None:
        self._uses: dict[str, dict[str, _Use]] = {}  # By node, and then by image.
        self._bytes: dict[str, int] = {}
        # The sizes of each namespace's latest images, whose mean stands in for one that no Node lists.
        self._examples: dict[str, dict[str, int]] = {}
        self._mean_bytes: dict[str, int] = {}

    def largest_bytes(self, images: Iterable[str]) -> int:
        """Return what the largest of these images takes, as far as Nodes list them."""
        largest = 0
        for image in images:
            if image in self._bytes:
                largest = max(largest, self._bytes[image])
        return largest

    def are_in_use(self, node_name: str, images: Iterable[str], now_s: float) -> bool:
        uses = self._uses.get(node_name, {})
        return all(image in uses and uses[image].counts(now_s) for image in images)

    def bytes_with(self, node_name: str, images: Iterable[str], namespace: str, now_s: float) -> int:
        """Return what a node's images take once it also has these."""
        if not self._bytes and not self._mean_bytes:
            return 0
        uses = self._uses.get(node_name, {})
        namespace_by_image: dict[str, str] = {}
        for image, use in uses.items():
            if use.pods or use.counts(now_s):  # The first test saves a call for most images.
                namespace_by_image[image] = use.namespace
        for image in images:
            namespace_by_image.setdefault(image, namespace)
        total = 0
        for image, its_namespace in namespace_by_image.items():
            # An image that no Node lists counts with the mean of the namespace that uses it.
            total += self._bytes.get(image) or self._mean_bytes.get(its_namespace, 0)
        return total

    def set_sizes(self, node_name: str, sizes: Mapping[str, int], *, is_unpacked: bool) -> None:
        factor = 1 if is_unpacked else UNPACKING_FACTOR
        self._bytes |= {image: factor * size for image, size in sizes.items()}
        for image, use in self._uses.get(node_name, {}).items():
            self._learn(use.namespace, image)

    def forget_size(self, image: str) -> None:
        self._bytes.pop(image, None)

    def expect_pod(self, node_name: str, images: Iterable[str], namespace: str, now_s: float, until_s: float) -> None:
        self._drop_unused(node_name, now_s)
        for image in images:
            self._use_of(node_name, image, namespace).expected_until_s = until_s

    def add_pod(self, node_name: str, images: Iterable[str], namespace: str) -> None:
        for image in images:
            use = self._use_of(node_name, image, namespace)
            use.pods += 1
            use.expected_until_s = -inf

    def remove_pod(self, node_name: str, images: Iterable[str], now_s: float) -> None:
        for image in images:
            self._uses[node_name][image].pods -= 1
        self._drop_unused(node_name, now_s)

    def forget_expected(self, node_name: str) -> None:
        self._drop_unused(node_name, inf)

    def _use_of(self, node_name: str, image: str, namespace: str) -> _Use:
        self._learn(namespace, image)
        uses = self._uses.setdefault(node_name, {})
        return uses.setdefault(image, _Use(namespace))

    def _drop_unused(self, node_name: str, now_s: float) -> None:
        uses = self._uses.pop(node_name, {})
        kept = {image: use for image, use in uses.items() if use.counts(now_s)}
        if kept:
            self._uses[node_name] = kept

    def _learn(self, namespace: str, image: str) -> None:
        size = self._bytes.get(image)
        if not size or self._examples.get(namespace, {}).get(image) == size:
            return
        examples = self._examples.pop(namespace, {})
        examples[image] = size
        if len(examples) > _MAX_EXAMPLES_PER_NAMESPACE:
            oldest_image = next(iter(examples))
            del examples[oldest_image]
        self._examples[namespace] = examples
        self._mean_bytes[namespace] = sum(examples.values()) // len(examples)
        if len(self._examples) > _MAX_NAMESPACES:
            oldest = next(iter(self._examples))
            del self._examples[oldest]
            del self._mean_bytes[oldest]
