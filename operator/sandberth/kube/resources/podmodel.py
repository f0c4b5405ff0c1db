"""Models of the Pod fields that Sandberth reads. Decoding skips all other fields."""

from typing import Any

import msgspec

Quantities = dict[str, str | int | float]


class Slim(msgspec.Struct, rename="camel", gc=False):
    """The base of models that decode only some fields of an object. A field that may be null is `| None`."""


class OwnerReference(Slim):
    """An object's owner. At most one owner is its controller."""

    uid: str = ""
    kind: str = ""
    name: str = ""
    api_version: str = ""
    controller: bool | None = None


class Metadata(Slim):
    """The part of an object's metadata that is read."""

    name: str = ""
    namespace: str = ""
    uid: str = ""
    resource_version: str = "0"
    creation_timestamp: str | None = None
    deletion_timestamp: str | None = None
    labels: dict[str, str] | None = None
    annotations: dict[str, str] | None = None
    owner_references: list[OwnerReference] | None = None


class ResourceRequirements(Slim):
    """Requests and limits of a container or of a pod."""

    requests: Quantities | None = None
    limits: Quantities | None = None


class ContainerPort(Slim):
    """One port of a container."""

    container_port: int = 0
    host_port: int | None = None
    protocol: str | None = None
    host_ip: str | None = msgspec.field(default=None, name="hostIP")


class ContainerSpec(Slim):
    """A container or init container."""

    name: str = ""
    image: str | None = None
    command: Any = None
    args: Any = None
    working_dir: Any = None
    resources: ResourceRequirements | None = None
    ports: list[ContainerPort] | None = None
    restart_policy: str | None = None
    security_context: Any = None


class PodSpec(Slim):
    """The fields that Sandberth reads from the spec of a Pod or a Pod template."""

    containers: list[ContainerSpec]
    init_containers: list[ContainerSpec] | None = None
    node_name: str | None = None
    resources: ResourceRequirements | None = None
    overhead: Quantities | None = None
    host_network: bool | None = None
    scheduler_name: str | None = None
    priority: int | None = None
    priority_class_name: str | None = None
    runtime_class_name: str | None = None
    service_account_name: str | None = None
    security_context: Any = None
    affinity: Any = None
    image_pull_secrets: Any = None


class Waiting(Slim):
    """Why a container does not run yet."""

    reason: str = ""
    message: str = ""


class Running(Slim):
    """The state of a running container."""

    started_at: str | None = None


class Terminated(Slim):
    """How a container ended."""

    exit_code: int = 0
    reason: str = ""
    message: str = ""
    started_at: str | None = None
    finished_at: str | None = None


class ContainerState(Slim):
    """The state of a container. At most one of `waiting`, `running` and `terminated` is set."""

    waiting: Waiting | None = None
    running: Running | None = None
    terminated: Terminated | None = None


class ContainerStatus(Slim):
    """The status of one container."""

    name: str = ""
    restart_count: int = 0
    state: ContainerState | None = None
    last_state: ContainerState | None = None
    allocated_resources: Quantities | None = None
    resources: ResourceRequirements | None = None


class Condition(Slim):
    """One condition of a pod."""

    type: str = ""
    status: str = ""
    reason: str | None = None
    message: str | None = None


class PodAddress(Slim):
    """One IP address of a pod."""

    ip: str = ""


class PodStatus(Slim):
    """The part of a pod's status that is read."""

    phase: str = "Pending"
    reason: str = ""
    message: str = ""
    pod_ip: str = msgspec.field(default="", name="podIP")
    pod_ips: list[PodAddress] | None = msgspec.field(default=None, name="podIPs")
    nominated_node_name: str = ""
    start_time: str | None = None
    conditions: list[Condition] | None = None
    container_statuses: list[ContainerStatus] | None = None
    init_container_statuses: list[ContainerStatus] | None = None
    allocated_resources: Quantities | None = None
    resources: ResourceRequirements | None = None


class Pod(Slim):
    """The fields of a Pod that Sandberth reads."""

    metadata: Metadata
    spec: PodSpec
    status: PodStatus = msgspec.field(default_factory=PodStatus)
