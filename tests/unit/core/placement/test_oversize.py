"""Tests when a Sandbox counts as too large for every node that suits it."""

from dataclasses import replace
from unittest import mock

import pytest

from sandberth.core.accounting.ledger import PodAllocation
from sandberth.core.nodes.constraints import Constraints
from sandberth.core.nodes.facts import NodeSettings, Taint
from sandberth.core.placement import oversize
from sandberth.core.placement.oversize import oversized_resources
from sandberth.core.placement.parameters import Parameters
from sandberth.core.resources import Requests
from tests.support.builders import GIB, a_fleet, a_node, a_size, an_allocatable, hold, some_requirements

PARAMETERS = Parameters(overcommit_percent=400)
SMALL = a_node("small", allocatable=an_allocatable(8_000, 32 * GIB, 100 * GIB))
LARGE = a_node("large", allocatable=an_allocatable(4_000, 64 * GIB, 100 * GIB))
NEEDS_LARGE = some_requirements(memory_bytes=48 * GIB)
TOO_LARGE = some_requirements(memory_bytes=65 * GIB)
PASSING_STATES = {
    "cordoned": {"cordoned": True, "taints": (Taint("node.kubernetes.io/unschedulable", "", "NoSchedule"),)},
    "not ready": {"ready": False, "taints": (Taint("node.kubernetes.io/not-ready", "", "NoExecute"),)},
    "starting": {"taints": (Taint("karpenter.sh/unregistered", "", "NoExecute"),)},
}


@pytest.mark.parametrize(
    ("requirements", "lacking"),
    [
        (some_requirements(memory_bytes=64 * GIB), []),
        (TOO_LARGE, ["memory"]),
        (some_requirements(32_000, divides_cpu=True), []),
        (some_requirements(32_001, divides_cpu=True), ["CPU"]),
        (some_requirements(9_000), ["CPU"]),
        (some_requirements(6_000, 48 * GIB), ["CPU", "memory"]),
        (some_requirements(requests=Requests(1, 1, 101 * GIB)), ["ephemeral storage"]),
        (some_requirements(requests=Requests(1, 48 * GIB, extended=(("example.com/gpu", 1),))), []),
    ],
)
def test_sandbox_is_oversized_only_if_no_single_node_has_enough_of_everything(requirements, lacking):
    assert oversized_resources(a_fleet(SMALL, LARGE), requirements, PARAMETERS) == lacking


def test_full_node_is_still_large_enough():
    fleet = a_fleet(LARGE)
    hold(fleet, "large", pod_uid="other", nominal=a_size(4_000, 64 * GIB))

    assert oversized_resources(fleet, NEEDS_LARGE, PARAMETERS) == []


@pytest.mark.parametrize(
    ("gpus", "gibibytes", "lacking"), [(2, 32, []), (3, 32, ["example.com/gpu"]), (1, 48, ["memory"])]
)
def test_sandbox_with_gpus_is_measured_against_the_nodes_that_have_some(gpus, gibibytes, lacking):
    with_gpus = a_node("gpus", allocatable=replace(SMALL.allocatable, extended={"example.com/gpu": 2}))
    requirements = some_requirements(requests=Requests(1, gibibytes * GIB, extended=(("example.com/gpu", gpus),)))

    assert oversized_resources(a_fleet(SMALL, LARGE, with_gpus), requirements, PARAMETERS) == lacking


@pytest.mark.parametrize(("namespace", "lacking"), [("kube-system", ["CPU"]), ("search-system", [])])
def test_only_system_pods_make_a_node_smaller_while_they_run(namespace, lacking):
    fleet = a_fleet(LARGE)
    whole_node = some_requirements(4_000)
    assert oversized_resources(fleet, whole_node, PARAMETERS) == []

    agent = PodAllocation("agent", None, "large", a_size(100, 0), Requests(100), starting=False, namespace=namespace)
    fleet.ledger.pod_observed(agent)

    assert oversized_resources(fleet, whole_node, PARAMETERS) == lacking
    assert oversized_resources(fleet, some_requirements(3_900), PARAMETERS) == []


@pytest.mark.parametrize("state", PASSING_STATES)
def test_answer_does_not_change_while_the_large_node_is_out_of_service(state):
    fleet = a_fleet(SMALL, replace(LARGE, **PASSING_STATES[state]))
    only_that_node = a_fleet(replace(LARGE, **PASSING_STATES[state]))

    assert oversized_resources(fleet, NEEDS_LARGE, PARAMETERS) == []
    assert oversized_resources(only_that_node, TOO_LARGE, PARAMETERS) == ["memory"]


def test_large_node_does_not_count_if_it_does_not_suit_the_sandbox():
    labelled = replace(SMALL, labels={"team": "a"})
    selective = replace(NEEDS_LARGE, constraints=Constraints(node_selector=(("team", "a"),)))
    dedicated = replace(LARGE, taints=(Taint("dedicated", "gpu", "NoSchedule"),))

    assert oversized_resources(a_fleet(labelled, LARGE), selective, PARAMETERS) == ["memory"]
    assert oversized_resources(a_fleet(SMALL, dedicated), NEEDS_LARGE, PARAMETERS) == ["memory"]
    assert oversized_resources(a_fleet(SMALL), selective, PARAMETERS) == [], "its size is not what is wrong"


def test_answer_follows_new_and_removed_nodes_and_their_overcommit():
    fleet = a_fleet(SMALL)
    many_cpus = some_requirements(40_000, divides_cpu=True)
    assert oversized_resources(fleet, NEEDS_LARGE, PARAMETERS)

    fleet.observe_node(LARGE)
    assert not oversized_resources(fleet, NEEDS_LARGE, PARAMETERS)

    fleet.forget_node(LARGE.uid)
    assert oversized_resources(fleet, NEEDS_LARGE, PARAMETERS)
    assert oversized_resources(fleet, many_cpus, PARAMETERS)
    assert not oversized_resources(fleet, many_cpus, Parameters(overcommit_percent=500))

    fleet.set_settings(SMALL.uid, NodeSettings(overcommit_percent=500))
    assert not oversized_resources(fleet, many_cpus, PARAMETERS)


def test_retries_of_ordinary_sandboxes_of_any_size_check_one_node():
    others = [a_node(f"other-{number}") for number in range(300)]
    fleet = a_fleet(*others, replace(LARGE, labels={"team": "a"}))
    constraints = Constraints(node_selector=(("team", "a"),))
    oversized_resources(fleet, some_requirements(constraints=constraints), PARAMETERS)

    with (
        mock.patch.object(oversize, "_suits") as suits,
        mock.patch.object(oversize, "shortage", wraps=oversize.shortage) as shortage,
    ):
        for gibibytes in range(1, 11):
            requirements = some_requirements(memory_bytes=gibibytes * GIB, constraints=constraints)
            assert not oversized_resources(fleet, requirements, PARAMETERS)

    assert (suits.call_count, shortage.call_count) == (0, 10)


def test_nodes_that_differ_only_in_memory_count_as_the_one_with_the_most():
    sizes = [an_allocatable(memory_bytes=32 * GIB + number) for number in range(300)]
    fleet = a_fleet(*(a_node(f"node-{number}", allocatable=size) for number, size in enumerate(sizes)))

    with mock.patch.object(oversize, "shortage", wraps=oversize.shortage) as shortage:
        assert not oversized_resources(fleet, some_requirements(memory_bytes=32 * GIB + 299), PARAMETERS)
        assert oversized_resources(fleet, some_requirements(memory_bytes=32 * GIB + 300), PARAMETERS)

    assert shortage.call_count == 2
