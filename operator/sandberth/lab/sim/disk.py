"""The images on a simulated node: a disk that keeps the last used ones, and a queue that pulls one at a time."""

from collections import Counter
from collections.abc import Callable

from sandberth.lab.sim.clock import Clock

KEPT_IMAGES = 60
LISTED_IMAGES = 50  # A kubelet lists at most this many images in its Node by default.
IMAGE_BYTES = 2 * 10**9


class Disk:
    """Holds the real state of one node's images, which the simulated operator cannot read."""

    def __init__(self, clock: Clock, pull_us: int) -> None:
        self._clock = clock
        self._pull_us = pull_us
        self._images: dict[str, None] = {}  # The images on the node's disk, with the least recently used one first.
        self._users: Counter[str] = Counter()  # The number of Pods that use each image or wait for it.
        # Maps each image in the pull queue to callbacks that start its waiting Pods. One image is pulled at a time.
        self._queue: dict[str, list[Callable[[], None]]] = {}

    def needs_pull(self, image: str) -> bool:
        """Return whether an image is neither on the disk nor in the queue of pulls."""
        return image not in self._images and image not in self._queue

    def acquire(self, image: str, start_pod: Callable[[], None]) -> None:
        """Call `start_pod` as soon as the image is on the disk, and keep the image there until `release`."""
        self._users[image] += 1
        if image in self._images:
            start_pod()
            return
        if not self._queue:
            self._clock.after(self._pull_us, self._finish_pull)
        self._queue.setdefault(image, []).append(start_pod)

    def release(self, image: str) -> None:
        """Record that a Pod has ended, which makes its image the most recently used one."""
        self._users[image] -= 1
        self._images[image] = self._images.pop(image)

    def listed(self) -> dict[str, int]:
        """Return the sizes of the images that the Node lists. All are equally large, so their names decide which."""
        return dict.fromkeys(sorted(self._images)[:LISTED_IMAGES], IMAGE_BYTES)

    def _finish_pull(self, _: None) -> None:
        image = next(iter(self._queue))
        waiting = self._queue.pop(image)
        if self._queue:
            self._clock.after(self._pull_us, self._finish_pull)
        self._images[image] = None
        unused = [each for each in self._images if not self._users[each]]
        for each in unused[: max(0, len(self._images) - KEPT_IMAGES)]:
            del self._images[each]
        for start_pod in waiting:
            start_pod()
