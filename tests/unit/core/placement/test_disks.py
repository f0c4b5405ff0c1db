"""Tests that a node is avoided if its disk may be too small for its images. Most disks have 100Gi."""

from collections import Counter
from dataclasses import replace
from random import Random

import pytest

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.nodes.images import EXPECTED_PULL_SECONDS, Images, ImageUse, Presence
from sandberth.core.placement.parameters import Parameters
from sandberth.kube.resources.nodes import convert_node, node_facts
from tests.support.builders import GIB, NOW_S, a_fleet, a_node, a_size, an_allocatable, hold, some_requirements
from tests.support.placing import place

GB = 10**9
PACKING = Parameters(mode=AccountingMode.RECONCILED, target_load_percent=75, image_locality=True)


def needing(image, namespace="team", disk_bytes=0):
    requirements = some_requirements(1_000, divides_cpu=True)
    requests = replace(requirements.requests, ephemeral_storage_bytes=disk_bytes)
    return replace(requirements, requests=requests, images=(image,), namespace=namespace)


def three_nodes(listed, **options):
    fleet = a_fleet(*(a_node(name, created_at=name) for name in "abc"))
    fleet.images.set_listed("elsewhere", listed, **options)
    return fleet


def place_all(fleet, every):
    rng = Random(1)
    return [place(fleet, f"s.{n}", each, parameters=PACKING, rng=rng, now_s=NOW_S) for n, each in enumerate(every)]


def counts(choices):
    return Counter(each.chosen.node.facts.name for each in choices)


@pytest.mark.parametrize(
    ("size_bytes", "is_unpacked", "expected"),
    [(10 * GB, False, {"a": 4, "b": 4, "c": 4}), (10 * GB, True, {"a": 9, "b": 3}), (GB, False, {"a": 12})],
)
def test_target_load_packs_images_only_as_far_as_the_disks_allow(size_bytes, is_unpacked, expected):
    listed = {f"image-{number}": size_bytes for number in range(12)}
    fleet = three_nodes(listed, is_unpacked=is_unpacked)

    assert counts(place_all(fleet, map(needing, listed))) == expected


def test_sandboxes_with_the_same_image_count_it_once():
    assert counts(place_all(three_nodes({"app": 20 * GB}), [needing("app")] * 12)) == {"a": 12}


def test_disk_reservations_count_beside_the_images():
    every = [needing("app", disk_bytes=20 * GIB)] * 3

    assert counts(place_all(three_nodes({"app": 15 * GB}), every)) == {"a": 2, "b": 1}


@pytest.mark.parametrize(("namespace", "on_the_first"), [("team", 3), ("other", 6)])
def test_image_that_no_node_lists_counts_with_the_mean_of_its_own_namespace(namespace, on_the_first):
    every = [needing("known"), *(needing(f"new-{number}", namespace) for number in range(5))]

    assert counts(place_all(three_nodes({"known": 10 * GB}), every))["a"] == on_the_first


def test_node_that_has_the_image_is_not_preferred_if_its_disk_is_full_of_others():
    fleet = three_nodes({})
    fleet.images.set_listed("a", {"app": GB, "large": 40 * GB})
    fleet.images.add_pod(ImageUse("a", ("large",), Presence.PRESENT))

    assert "a" not in counts(place_all(fleet, [needing("app")]))


def test_busier_node_with_a_large_disk_wins_and_small_ones_still_serve_and_say_so():
    small = [a_node(name, allocatable=an_allocatable(ephemeral_storage_bytes=15 * GIB)) for name in "abcd"]
    fleet = a_fleet(*small, a_node("large", allocatable=an_allocatable(ephemeral_storage_bytes=200 * GIB, pods=3)))
    fleet.images.set_listed("large", {"app": 17 * GB})
    hold(fleet, "large", pod_uid="load", nominal=a_size(6_000))

    *first, last = place_all(fleet, [needing("app")] * 3)

    assert counts(first) == {"large": 2}
    assert [each.last_resorts for each in first] == [(), ()]
    assert "its disk is too small" in last.last_resorts[0]


def test_node_whose_disk_seems_full_is_avoided_only_for_an_image_that_it_does_not_run_yet():
    fleet = three_nodes({"app": 40 * GB, "new": GB})
    fleet.images.add_pod(ImageUse("a", ("app",), Presence.PRESENT))

    assert [each.chosen.node.facts.name for each in place_all(fleet, map(needing, ["app", "new"]))] == ["a", "b"]


def test_images_may_fill_the_disks_capacity_and_not_only_what_is_allocatable():
    status = {"capacity": {"ephemeral-storage": "250Gi"}}
    decoded = node_facts(convert_node({"metadata": {"name": "a", "uid": "a"}, "status": status}))
    listed = {f"image-{number}": 10 * GB for number in range(8)}
    fleet = three_nodes(listed)
    fleet.observe_node(replace(fleet.by_name("a").facts, disk_bytes=decoded.disk_bytes))

    assert counts(place_all(fleet, map(needing, listed))) == {"a": 7, "b": 1}


def test_image_stops_counting_once_its_pods_have_gone_or_never_came():
    images = Images()
    images.set_listed("node", {"app": GB, "other": GB})
    use = ImageUse("node", ("app",), Presence.PRESENT)
    images.expect_pull("node", ["app", "other"], 0)
    images.add_pod(use)

    assert [images.disks.bytes_with("node", (), "", now_s) for now_s in (1, EXPECTED_PULL_SECONDS)] == [6 * GB, 3 * GB]
    images.remove_pod(use, EXPECTED_PULL_SECONDS)
    assert images.disks._uses == {}


@pytest.mark.parametrize(("runtime", "is_unpacked"), [("containerd://2.1.4", False), ("cri-o://1.34.1", True)])
def test_only_containerd_lists_compressed_sizes(runtime, is_unpacked):
    node = {"metadata": {"name": "a", "uid": "a"}, "status": {"nodeInfo": {"containerRuntimeVersion": runtime}}}

    assert convert_node(node).status.lists_unpacked_sizes == is_unpacked
