"""Tests whether a Sandbox fits on a node, by its nominal size and by its requests."""

import pytest

from sandberth.core.nodes.constraints import Rejection
from sandberth.core.nodes.facts import Allocatable
from sandberth.core.placement.fit import Requirements, divided_cpu, shortage
from sandberth.core.placement.fleet import Node
from sandberth.core.resources import Requests, Resources
from tests.support.builders import (
    GIB,
    NOW_S,
    a_fleet,
    a_node,
    a_report,
    a_size,
    an_allocatable,
    hold,
    some_requirements,
)

ROOMY = an_allocatable(cpu_millicores=10**9, memory_bytes=10**15, ephemeral_storage_bytes=10**15, pods=10**6)


def node_with(
    allocatable: Allocatable, *, nominal: Resources | None = None, requests: Requests | None = None, pods: int = 0
) -> Node:
    fleet = a_fleet(a_node(allocatable=allocatable))
    for number in range(pods):
        hold(fleet, "node-a", pod_uid=f"pod-{number}", nominal=nominal or a_size(0, 0), requests=requests or Requests())
    return fleet.nodes["uid-of-node-a"]


@pytest.mark.parametrize(
    ("nominal_millicores", "overcommit_percent", "request_millicores"),
    [
        (1_000, 400, 250),
        (1_001, 400, 250),
        (1_003, 400, 250),
        (1_004, 400, 251),
        (1_000, 300, 333),
        (1_000, 100, 1_000),
        (1_000, 50, 1_000),
        (1_000, 1, 1_000),
        (3, 400, 1),
        (1, 10_000, 1),
        (0, 400, 1),
    ],
)
def test_cpu_request_is_the_nominal_size_divided_by_the_overcommit_ratio_rounded_down(
    nominal_millicores: int, overcommit_percent: int, request_millicores: int
) -> None:
    assert divided_cpu(nominal_millicores, overcommit_percent) == request_millicores


def test_overcommit_ratio_can_reduce_the_cpu_request_of_a_sandbox_but_no_other_request() -> None:
    requests = Requests(700, 5, 6, (("vendor/gpu", 1),))

    assert some_requirements(1_000, requests=requests).requests_at(400) == requests
    assert some_requirements(1_000, requests=requests, divides_cpu=True).requests_at(400) == Requests(
        250, 5, 6, (("vendor/gpu", 1),)
    )


def test_node_overcommitted_to_400_percent_fits_four_times_its_cpu() -> None:
    fleet = a_fleet(a_node(allocatable=an_allocatable(1_000)))
    node = fleet.nodes["uid-of-node-a"]
    requirements = some_requirements(100, 1, divides_cpu=True)

    placed = 0
    while shortage(node, requirements, 400) is None:
        fleet.ledger.reserve(f"s.{placed}", node.facts.uid, requirements.nominal, requirements.requests_at(400))
        placed += 1

    assert placed == 40
    assert shortage(node, requirements, 400) is Rejection.OVERCOMMIT


@pytest.mark.parametrize(("overcommit_percent", "fits"), [(400, True), (399, False), (50, False)])
def test_sandboxes_fit_on_a_node_until_their_nominal_cpu_reaches_the_overcommit_limit(
    overcommit_percent: int, fits: bool
) -> None:
    node = node_with(an_allocatable(1_000), nominal=a_size(3_000, 1), requests=Requests(1), pods=1)
    requirements = some_requirements(1_000, 1, requests=Requests(1))

    assert (shortage(node, requirements, overcommit_percent) is None) is fits


def test_sandboxes_fit_on_a_node_until_their_cpu_requests_reach_the_allocatable_cpu() -> None:
    node = node_with(an_allocatable(1_000), nominal=a_size(0, 0), requests=Requests(600), pods=1)

    assert shortage(node, some_requirements(1, 1, requests=Requests(400)), 400) is None
    assert shortage(node, some_requirements(1, 1, requests=Requests(401)), 400) is Rejection.CPU


@pytest.mark.parametrize("overcommit_percent", [100, 400, 10_000])
def test_memory_is_never_overcommitted(overcommit_percent: int) -> None:
    by_size = node_with(an_allocatable(memory_bytes=4 * GIB), nominal=a_size(1, 3 * GIB), pods=1)
    by_request = node_with(an_allocatable(memory_bytes=4 * GIB), requests=Requests(1, 3 * GIB), pods=1)

    for node in (by_size, by_request):
        assert shortage(node, some_requirements(1, GIB), overcommit_percent) is None
        assert shortage(node, some_requirements(1, GIB + 1), overcommit_percent) is Rejection.MEMORY


def test_fit_check_uses_the_larger_of_a_sandboxs_nominal_memory_and_its_memory_request() -> None:
    node = node_with(an_allocatable(memory_bytes=4 * GIB))

    assert shortage(node, some_requirements(1, 5 * GIB, requests=Requests(1, GIB)), 400) is Rejection.MEMORY
    assert shortage(node, some_requirements(1, GIB, requests=Requests(1, 5 * GIB)), 400) is Rejection.MEMORY


def test_every_pod_counts_towards_the_nodes_pod_limit() -> None:
    assert shortage(node_with(an_allocatable(pods=3), pods=2), some_requirements(), 400) is None
    assert shortage(node_with(an_allocatable(pods=3), pods=3), some_requirements(), 400) is Rejection.PODS
    assert shortage(node_with(an_allocatable(pods=0)), some_requirements(), 400) is Rejection.PODS


def test_ephemeral_storage_is_checked_only_if_the_sandbox_requests_it() -> None:
    node = node_with(an_allocatable(ephemeral_storage_bytes=10), requests=Requests(ephemeral_storage_bytes=8), pods=1)

    assert shortage(node, some_requirements(1, 1, requests=Requests(ephemeral_storage_bytes=2)), 400) is None
    assert (
        shortage(node, some_requirements(1, 1, requests=Requests(ephemeral_storage_bytes=3)), 400)
        is Rejection.EPHEMERAL_STORAGE
    )
    assert shortage(node_with(an_allocatable(ephemeral_storage_bytes=0)), some_requirements(), 400) is None


def test_an_extended_resource_that_the_node_lacks_does_not_fit() -> None:
    requirements = some_requirements(1, 1, requests=Requests(extended=(("vendor/gpu", 1),)))
    none_asked = some_requirements(1, 1, requests=Requests(extended=(("vendor/gpu", 0),)))

    assert shortage(node_with(an_allocatable()), requirements, 400) is Rejection.EXTENDED
    assert shortage(node_with(an_allocatable()), none_asked, 400) is None


def test_extended_resources_are_never_overcommitted() -> None:
    one = Requests(extended=(("vendor/gpu", 1),))
    allocatable = an_allocatable(extended={"vendor/gpu": 2})

    assert shortage(node_with(allocatable, requests=one, pods=1), some_requirements(requests=one), 400) is None
    assert (
        shortage(node_with(allocatable, requests=one, pods=2), some_requirements(requests=one), 400)
        is Rejection.EXTENDED
    )


def test_sandbox_does_not_fit_if_its_host_port_is_taken() -> None:
    port = Requests(host_ports=(("0.0.0.0", "TCP", 80),))
    loopback = Requests(host_ports=(("127.0.0.1", "TCP", 80), ("0.0.0.0", "TCP", 81)))
    node = node_with(ROOMY, requests=port, pods=1)

    assert shortage(node, some_requirements(requests=port), 400) is Rejection.HOST_PORT
    assert shortage(node, some_requirements(requests=loopback), 400) is Rejection.HOST_PORT
    assert shortage(node_with(ROOMY), some_requirements(requests=port), 400) is None


def test_fit_check_ignores_node_reports() -> None:
    fleet = a_fleet(a_node(allocatable=an_allocatable(8_000)))
    node = fleet.nodes["uid-of-node-a"]
    full = a_size(10**9, 10**15)

    fleet.accept_report(a_report(sequence=2, allocated=full, used=full, sandboxes={"foreign.1": full}), NOW_S)

    assert shortage(node, some_requirements(), 400) is None


def test_no_sandbox_fits_on_a_node_without_cpu() -> None:
    requirements = Requirements(a_size(1, 1), Requests(0, 1))

    assert shortage(node_with(an_allocatable(0)), requirements, 400) is Rejection.OVERCOMMIT
