"""Reads a Pod's requests, limits and nominal size."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

import msgspec

from sandberth.core.errors import SandberthError
from sandberth.core.quantity import QuantityError, cpu_millicores, whole_bytes
from sandberth.core.requests import (
    Amounts,
    ContainerResources,
    PodShape,
    RequestedPort,
    effective_requests,
    lacks_memory_limit,
    within_limits,
)
from sandberth.core.resources import Requests, Resources
from sandberth.kube import names
from sandberth.kube.resources.mismatch import describe_mismatch
from sandberth.kube.resources.podmodel import (
    ContainerPort,
    ContainerSpec,
    ContainerStatus,
    Pod,
    PodSpec,
    PodStatus,
    ResourceRequirements,
)

_NOTHING: Final[Amounts] = frozendict()
_NO_RESOURCES: Final = ResourceRequirements()
_NO_STATUS: Final = ContainerStatus()
# A nominal-size annotation must stay below these limits. That for CPU is the same as in the Sandbox CRD.
_MAX_CPU_MILLICORES: Final = 100_000_000
_MAX_MEMORY_BYTES: Final = 2**50


class PodSpecError(SandberthError):
    """A pod spec whose requests cannot be computed; the text names the field or the quantity."""


def pod_requests(spec: PodSpec, status: PodStatus) -> Requests:
    return effective_requests(_shape(spec, status))


def spec_requests(spec: Mapping[str, Any]) -> Requests:
    """Return the effective request of a pod spec before the server has seen it. Raises PodSpecError."""
    try:
        return pod_requests(msgspec.convert(spec, PodSpec), PodStatus())
    except msgspec.ValidationError as error:
        raise PodSpecError(describe_mismatch(error, spec)) from error
    except QuantityError as error:
        raise PodSpecError(str(error)) from error


def pod_limits(spec: PodSpec) -> Requests:
    """Return a Pod's total limits, which are summed by the same rules as its requests."""

    def only_limits(containers: Iterable[ContainerResources]) -> list[ContainerResources]:
        return [ContainerResources(limits=each.limits, is_sidecar=each.is_sidecar) for each in containers]

    shape = _shape(spec, PodStatus())
    main = only_limits(shape.containers)
    init = only_limits(shape.init_containers)
    return effective_requests(PodShape(main, init, requests=shape.limits, overhead=shape.overhead))


def is_memory_unlimited(pod: Pod) -> bool:
    return lacks_memory_limit(_shape(pod.spec, pod.status))


def spec_nominal(spec: Mapping[str, Any], requests: Requests, declared: Resources) -> Resources:
    """Return the size with which a Pod will count, if `spec_requests` has accepted its spec."""
    if _is_surely_within_limits(declared, requests):
        return declared
    return within_limits(declared, _shape(msgspec.convert(spec, PodSpec), PodStatus()))


def annotated_size(pod: Pod, default: Resources) -> Resources:
    """Return the size in a Pod's annotations. `default` replaces a missing or invalid one."""
    cpu, memory = _annotated_amounts(pod)
    return Resources(
        default.cpu_millicores if cpu is None else cpu,
        default.memory_bytes if memory is None else memory,
    )


def nominal_of(pod: Pod, requests: Requests, default: Resources) -> Resources:
    """Like `annotated_size`, but an annotation counts only up to the Pod's limits."""
    cpu, memory = _annotated_amounts(pod)
    size = Resources(cpu or 0, memory or 0)
    if not _is_surely_within_limits(size, requests):
        size = within_limits(size, _shape(pod.spec, pod.status))
    return Resources(
        default.cpu_millicores if cpu is None else size.cpu_millicores,
        default.memory_bytes if memory is None else size.memory_bytes,
    )


def _annotated_amounts(pod: Pod) -> tuple[int | None, int | None]:
    annotations = pod.metadata.annotations or {}
    cpu = _parse_amount(annotations.get(names.NOMINAL_CPU_ANNOTATION), cpu_millicores, below=_MAX_CPU_MILLICORES)
    memory = _parse_amount(annotations.get(names.NOMINAL_MEMORY_ANNOTATION), whole_bytes, below=_MAX_MEMORY_BYTES)
    return cpu, memory


def _is_surely_within_limits(size: Resources, requests: Requests) -> bool:
    """Recognize the usual case without adding up the containers again."""
    memory_limit = requests.memory_bytes + requests.memory_burst_bytes
    return size.cpu_millicores <= requests.cpu_limit_millicores and size.memory_bytes <= memory_limit


def _parse_amount(text: str | None, parse: Callable[[str], int], *, below: int) -> int | None:
    """Parse a quantity from an annotation. Return None if it is missing, invalid or out of range."""
    if text is None:
        return None
    try:
        amount = parse(text)
    except QuantityError:
        return None
    return amount if 0 <= amount < below else None


def _shape(spec: PodSpec, status: PodStatus) -> PodShape:
    statuses = _statuses_with_resources(status)
    desired = spec.resources or _NO_RESOURCES
    allocated = _NOTHING
    actual = status.resources or _NO_RESOURCES
    if status.resources is not None:
        allocated = status.allocated_resources or _NOTHING
    return PodShape(
        containers=[_container(container, statuses) for container in spec.containers],
        init_containers=[_container(container, statuses) for container in spec.init_containers or ()],
        requests=desired.requests or _NOTHING,
        limits=desired.limits or _NOTHING,
        allocated=allocated,
        actual=actual.requests or _NOTHING,
        actual_limits=actual.limits or _NOTHING,
        overhead=spec.overhead or _NOTHING,
        host_network=bool(spec.host_network),
        resize_is_infeasible=any(
            condition.type == "PodResizePending" and condition.reason == "Infeasible"
            for condition in status.conditions or ()
        ),
    )


def _statuses_with_resources(status: PodStatus) -> dict[str, ContainerStatus]:
    """Return the statuses that show their container's actual resources, by the container's name."""
    main = status.container_statuses or []
    init = status.init_container_statuses or []
    return {container.name: container for container in main + init if container.resources is not None}


def _container(spec: ContainerSpec, statuses: Mapping[str, ContainerStatus]) -> ContainerResources:
    desired = spec.resources or _NO_RESOURCES
    status = statuses.get(spec.name, _NO_STATUS)
    actual = status.resources or _NO_RESOURCES
    return ContainerResources(
        requests=desired.requests or _NOTHING,
        limits=desired.limits or _NOTHING,
        allocated=status.allocated_resources or _NOTHING,
        actual=actual.requests or _NOTHING,
        actual_limits=actual.limits or _NOTHING,
        ports=tuple(map(_port, spec.ports or ())),
        is_sidecar=spec.restart_policy == "Always",
    )


def _port(port: ContainerPort) -> RequestedPort:
    return RequestedPort(port.container_port, port.host_port or 0, port.protocol or "TCP", port.host_ip or "")
