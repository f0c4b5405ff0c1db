"""Tests the disk and the queue of image pulls of a simulated node."""

from sandberth.lab.sim.clock import Clock
from sandberth.lab.sim.disk import KEPT_IMAGES, Disk

PULL_US = 20


def finish_pulls(clock):
    clock.run(clock.now_us, lambda: True, None)


def disk_with_images(count, *, in_use=()):
    """Return a clock and a disk on which Pods have used the images "0", "1" and so on, in that order."""
    clock = Clock()
    disk = Disk(clock, PULL_US)
    for image in map(str, range(count)):
        disk.acquire(image, lambda: None)
        finish_pulls(clock)
        if image not in in_use:
            disk.release(image)
    return clock, disk


def missing_images(disk, count):
    return [image for image in map(str, range(count)) if disk.needs_pull(image)]


def test_simulated_node_pulls_one_image_at_a_time_and_each_image_only_once():
    clock, disk = disk_with_images(0)
    starts = []

    for image in ("a", "b", "a"):
        disk.acquire(image, lambda image=image: starts.append((image, clock.now_us)))
    finish_pulls(clock)

    assert starts == [("a", PULL_US), ("a", PULL_US), ("b", 2 * PULL_US)]


def test_simulated_pod_whose_image_is_on_the_disk_does_not_wait_for_the_pull_of_another_image():
    _, disk = disk_with_images(1)
    started = []

    disk.acquire("new", lambda: started.append("new"))
    disk.acquire("0", lambda: started.append("0"))

    assert started == ["0"]


def test_full_simulated_disk_deletes_the_least_recently_used_image():
    clock, disk = disk_with_images(KEPT_IMAGES)
    disk.acquire("0", lambda: None)
    disk.release("0")

    disk.acquire("new", lambda: None)
    finish_pulls(clock)

    assert missing_images(disk, KEPT_IMAGES) == ["1"]


def test_full_simulated_disk_keeps_an_old_image_that_a_pod_still_uses():
    _, disk = disk_with_images(KEPT_IMAGES + 1, in_use={"0"})

    assert missing_images(disk, KEPT_IMAGES + 1) == ["1"]


def test_simulated_node_status_lists_at_most_50_images_even_if_its_disk_holds_more():
    _, disk = disk_with_images(60)

    assert (missing_images(disk, 60), len(disk.listed())) == ([], 50)
