"""Tests image names, and what the index of images concludes from Nodes, Pods and placements."""

import pickle

import pytest

from sandberth.core.nodes import images as module
from sandberth.core.nodes.images import Images, ImageUse, Presence, full_name, full_names

ABSENT = Presence.ABSENT
PULLING = Presence.PULLING
PRESENT = Presence.PRESENT
DIGEST = "sha256:" + "a" * 64


@pytest.mark.parametrize(
    ("written", "listed"),
    [
        ("python", "docker.io/library/python:latest"),
        ("python:3.12", "docker.io/library/python:3.12"),
        ("library/python:3.12", "docker.io/library/python:3.12"),
        ("docker.io/python:3.12", "docker.io/library/python:3.12"),
        ("index.docker.io/team/app", "docker.io/team/app:latest"),
        ("team/app:1", "docker.io/team/app:1"),
        ("registry.example:5000/app", "registry.example:5000/app:latest"),
        ("localhost/app:1", "localhost/app:1"),
        (f"python@{DIGEST}", f"docker.io/library/python@{DIGEST}"),
        (f"registry.example/team/app:1@{DIGEST}", f"registry.example/team/app@{DIGEST}"),
    ],
)
def test_short_image_name_is_expanded_to_the_fully_qualified_name_used_in_a_node_status(written, listed):
    assert (full_name(written), full_name(listed)) == (listed, listed)


def test_empty_overlong_and_duplicate_image_names_are_dropped():
    assert full_names(["a", None, "", "x" * 600, "docker.io/library/a:latest"]) == ("docker.io/library/a:latest",)


def a_use(presence, image="app"):
    return ImageUse("node", (image,), presence)


def test_image_counts_as_present_on_a_node_until_the_node_status_stops_listing_it():
    images = Images()
    images.set_listed("node", {"app": 7})
    assert (images.presence("node", "app", 0), images.presence("other", "app", 0)) == (PRESENT, ABSENT)
    assert images.size_bytes("app") == 7

    images.set_listed("node", {})

    assert (images.presence("node", "app", 0), images.size_bytes("app")) == (ABSENT, None)


def test_image_counts_as_present_on_a_node_for_half_an_hour_after_the_pod_that_used_it_ends():
    images = Images()
    images.add_pod(a_use(PRESENT))
    assert images.presence("node", "app", 10**6) is PRESENT

    images.remove_pod(a_use(PRESENT), now_s=0)

    assert [images.presence("node", "app", now_s) for now_s in (1799, 1801)] == [PRESENT, ABSENT]


def test_image_of_an_ended_pod_counts_as_absent_once_it_disappears_from_the_node_status():
    images = Images()
    images.add_pod(a_use(PRESENT))
    images.remove_pod(a_use(PRESENT), now_s=0)

    images.set_listed("node", {"app": 7})
    images.set_listed("node", {})

    assert images.presence("node", "app", 1) is ABSENT


def test_operator_stops_expecting_an_image_pull_on_the_chosen_node_if_no_pod_appears_there():
    images = Images()

    assert [images.expect_pull("node", ["app"], 0) for _ in range(2)] == [ABSENT, PULLING]
    assert images.presence("node", "app", 31) is ABSENT


def test_node_stops_counting_as_pulling_an_image_when_the_pod_that_needs_the_image_is_deleted():
    images = Images()
    images.expect_pull("node", ["app"], 0)
    images.add_pod(a_use(PULLING))
    assert images.presence("node", "app", 1000) is PULLING

    images.remove_pod(a_use(PULLING), now_s=1)

    assert images.presence("node", "app", 1) is ABSENT


def test_image_counts_as_absent_from_a_node_after_a_failed_pull_even_if_other_pods_there_are_pulling_it():
    images = Images()
    images.add_pod(a_use(PULLING))
    images.add_pod(a_use(ABSENT))
    images.expect_pull("node", ["app"], 0)

    assert images.presence("node", "app", 0) is ABSENT


def test_new_node_with_the_name_of_a_deleted_node_has_no_images():
    images = Images()
    images.set_listed("node", {"listed": 7})
    images.add_pod(a_use(PRESENT))
    images.remove_pod(a_use(PRESENT), now_s=0)

    images.forget_node("node")

    assert pickle.dumps(images) == pickle.dumps(Images())


def test_index_of_container_images_on_nodes_stays_bounded_as_images_come_and_go(monkeypatch):
    monkeypatch.setattr(module, "MAX_REMEMBERED_IMAGES", 10)
    images = Images()
    sizes = []

    for number in range(1000, 1200):
        image = f"app-{number}"
        images.expect_pull("node", [image], 0)
        images.add_pod(a_use(PRESENT, image))
        images.remove_pod(a_use(PRESENT, image), now_s=0)
        images.set_listed("other", {image: 7})
        sizes.append(len(pickle.dumps(images)))

    assert sizes[-1] == sizes[50]
