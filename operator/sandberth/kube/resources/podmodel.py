"""Models of the Pod fields that Sandberth reads. Decoding skips all other fields."""

from typing import Any

import msgspec

Quantities = dict[str, str | int | float]


class Slim(msgspec.Struct, rename="camel", gc=False):
    """The base of models that decode only some fields of an object. A field that may be null is `| None`."""


class PodOwner(Slim):
    """An object's owner. At most one owner is its controller."""

    uid: str = ""
    kind: str = ""
    name: str = ""
    api_version: str = ""
    controller: bool | None = None


class PodMetadata(Slim):
    name: str = ""
    namespace: str = ""
    uid: str = ""
    resource_version: str = "0"
    creation_timestamp: str | None = None
    deletion_timestamp: str | None = None
    deletion_grace_period_seconds: int | None = None
    labels: dict[str, str] | None = None
    annotations: dict[str, str] | None = None
    owner_references: list[PodOwner] | None = None


class ResourceRequirements(Slim):
    requests: Quantities | None = None
    limits: Quantities | None = None


class ContainerPort(Slim):
    container_port: int = 0
    host_port: int | None = None
    protocol: str | None = None
    host_ip: str | None = msgspec.field(default=None, name="hostIP")


class ExitCodes(Slim):
    operator: str = ""
    values: list[int] | None = None


class RestartRule(Slim):
    exit_codes: ExitCodes | None = None


class ContainerSpec(Slim):
    name: str = ""
    image: str | None = None
    image_pull_policy: Any = None
    command: Any = None
    args: Any = None
    working_dir: Any = None
    resources: ResourceRequirements | None = None
    ports: list[ContainerPort] | None = None
    restart_policy: str | None = None
    restart_policy_rules: list[RestartRule] | None = None
    security_context: Any = None


class DnsConfig(Slim):
    nameservers: list[str] | None = None


class PodSpec(Slim):
    containers: list[ContainerSpec]
    init_containers: list[ContainerSpec] | None = None
    node_name: str | None = None
    restart_policy: str | None = None
    termination_grace_period_seconds: int | None = None
    resources: ResourceRequirements | None = None
    overhead: Quantities | None = None
    host_network: bool | None = None
    dns_config: DnsConfig | None = None
    scheduler_name: str | None = None
    priority: int | None = None
    priority_class_name: str | None = None
    runtime_class_name: str | None = None
    service_account_name: str | None = None
    security_context: Any = None
    affinity: Any = None
    node_selector: Any = None
    tolerations: Any = None
    os: Any = None
    scheduling_gates: Any = None
    image_pull_secrets: Any = None


class Waiting(Slim):
    reason: str = ""
    message: str = ""


class Running(Slim):
    started_at: str | None = None


class Terminated(Slim):
    exit_code: int = 0
    reason: str = ""
    message: str = ""
    started_at: str | None = None
    finished_at: str | None = None
    container_id: str = msgspec.field(default="", name="containerID")


class ContainerState(Slim):
    """The state of a container. At most one of `waiting`, `running` and `terminated` is set."""

    waiting: Waiting | None = None
    running: Running | None = None
    terminated: Terminated | None = None


class ContainerStatus(Slim):
    name: str = ""
    ready: bool = False
    started: bool | None = None
    restart_count: int = 0
    state: ContainerState | None = None
    last_state: ContainerState | None = None
    allocated_resources: Quantities | None = None
    resources: ResourceRequirements | None = None


class PodCondition(Slim):
    type: str = ""
    status: str = ""
    reason: str | None = None
    message: str | None = None
    last_transition_time: str | None = None


class PodAddress(Slim):
    ip: str = ""


class PodStatus(Slim):
    phase: str = "Pending"
    reason: str = ""
    message: str = ""
    pod_ip: str = msgspec.field(default="", name="podIP")
    pod_ips: list[PodAddress] | None = msgspec.field(default=None, name="podIPs")
    nominated_node_name: str = ""
    start_time: str | None = None
    conditions: list[PodCondition] | None = None
    container_statuses: list[ContainerStatus] | None = None
    init_container_statuses: list[ContainerStatus] | None = None
    allocated_resources: Quantities | None = None
    resources: ResourceRequirements | None = None


class Pod(Slim):
    metadata: PodMetadata
    spec: PodSpec
    status: PodStatus = msgspec.field(default_factory=PodStatus)
