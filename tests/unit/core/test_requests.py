"""Tests the effective resource requests of a Pod, using the cases from the Kubernetes documentation."""

import pytest

from sandberth.core.quantity import QuantityError
from sandberth.core.requests import (
    Amounts,
    ContainerResources,
    PodShape,
    RequestedPort,
    effective_requests,
    within_limits,
)
from sandberth.core.resources import ZERO, Requests, Resources


def amounts(cpu: str = "0", memory: str = "0", **more: str) -> Amounts:
    return {"cpu": cpu, "memory": memory, **more}


def cpu_of(*containers: ContainerResources, init: list[ContainerResources] | None = None) -> int:
    shape = PodShape(containers=containers, init_containers=init or [])
    return effective_requests(shape).cpu_millicores


def test_containers_run_together_so_their_requests_add_up() -> None:
    shape = PodShape([ContainerResources(amounts("250m", "64Mi")), ContainerResources(amounts("500m", "128Mi"))])

    found = effective_requests(shape)

    assert found == Requests(cpu_millicores=750, memory_bytes=192 * 2**20, cpu_limit_millicores=750)
    assert found.size == Resources(750, 192 * 2**20)


def test_pod_without_resource_requests_has_an_effective_request_of_zero() -> None:
    assert effective_requests(PodShape([ContainerResources()])).size == ZERO


def test_container_resource_limit_counts_as_its_request_only_if_no_request_is_set() -> None:
    shape = PodShape([ContainerResources(requests={"cpu": "100m"}, limits=amounts("1", "1Gi"))])

    assert effective_requests(shape).size == Resources(100, 2**30)


def test_init_containers_run_one_by_one_so_the_largest_counts() -> None:
    init = [ContainerResources(amounts("2")), ContainerResources(amounts("3"))]

    assert cpu_of(ContainerResources(amounts("1")), init=init) == 3000
    assert cpu_of(ContainerResources(amounts("4")), init=init) == 4000


def test_largest_init_container_is_determined_separately_for_each_resource() -> None:
    shape = PodShape(
        [ContainerResources(amounts("2", "1Gi"))], init_containers=[ContainerResources(amounts("1", "4Gi"))]
    )

    assert effective_requests(shape).size == Resources(2000, 4 * 2**30)


def test_sidecar_requests_are_added_to_those_of_the_containers() -> None:
    sidecar = ContainerResources(amounts("500m"), is_sidecar=True)

    assert cpu_of(ContainerResources(amounts("1")), init=[sidecar]) == 1500


def test_sidecar_request_is_added_only_to_the_init_containers_that_start_after_it() -> None:
    init = ContainerResources(amounts("2"))
    sidecar = ContainerResources(amounts("500m"), is_sidecar=True)

    assert cpu_of(ContainerResources(amounts("1")), init=[sidecar, init]) == 2500
    assert cpu_of(ContainerResources(amounts("1")), init=[init, sidecar]) == 2000


def test_effective_request_of_a_pod_covers_each_init_container_plus_the_sidecars_started_before_it() -> None:
    init = [
        ContainerResources(amounts("5")),  # This init container runs alone and needs 5 CPUs.
        ContainerResources(amounts("1"), is_sidecar=True),
        ContainerResources(amounts("3")),  # This init container and the sidecar started before it need 3 + 1 = 4 CPUs.
        ContainerResources(amounts("2"), is_sidecar=True),
        ContainerResources(
            amounts("4")
        ),  # This init container and the two sidecars started before it need 4 + 1 + 2 = 7 CPUs.
    ]

    assert cpu_of(ContainerResources(amounts("1")), init=init) == 7000
    assert cpu_of(ContainerResources(amounts("6")), init=init) == 9000


def test_pod_overhead_is_added_to_the_effective_requests() -> None:
    shape = PodShape([ContainerResources(amounts("1", "1Gi"))], overhead=amounts("250m", "120Mi"))

    assert effective_requests(shape).size == Resources(1250, 2**30 + 120 * 2**20)


def test_pod_level_requests_replace_the_sum_of_container_requests_and_overhead_is_added() -> None:
    shape = PodShape([ContainerResources(amounts("1", "1Gi"))], requests={"cpu": "3"}, overhead=amounts("1"))

    assert effective_requests(shape).size == Resources(4000, 2**30)


def test_pod_level_request_for_a_gpu_does_not_override_the_container_requests() -> None:
    shape = PodShape([ContainerResources({"example.com/gpu": "1"})], requests={"example.com/gpu": "5", "cpu": "1"})

    assert effective_requests(shape).extended == (("example.com/gpu", 1),)


def test_pod_level_limit_counts_as_the_request_only_if_no_container_requests_the_resource() -> None:
    shape = PodShape([ContainerResources({"cpu": "1"})], limits=amounts("4", "2Gi"))

    assert effective_requests(shape).size == Resources(1000, 2 * 2**30)


def test_pod_level_huge_pages_limit_counts_as_the_request_even_if_containers_request_less() -> None:
    shape = PodShape([ContainerResources({"hugepages-2Mi": "2Mi"})], limits={"hugepages-2Mi": "8Mi"})

    assert effective_requests(shape).extended == (("hugepages-2Mi", 8 * 2**20),)


@pytest.mark.parametrize(
    ("wanted", "allocated", "actual", "counted"),
    [
        ("1", "1", "1", 1000),
        ("3", "1", "1", 3000),  # The container is being resized to 3 CPUs, which the kubelet has not allocated yet.
        ("1", "3", "2", 3000),  # During a resize, the kubelet has allocated 3 CPUs, but the container has only 2.
        ("1", "1", "4", 4000),  # The container is being resized down to 1 CPU, but still has its earlier 4 CPUs.
    ],
)
def test_resized_container_counts_with_the_largest_of_desired_allocated_and_actual_requests(
    wanted: str, allocated: str, actual: str, counted: int
) -> None:
    container = ContainerResources({"cpu": wanted}, allocated={"cpu": allocated}, actual={"cpu": actual})

    assert cpu_of(container) == counted


def test_infeasible_container_resize_does_not_change_the_effective_requests() -> None:
    container = ContainerResources({"cpu": "64"}, allocated={"cpu": "1"}, actual={"cpu": "2"})

    assert effective_requests(PodShape([container], resize_is_infeasible=True)).cpu_millicores == 2000


@pytest.mark.parametrize("level", ["container", "sidecar", "pod"])
@pytest.mark.parametrize("limits", [amounts("2", "2Gi"), {"cpu": "2"}, {}], ids=["both", "only CPU", "none"])
@pytest.mark.parametrize("refused_requests", [amounts("59", "59Gi"), amounts("60", "60Gi"), amounts("2", "2Gi")])
def test_infeasible_resize_changes_neither_limits_nor_size(level, limits, refused_requests) -> None:
    requests = amounts("1", "1Gi")
    status = {"allocated": requests, "actual": requests, "actual_limits": limits}
    declared = Resources(100_000, 100 * 2**30)

    def shape(spec, **fields):
        if level == "pod":
            return PodShape([ContainerResources()], **spec, **status, **fields)
        if level == "sidecar":
            return PodShape([], [ContainerResources(**spec, **status, is_sidecar=True)], **fields)
        return PodShape([ContainerResources(**spec, **status)], **fields)

    before = shape({"requests": requests, "limits": limits})
    after = shape({"requests": refused_requests, "limits": amounts("60", "60Gi")}, resize_is_infeasible=True)

    assert effective_requests(after) == effective_requests(before)
    assert within_limits(declared, after) == within_limits(declared, before)


@pytest.mark.parametrize(("wanted", "allocated", "actual"), [("3", "1", "2"), ("2", "3", "1"), ("1", "2", "3")])
def test_effective_request_during_a_pod_resize_is_the_largest_pod_level_request_in_spec_and_status(
    wanted, allocated, actual
) -> None:
    shape = PodShape(
        [ContainerResources()], requests={"cpu": wanted}, allocated={"cpu": allocated}, actual={"cpu": actual}
    )

    assert effective_requests(shape).cpu_millicores == 3000


def test_extended_resources_are_sorted_by_name_and_omit_zero_amounts() -> None:
    shape = PodShape(
        [
            ContainerResources({"example.com/b": "1", "example.com/a": 2, "example.com/none": "0"}),
            ContainerResources({"example.com/b": "1", "ephemeral-storage": "1Gi"}),
        ]
    )

    found = effective_requests(shape)

    assert found.extended == (("example.com/a", 2), ("example.com/b", 2))
    assert found.ephemeral_storage_bytes == 2**30


def test_host_ports_come_from_containers_and_sidecars_but_not_init_containers() -> None:
    shape = PodShape(
        [ContainerResources(ports=[RequestedPort(80, host_port=8080), RequestedPort(81)])],
        init_containers=[
            ContainerResources(ports=[RequestedPort(82, host_port=8082)]),
            ContainerResources(ports=[RequestedPort(83, 8083, "UDP", "10.0.0.1")], is_sidecar=True),
        ],
    )

    assert effective_requests(shape).host_ports == (("0.0.0.0", "TCP", 8080), ("10.0.0.1", "UDP", 8083))


def test_every_container_port_of_a_host_network_pod_counts_as_a_host_port() -> None:
    shape = PodShape(
        [ContainerResources(ports=[RequestedPort(80), RequestedPort(81, 81, host_ip="0.0.0.0")])], host_network=True
    )

    assert effective_requests(shape).host_ports == (("0.0.0.0", "TCP", 80), ("0.0.0.0", "TCP", 81))


def test_pod_requests_can_be_compared_and_hashed() -> None:
    shape = PodShape([ContainerResources(amounts("1"), ports=[RequestedPort(80, 80)])])

    assert len({effective_requests(shape), effective_requests(shape)}) == 1


def test_malformed_container_memory_request_raises_an_error_that_quotes_the_quantity() -> None:
    with pytest.raises(QuantityError, match="1GiB"):
        effective_requests(PodShape([ContainerResources({"memory": "1GiB"})]))
