"""Reduces a Pod from the API server to the `PodFacts` that the cache keeps."""

import sys
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from sandberth.core.nodes.images import full_names
from sandberth.kube import names
from sandberth.kube.resources.network import network_of
from sandberth.kube.resources.podexits import final_exits
from sandberth.kube.resources.podmodel import (
    Condition,
    ContainerSpec,
    Metadata,
    OwnerReference,
    Pod,
    PodSpec,
)
from sandberth.kube.resources.podrequests import nominal_of, pod_limits, pod_requests
from sandberth.kube.resources.pods import TERMINAL_PHASES, Claimed, PodFacts, Unbound, Warm
from sandberth.kube.resources.podstatus import (
    HIDDEN_REJECTION,
    container_exits,
    finished_at,
    first_failed,
    first_waiting,
    hides_rejection,
    shows_run,
    start_failure,
    started_at,
)
from sandberth.kube.resources.podterms import anti_affinity_terms, full_node_term

_NO_KEYS: Final[frozenset[str]] = frozenset()
# Placement considers at most this many images of one Pod, so that a Pod with many containers cannot slow it down.
_MAX_IMAGES: Final = 16
_EARLIER_ROOT_CAPABILITIES: Final[dict[str, Any]] = {
    "add": ["CHOWN", "DAC_OVERRIDE", "FOWNER", "SETGID", "SETUID"],
    "drop": ["ALL"],
}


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


def pod_facts(pod: Pod) -> PodFacts:
    metadata = pod.metadata
    spec = pod.spec
    status = pod.status
    annotations = metadata.annotations or {}
    controller_uid, warm, claimed = _controller(metadata, spec)
    main = status.container_statuses or []
    every = [*(status.init_container_statuses or []), *main]
    waiting = first_waiting(every)
    failed_name, failed = first_failed(every, spec)
    requests = pod_requests(spec, status)
    conditions = {condition.type: condition for condition in status.conditions or ()}
    ready = conditions.get("Ready")
    disruption = conditions.get("DisruptionTarget")
    if disruption is not None and disruption.status != "True":
        disruption = None
    owner_uid = None if warm else controller_uid
    bound_to = spec.node_name or ""
    chosen = status.nominated_node_name if controller_uid is None else annotations.get(names.NODE_NAME_ANNOTATION, "")
    exits = () if status.phase in TERMINAL_PHASES else container_exits(main)
    is_bound_elsewhere = bool(bound_to and chosen and bound_to != chosen)
    main_ran = any(map(shows_run, main)) if main else status.phase in {"Running", "Succeeded"}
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
        started_at=started_at(main) or (status.start_time if status.phase != "Pending" else None),
        finished_at=finished_at(main) if status.phase in TERMINAL_PHASES else None,
        restarts=sum(container.restart_count for container in every),
        waiting_reason=waiting.reason if waiting else "",
        waiting_message=waiting.message if waiting else "",
        ran=main_ran or any(map(shows_run, status.init_container_statuses or ())),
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
        start_failure=next(filter(None, map(start_failure, every)), ""),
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
    has_ended = metadata.deletion_timestamp is not None or pod.status.phase in TERMINAL_PHASES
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
        limits=pod_limits(spec),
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
    return full_names([container.image for container in containers[:_MAX_IMAGES]])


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


def _attempt_id(owner_uid: str | None, labels: Mapping[str, str]) -> str | None:
    # Any Pod author can set the attempt label, so accept it only if it starts with the UID of the Pod's owner.
    attempt_id = labels.get(names.ATTEMPT_LABEL)
    return attempt_id if owner_uid and attempt_id and attempt_id.startswith(f"{owner_uid}.") else None


def _whole_number(text: str | None) -> int | None:
    return int(text) if text and len(text) < 20 and text.isascii() and text.isdecimal() else None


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
