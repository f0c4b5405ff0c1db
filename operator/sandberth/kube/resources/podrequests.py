"""Reads a Pod's requests, limits and nominal size."""

from collections.abc import Callable, Iterable, Mapping
from types import MappingProxyType
from typing import Any, Final

import msgspec

from sandberth.core.errors import SandberthError
from sandberth.core.quantity import QuantityError, cpu_millicores, whole_bytes
from sandberth.core.requests import Amounts, Container, PodShape, Port, effective_requests
from sandberth.core.resources import Requests, Resources
from sandberth.kube import names
from sandberth.kube.resources.mismatch import describe_mismatch
from sandberth.kube.resources.podmodel import (
    ContainerPort,
    ContainerSpec,
    ContainerStatus,
    PodSpec,
    PodStatus,
)

_NOTHING: Final[Amounts] = MappingProxyType({})
# A Pod's nominal-CPU annotation may state at most this many millicores, the same limit as in the Sandbox CRD.
_MAX_CPU: Final = 100_000_000
_MAX_MEMORY: Final = 2**50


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

    def only_limits(containers: Iterable[Container]) -> list[Container]:
        return [Container(limits=each.limits, is_sidecar=each.is_sidecar) for each in containers]

    shape = _shape(spec, PodStatus())
    main = only_limits(shape.containers)
    init = only_limits(shape.init_containers)
    return effective_requests(PodShape(main, init, requests=shape.limits, overhead=shape.overhead))


def nominal_of(annotations: Mapping[str, str], requested: Resources) -> Resources:
    """Return the CPU and memory in a Pod's nominal-size annotations. Missing or invalid ones default to `requested`."""
    return Resources(
        _amount(cpu_millicores, annotations.get(names.NOMINAL_CPU_ANNOTATION), _MAX_CPU, requested.cpu_millicores),
        _amount(whole_bytes, annotations.get(names.NOMINAL_MEMORY_ANNOTATION), _MAX_MEMORY, requested.memory_bytes),
    )


def _amount(parse: Callable[[str], int], text: str | None, below: int, otherwise: int) -> int:
    """Parse a quantity from an annotation. Return `otherwise` if it is missing, invalid or out of range."""
    if text is None:
        return otherwise
    try:
        amount = parse(text)
    except QuantityError:
        return otherwise
    return amount if 0 <= amount < below else otherwise


def _shape(spec: PodSpec, status: PodStatus) -> PodShape:
    statuses = {
        container.name: container
        for group in (status.container_statuses, status.init_container_statuses)
        for container in group or ()
        if container.resources is not None
    }
    level = spec.resources
    actual = status.resources
    return PodShape(
        containers=[_container(container, statuses) for container in spec.containers],
        init_containers=[_container(container, statuses) for container in spec.init_containers or ()],
        requests=level.requests or _NOTHING if level else _NOTHING,
        limits=level.limits or _NOTHING if level else _NOTHING,
        allocated=status.allocated_resources or _NOTHING if actual else _NOTHING,
        actual=actual.requests or _NOTHING if actual else _NOTHING,
        overhead=spec.overhead or _NOTHING,
        host_network=bool(spec.host_network),
        resize_is_infeasible=any(
            condition.type == "PodResizePending" and condition.reason == "Infeasible"
            for condition in status.conditions or ()
        ),
    )


def _container(spec: ContainerSpec, statuses: Mapping[str, ContainerStatus]) -> Container:
    wanted = spec.resources
    status = statuses.get(spec.name)
    actual = status.resources if status else None
    return Container(
        requests=wanted.requests or _NOTHING if wanted else _NOTHING,
        limits=wanted.limits or _NOTHING if wanted else _NOTHING,
        allocated=status.allocated_resources or _NOTHING if status else _NOTHING,
        actual=actual.requests or _NOTHING if actual else _NOTHING,
        ports=tuple(map(_port, spec.ports or ())),
        is_sidecar=spec.restart_policy == "Always",
    )


def _port(port: ContainerPort) -> Port:
    return Port(port.container_port, port.host_port or 0, port.protocol or "TCP", port.host_ip or "")
