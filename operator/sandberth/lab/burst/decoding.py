"""Decodes only the fields of Pods and other objects that the benchmark needs, to keep its CPU use low."""

from collections.abc import Mapping
from typing import Any

import msgspec

from sandberth.core.quantity import QuantityError, cpu_millicores
from sandberth.kube import names
from sandberth.lab.burst.recorder import SeenObject, SeenPod


class _Slim(msgspec.Struct, rename="camel", gc=False):
    pass


class _Owner(_Slim):
    uid: str


class _Metadata(_Slim):
    uid: str
    name: str
    namespace: str = ""
    resource_version: str = "0"
    annotations: dict[str, str] | None = None
    owner_references: list[_Owner] | None = None


class _Resources(_Slim):
    requests: dict[str, str | int | float] | None = None


class _Container(_Slim):
    resources: _Resources | None = None


class _PodSpec(_Slim):
    node_name: str = ""
    containers: list[_Container] = []
    resources: _Resources | None = None


class _Condition(_Slim):
    type: str
    status: str = ""


class _PodStatus(_Slim):
    phase: str = ""
    conditions: list[_Condition] | None = None


class _Pod(_Slim):
    metadata: _Metadata
    spec: _PodSpec
    status: _PodStatus = msgspec.field(default_factory=_PodStatus)


class _Object(_Slim):
    metadata: _Metadata
    status: Any = None


_PODS = msgspec.json.Decoder(_Pod)
_OBJECTS = msgspec.json.Decoder(_Object)


def decode_pod(content: bytes) -> SeenPod:
    """Decode the fields of a Pod that the benchmark needs. Raises msgspec.MsgspecError for invalid JSON."""
    pod = _PODS.decode(content)
    metadata = pod.metadata
    status = pod.status
    return SeenPod(
        uid=metadata.uid,
        namespace=metadata.namespace,
        name=metadata.name,
        resource_version=int(metadata.resource_version),
        owners=tuple(owner.uid for owner in metadata.owner_references or ()),
        node=pod.spec.node_name,
        running=status.phase == "Running",
        ready=any(each.type == "Ready" and each.status == "True" for each in status.conditions or ()),
        millicores=_millicores(metadata.annotations or {}, pod.spec),
    )


def decode_object(content: bytes) -> SeenObject:
    """Decode the identity and status of any object. Raises msgspec.MsgspecError for invalid JSON."""
    seen = _OBJECTS.decode(content)
    metadata = seen.metadata
    return SeenObject(metadata.uid, metadata.namespace, metadata.name, int(metadata.resource_version), seen.status)


def _millicores(annotations: Mapping[str, str], spec: _PodSpec) -> int:
    """Return the Pod's CPU size from its nominal-size annotation, its Pod-level request, or its containers."""
    nominal = annotations.get(names.NOMINAL_CPU_ANNOTATION)
    if nominal is not None:
        return _parsed(nominal)
    if spec.resources is not None and "cpu" in (spec.resources.requests or {}):
        return _parsed((spec.resources.requests or {})["cpu"])
    return sum(
        _parsed((container.resources.requests or {}).get("cpu", 0))
        for container in spec.containers
        if container.resources is not None
    )


def _parsed(quantity: str | float) -> int:
    try:
        return cpu_millicores(quantity)
    except QuantityError:
        return 0
