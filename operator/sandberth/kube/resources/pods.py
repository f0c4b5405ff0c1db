"""Pods, reduced to the fields that Sandberth uses.

The cache keeps `PodFacts`, without labels, annotations or containers. Pods produce the most events, so this module and
`sandberth.kube.resources.podmodel` stay slim.
"""

import re
import sys
from collections.abc import Callable, Iterable, Mapping
from types import MappingProxyType
from typing import Any, Final

import msgspec

from sandberth.core.errors import SandberthError
from sandberth.core.nodes.images import full_names
from sandberth.core.quantity import QuantityError, cpu_millicores, whole_bytes
from sandberth.core.requests import Amounts, Container, PodShape, Port, effective_requests
from sandberth.core.resources import Requests, Resources
from sandberth.kube import names
from sandberth.kube.names import Network
from sandberth.kube.resources.mismatch import describe_mismatch
from sandberth.kube.resources.network import network_of
from sandberth.kube.resources.podexits import FinalExit, final_exits
from sandberth.kube.resources.podmodel import (
    Condition,
    ContainerPort,
    ContainerSpec,
    ContainerStatus,
    Metadata,
    OwnerReference,
    Pod,
    PodSpec,
    PodStatus,
    Terminated,
    Waiting,
)
from sandberth.kube.resources.podterms import PodTerm, anti_affinity_terms, full_node_term

_NO_KEYS: Final[frozenset[str]] = frozenset()
_NOTHING: Final[Amounts] = MappingProxyType({})
# A Pod's nominal-CPU annotation may state at most this many millicores, the same limit as in the Sandbox CRD.
_MAX_CPU: Final = 100_000_000
_MAX_MEMORY: Final = 2**50
# Placement considers at most this many images of one Pod, so that a Pod with many containers cannot slow it down.
_MOST_IMAGES: Final = 16
_TERMINAL: Final = frozenset({"Succeeded", "Failed"})
_EARLIER_ROOT_CAPABILITIES: Final[dict[str, Any]] = {
    "add": ["CHOWN", "DAC_OVERRIDE", "FOWNER", "SETGID", "SETUID"],
    "drop": ["ALL"],
}
ORDINARY_WAITS: Final = frozenset({"ContainerCreating", "PodInitializing", ""})
# A container has one of these exit reasons if containerd found it dead after a node restart, or the kubelet did not
# find it. Its exit code is then a placeholder.
UNSEEN_EXITS: Final = frozenset({names.MADE_UP_EXIT, "Unknown"})
REJECTED: Final = "Pod was rejected: "  # How a kubelet begins the message of a Pod that it does not admit.
HIDDEN_REJECTION: Final = ("Rejected", f"{REJECTED}its kubelet restarted, and did not admit it again")
NO_PLATFORM: Final = re.compile(
    "no match for platform|no matching manifest|no image found in (manifest list|image index)"
)
# A container waits for one of these reasons after a failure that another node may not have.
_FAILED_WAITS: Final = frozenset(
    {
        *("ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "RegistryUnavailable", "ImageInspectError"),
        *("CreateContainerError", "RunContainerError"),
    }
)


class PodSpecError(SandberthError):
    """A pod spec whose requests cannot be computed; the text names the field or the quantity."""


class Warm(msgspec.Struct, frozen=True):
    """The cached details of a warm Pod that no Sandbox has claimed yet."""

    pool_uid: str
    pool_name: str
    digest: str
    # Whether the warm Pod waits to be given the command of the Sandbox that takes it (`start: OnClaim`).
    on_claim: bool
    limits: Requests  # The Pod's resource limits, as a ResourceQuota counts them.
    # A hash of the Pod's security contexts, service account, images, runtime class, priority and network. It is
    # compared with that of a dry-run Pod, to detect that a new Pod would now get other values.
    identity: int = 0
    is_non_root: bool = False
    priority_class: str = ""
    restarted_at: str = ""


class Claimed(msgspec.Struct, frozen=True):
    """The cached details of a warm Pod that a Sandbox has claimed."""

    sandbox_name: str
    pool_name: str
    needs_resync: bool
    at: str | None = None  # Earlier releases did not record it.


class Unbound(msgspec.Struct, frozen=True):
    """The cached details of a Pod that waits for the operator to bind it, as admission has made them."""

    node_rules: dict[str, Any]  # The fields of its spec that select nodes.
    gates: tuple[str, ...]
    source: str
    asks_for_node: bool  # Whether it is marked as unschedulable.


class PodFacts(msgspec.Struct, frozen=True):
    """The cached fields of one version of a Pod. A missing string is "", or None where its absence matters.

    `owner_uid` is None unless a Sandbox controls the pod, `attempt_id` unless a Sandbox or a pool does. `ran` says that
    the status shows a run of any container, and `main_ran` of one that is no init container. Timestamps are strings, as
    the API server sends them.
    """

    uid: str
    name: str
    namespace: str
    resource_version: int
    # The node that the Pod is bound to. For an unbound Pod, it is the node that the operator chose (a Sandbox's Pod) or
    # that preemption nominated (other Pods). It is "" if there is no such node.
    node_name: str
    # The UID of the Node that the operator chose. It is "" if a scheduler has bound the Pod elsewhere instead.
    node_uid: str
    attempt_id: str | None
    owner_uid: str | None
    # The Pod's nominal size, read from the operator's annotations or else from the Pod's effective requests.
    nominal: Resources
    generation: int | None  # The generation of the Sandbox when this Pod was built from it.
    requests: Requests
    phase: str
    deleting: bool
    created_at: str
    pod_ip: str
    ready: bool
    reason: str
    message: str
    started_at: str | None  # The earliest known start time of the Pod's current containers.
    finished_at: str | None  # When the last container ended, if the Pod is in a terminal phase.
    restarts: int
    waiting_reason: str
    waiting_message: str
    ran: bool
    exit_code: int | None  # The first non-zero exit code among the containers, if there is one.
    exit_reason: str
    exit_message: str
    disruption: str | None  # The reason why the Pod is being evicted or was evicted.
    disruption_message: str = ""
    main_ran: bool = False
    # Whether the Pod has succeeded and a container has an ephemeral-storage limit. Such a Pod may in fact have been
    # evicted for exceeding the limit, which only an Event shows.
    limits_disk: bool = False
    bound: bool = True
    exit_container: str = ""  # The name of the container that `exit_code` comes from, or "" if the Pod has only one.
    # A description of the containers that have ended while the Pod still runs, or "" in a terminal phase.
    ended: str = ""
    unschedulable: str | None = None  # kube-scheduler's message if it found no node for the Pod.
    warm: Warm | None = None
    claimed: Claimed | None = None
    unbound: Unbound | None = None
    spec_digest: str = ""  # A digest of the Sandbox spec that this Pod was built from.
    images: tuple[str, ...] = ()
    priority: int = 0
    # The node that preemption nominated for the unbound Pod, if it differs from the field `node_name` above. That
    # happens if the operator chose one node and kube-scheduler nominated another.
    nominated_node: str = ""
    is_preempting: bool = False  # kube-scheduler is evicting other Pods for it.
    repelled_keys: frozenset[str] = frozenset()  # The label keys by which the Pod's anti-affinity selects other Pods.
    is_ownerless_warm: bool = False  # Whether this is a warm Pod that no pool owns, as after a restore from backup.
    network: Network = Network.OPEN
    # Why the node could not start a container. `control/nodes/stuckpods.py` adds the causes that only Events show.
    start_failure: str = ""
    start_hash: int = 0  # A hash of what decides whether the Pod can start, or 0 if it uses the host's network.
    exits: tuple[FinalExit, ...] = ()  # Only for a Sandbox's Pod.
    # The next two are set by `control/sandboxes/history.py`, which knows the containers that a Sandbox asked for.
    ended_by_itself: bool = False  # They had all ended before anybody told the Pod to stop.
    has_sidecar_left: bool = False  # They have all ended, so it counts as terminal, but its kubelet does not say so.
    ip_versions: tuple[int, ...] = ()  # 4 or 6 for each address that the network plugin gave the Pod.
    by_extender: bool = False  # Whether the Pod belongs to the scheduler that asks the extender.
    marks_full_node: bool = False
    full_node_term: PodTerm | None = None  # Its anti-affinity to such Pods.

    @property
    def controller_uid(self) -> str | None:
        return self.warm.pool_uid if self.warm else self.owner_uid

    @property
    def terminal(self) -> bool:
        """Whether the kubelet has permanently freed the pod's capacity."""
        return self.phase in _TERMINAL

    @property
    def workload(self) -> int:
        """A number that is equal for Pods which should start alike on every node, such as those of one Sandbox."""
        return hash((self.namespace, self.owner_uid, self.start_hash))

    @property
    def lacks_network(self) -> bool:
        """Whether the Pod's node has yet to set it up, as far as the status shows. Pulling an image looks the same."""
        is_waiting = self.bound and self.phase == "Pending" and self.waiting_reason in ORDINARY_WAITS
        return is_waiting and not self.ran and not self.pod_ip and self.exit_code is None

    @property
    def lacks_disk(self) -> bool:
        return "no space left on device" in self.start_failure.lower()

    def disowned(self) -> "PodFacts":
        node_name = self.node_name if self.bound else ""
        return msgspec.structs.replace(
            self,
            owner_uid=None,
            attempt_id=None,
            nominal=self.requests.size,
            node_name=node_name,
            claimed=None,
            unbound=None,
        )


_POD_DECODER = msgspec.json.Decoder(Pod)


def decode_pod(content: bytes) -> PodFacts:
    """Reduce a Pod in JSON to the fields that the cache keeps. Raises msgspec.MsgspecError or ValueError."""
    return pod_facts(_POD_DECODER.decode(content))


def convert_pod(document: Mapping[str, Any]) -> PodFacts:
    """Reduce a Pod that is already decoded, such as a create response, to the fields that the cache keeps."""
    return pod_facts(msgspec.convert(document, Pod))


def spec_images(spec: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the full names of the images in a pod spec that `spec_requests` has accepted."""
    return _images(msgspec.convert(spec, PodSpec))


def spec_requests(spec: Mapping[str, Any]) -> Requests:
    """Return the effective request of a pod spec before the server has seen it. Raises PodSpecError."""
    try:
        return effective_requests(_shape(msgspec.convert(spec, PodSpec), PodStatus()))
    except msgspec.ValidationError as error:
        raise PodSpecError(describe_mismatch(error, spec)) from error
    except QuantityError as error:
        raise PodSpecError(str(error)) from error


def pod_facts(pod: Pod) -> PodFacts:
    metadata = pod.metadata
    spec = pod.spec
    status = pod.status
    annotations = metadata.annotations or {}
    controller_uid, warm, claimed = _controller(metadata, spec)
    main = status.container_statuses or []
    every = [*(status.init_container_statuses or []), *main]
    waiting = _waiting(every)
    failed_name, failed = _failed(every, spec)
    requests = effective_requests(_shape(spec, status))
    conditions = {condition.type: condition for condition in status.conditions or ()}
    ready = conditions.get("Ready")
    disruption = conditions.get("DisruptionTarget")
    if disruption is not None and disruption.status != "True":
        disruption = None
    owner_uid = None if warm else controller_uid
    bound_to = spec.node_name or ""
    chosen = status.nominated_node_name if controller_uid is None else annotations.get(names.NODE_NAME_ANNOTATION, "")
    exits = () if status.phase in _TERMINAL else _exits(main)
    is_bound_elsewhere = bool(bound_to and chosen and bound_to != chosen)
    main_ran = any(map(_shows_run, main)) if main else status.phase in {"Running", "Succeeded"}
    reason = status.reason
    message = status.message
    if hides_rejection(status):
        reason, message = HIDDEN_REJECTION
    return PodFacts(
        uid=metadata.uid,
        name=metadata.name,
        namespace=sys.intern(metadata.namespace),
        resource_version=int(metadata.resource_version),
        node_name=sys.intern(bound_to or chosen),
        node_uid="" if is_bound_elsewhere else sys.intern(annotations.get(names.NODE_UID_ANNOTATION, "")),
        attempt_id=_attempt_id(controller_uid, metadata.labels or {}),
        owner_uid=owner_uid,
        warm=warm,
        claimed=claimed,
        unbound=None if bound_to or controller_uid is None else _unbound(pod, conditions.get("PodScheduled")),
        nominal=requests.size if controller_uid is None else nominal_of(annotations, requests.size),
        generation=_whole_number(annotations.get(names.GENERATION_ANNOTATION)),
        spec_digest=annotations.get(names.SPEC_ANNOTATION, ""),
        requests=requests,
        phase=sys.intern(status.phase),
        deleting=metadata.deletion_timestamp is not None,
        created_at=metadata.creation_timestamp or "",
        pod_ip=status.pod_ip,
        ready=ready is not None and ready.status == "True",
        reason=reason,
        message=message,
        started_at=_started_at(main) or (status.start_time if status.phase != "Pending" else None),
        finished_at=_finished_at(main) if status.phase in _TERMINAL else None,
        restarts=sum(container.restart_count for container in every),
        waiting_reason=waiting.reason if waiting else "",
        waiting_message=waiting.message if waiting else "",
        ran=main_ran or any(map(_shows_run, status.init_container_statuses or ())),
        main_ran=main_ran,
        exit_code=failed.exit_code if failed else None,
        exit_reason=failed.reason if failed else "",
        exit_message=failed.message if failed else "",
        disruption=None if disruption is None else disruption.reason or "",
        disruption_message="" if disruption is None else disruption.message or "",
        limits_disk=status.phase == "Succeeded" and _limits_disk(spec),
        exit_container=failed_name if len(every) > 1 else "",
        bound=bool(bound_to),
        ended=", ".join(f"{name} ended with exit code {how.exit_code}" for name, how in exits),
        exits=() if owner_uid is None else final_exits(pod, is_disrupted=disruption is not None),
        start_failure=next(filter(None, map(_start_failure, every)), ""),
        start_hash=0 if spec.host_network else _start_hash(spec),
        unschedulable=None if bound_to else _unschedulable(conditions.get("PodScheduled")),
        images=_images(spec),
        priority=spec.priority or 0,
        repelled_keys=_repelled_keys(spec),
        marks_full_node=names.NODE_FULL_LABEL in (metadata.labels or {}),
        full_node_term=full_node_term(spec.affinity, metadata.namespace) if spec.affinity else None,
        by_extender=spec.scheduler_name == names.SCHEDULER_NAME,
        is_ownerless_warm=not metadata.owner_references
        and {names.POOL_LABEL, names.WARM_LABEL} <= (metadata.labels or {}).keys(),
        network=network_of(metadata.labels or {}),
        ip_versions=() if spec.host_network else tuple(6 if ":" in each.ip else 4 for each in status.pod_ips or ()),
        is_preempting=not bound_to and bool(status.nominated_node_name),
        nominated_node="" if bound_to or status.nominated_node_name == chosen else status.nominated_node_name,
    )


def _unbound(pod: Pod, scheduled: Condition | None) -> Unbound | None:
    metadata = pod.metadata
    spec = pod.spec
    has_ended = metadata.deletion_timestamp is not None or pod.status.phase in _TERMINAL
    if spec.scheduler_name != names.UNBOUND_SCHEDULER_NAME or has_ended:
        return None
    rules = {"nodeSelector": spec.node_selector, "affinity": spec.affinity, "tolerations": spec.tolerations}
    return Unbound(
        node_rules={**rules, "os": spec.os},
        gates=tuple(gate["name"] for gate in spec.scheduling_gates or ()),
        source=(metadata.annotations or {}).get(names.SOURCE_ANNOTATION, ""),
        asks_for_node=scheduled is not None and scheduled.reason == "Unschedulable",
    )


def _limits_disk(spec: PodSpec) -> bool:
    resources = (each.resources for each in (*spec.containers, *(spec.init_containers or ())))
    return any(each is not None and "ephemeral-storage" in (each.limits or ()) for each in resources)


def _repelled_keys(spec: PodSpec) -> frozenset[str]:
    terms = anti_affinity_terms(spec.affinity, "", {}) if spec.affinity else []
    return _NO_KEYS.union(*(term.label_keys for term in terms)) if terms else _NO_KEYS


def _warm(owner: OwnerReference, metadata: Metadata, spec: PodSpec) -> Warm:
    labels = metadata.labels or {}
    annotations = metadata.annotations or {}
    containers = [
        (each.name, each.image, _with_current_capabilities(each.security_context))
        for each in (*spec.containers, *(spec.init_containers or ()))
    ]
    identity = (containers, spec.security_context, spec.service_account_name, spec.runtime_class_name, spec.priority)
    main_context = spec.containers[0].security_context if spec.containers else None
    return Warm(
        pool_uid=owner.uid,
        pool_name=owner.name,
        digest=labels.get(names.WARM_LABEL, ""),
        on_claim=names.PROGRAM_ANNOTATION in annotations,
        limits=_limits(spec),
        identity=hash(msgspec.json.encode((identity, network_of(labels)), order="sorted")),
        is_non_root=isinstance(main_context, dict) and main_context.get("runAsUser") == names.NON_ROOT_USER,
        priority_class=spec.priority_class_name or "",
        restarted_at=annotations.get(names.RESTARTED_ANNOTATION, ""),
    )


def _with_current_capabilities(context: Any) -> Any:
    """Treat root's capabilities in earlier releases as today's, so that warm Pods stay usable after an upgrade."""
    if isinstance(context, dict) and context.get("capabilities") == _EARLIER_ROOT_CAPABILITIES:
        return context | {"capabilities": _EARLIER_ROOT_CAPABILITIES | {"add": names.ROOT_CAPABILITIES}}
    return context


def _images(spec: PodSpec) -> tuple[str, ...]:
    containers = (*spec.containers, *(spec.init_containers or ()))
    return full_names([container.image for container in containers[:_MOST_IMAGES]])


def _unschedulable(scheduled: Condition | None) -> str | None:
    if scheduled is None or scheduled.status != "False":
        return None
    return scheduled.message or scheduled.reason or "no cause is given"


def _controller(metadata: Metadata, spec: PodSpec) -> tuple[str | None, Warm | None, Claimed | None]:
    """Return the UID of the Sandbox or pool that controls a pod, and how the pod relates to a pool."""
    owner = next((reference for reference in metadata.owner_references or () if reference.controller), None)
    if owner is None or owner.api_version.partition("/")[0] != names.GROUP:
        return None, None, None
    labels = metadata.labels or {}
    annotations = metadata.annotations or {}
    if owner.kind == names.SANDBOXPOOL_KIND:
        return owner.uid, _warm(owner, metadata, spec), None
    if owner.kind != names.SANDBOX_KIND:
        return None, None, None
    if annotations.get(names.CLAIMED_ANNOTATION) == metadata.uid:
        claimed = Claimed(
            sandbox_name=owner.name,
            pool_name=labels.get(names.POOL_LABEL, ""),
            needs_resync=names.RESYNC_ANNOTATION in annotations,
            at=annotations.get(names.CLAIMED_AT_ANNOTATION),
        )
        return owner.uid, None, claimed
    # A Pod that started cold has its Sandbox's name. With another name, somebody has copied the Pod along with its
    # owner reference, and the copy must not count as the Sandbox's Pod.
    return owner.uid if owner.name == metadata.name else None, None, None


def _limits(spec: PodSpec) -> Requests:
    """Return a Pod's total limits, which are summed by the same rules as its requests."""

    def only_limits(containers: Iterable[Container]) -> list[Container]:
        return [Container(limits=each.limits, is_sidecar=each.is_sidecar) for each in containers]

    shape = _shape(spec, PodStatus())
    main = only_limits(shape.containers)
    init = only_limits(shape.init_containers)
    return effective_requests(PodShape(main, init, requests=shape.limits, overhead=shape.overhead))


def _attempt_id(owner_uid: str | None, labels: Mapping[str, str]) -> str | None:
    # Any Pod author can set the attempt label, so accept it only if it starts with the UID of the Pod's owner.
    attempt_id = labels.get(names.ATTEMPT_LABEL)
    return attempt_id if owner_uid and attempt_id and attempt_id.startswith(f"{owner_uid}.") else None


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


def _whole_number(text: str | None) -> int | None:
    return int(text) if text and len(text) < 20 and text.isascii() and text.isdecimal() else None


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


def _waiting(containers: Iterable[ContainerStatus]) -> Waiting | None:
    """Return the first waiting state with an informative reason, else the first waiting state."""
    waits = [item.state.waiting for item in containers if item.state and item.state.waiting]
    informative = (wait for wait in waits if wait.reason not in ORDINARY_WAITS)
    return next(informative, waits[0] if waits else None)


def _failed(containers: Iterable[ContainerStatus], spec: PodSpec) -> tuple[str, Terminated | None]:
    """Return the first container that failed. Sidecars come last, because the kubelet kills them when another ends."""
    if sidecars := {each.name for each in spec.init_containers or () if each.restart_policy == "Always"}:
        containers = sorted(containers, key=lambda each: each.name in sidecars)
    for container in containers:
        ended = container.state.terminated if container.state else None
        if ended is not None and ended.exit_code != 0:
            return container.name, ended
    return "", None


def _exits(containers: Iterable[ContainerStatus]) -> tuple[tuple[str, Terminated], ...]:
    return tuple((item.name, item.state.terminated) for item in containers if item.state and item.state.terminated)


def _last_exit(container: ContainerStatus) -> Terminated | None:
    state = container.state
    last = container.last_state
    if state is not None and (state.running or state.terminated):
        return state.terminated
    return None if last is None else last.terminated


def _shows_run(container: ContainerStatus) -> bool:
    """Return whether a container's program may have run. The status does not say how all earlier restarts went."""
    if container.restart_count > 0 or (container.state is not None and container.state.running is not None):
        return True
    ended = _last_exit(container)
    if ended is not None and ended.reason == names.MADE_UP_EXIT:
        return bool(
            ended.container_id or ended.started_at or (container.last_state and container.last_state.terminated)
        )
    return ended is not None and ended.reason not in names.START_ERRORS


def hides_rejection(status: PodStatus) -> bool:
    """Return whether a Pod that seems to have succeeded was in fact rejected and stopped by a restarted kubelet.

    After exit code 0 the kubelet drops the reason. But the rejection has erased the conditions, so that the Pod now
    seems to have been initialized after its program began. Otherwise only a sidecar can cause that order.
    """
    if status.phase != "Succeeded" or status.reason:
        return False
    began = _started_at(status.container_statuses or ())
    if began is None or (_finished_at(status.init_container_statuses or ()) or "") > began:
        return False
    return any(
        each.type == "Initialized" and (each.last_transition_time or "") > began for each in status.conditions or ()
    )


def _start_failure(container: ContainerStatus) -> str:
    if (ended := _last_exit(container)) is not None and ended.reason in names.START_ERRORS:
        return f"{ended.reason}: {ended.message}".rstrip(": ")
    waiting = container.state.waiting if container.state else None
    # In a burst the kubelet postpones pulls with the error "pull QPS exceeded".
    if waiting is not None and waiting.reason in _FAILED_WAITS and "QPS exceeded" not in waiting.message:
        return f"{waiting.reason}: {waiting.message}".rstrip(": ")
    return ""


def _start_hash(spec: PodSpec) -> int:
    """Leave out arguments and variables, which often differ between Pods that start alike."""
    containers = [
        (
            each.image,
            each.image_pull_policy,
            _program(each.command or each.args),
            each.working_dir,
            each.security_context,
            _limits_of(each),
        )
        for each in (*spec.containers, *(spec.init_containers or ()))
    ]
    pod = (spec.security_context, spec.runtime_class_name, spec.service_account_name, spec.image_pull_secrets)
    return hash(msgspec.json.encode((containers, pod), order="sorted"))


def _limits_of(container: ContainerSpec) -> Any:
    return container.resources and container.resources.limits


def _program(words: Any) -> Any:
    return words[:1] if isinstance(words, list) else words


def _started_at(containers: Iterable[ContainerStatus]) -> str | None:
    runs = (item.state.running or item.state.terminated for item in containers if item.state)
    starts = (run.started_at for run in runs if run)
    return min((start for start in starts if start), default=None)


def _finished_at(containers: Iterable[ContainerStatus]) -> str | None:
    ends = (item.state.terminated.finished_at for item in containers if item.state and item.state.terminated)
    return max((end for end in ends if end), default=None)
