"""Explains why a Pod is on its node: which nodes `sandberth scores` compared, or why no decision is recorded."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any

from sandberth.cli.inspection.analysis.obstacles import Obstacle
from sandberth.cli.inspection.analysis.scorerecords import LocalGet, Reply, ScoreRecord, ask_local_process, ask_replicas
from sandberth.cli.inspection.analysis.unboundpod import explain_unbound
from sandberth.cli.inspection.analysis.waitingpod import filter_obstacles
from sandberth.core.errors import SandberthError
from sandberth.kube import names
from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.operatorpod import scheduler_inspector_hint
from sandberth.kube.api.paths import pod_path
from sandberth.kube.podbuilding.template import preferences
from sandberth.kube.resources.objects import moment, utc

Pod = dict[str, Any]

_ONE_NODE = "only one node fitted, so kube-scheduler did not ask for scores"


@dataclass(frozen=True, slots=True)
class PodExplanation:
    """A Pod and its latest recorded scheduling decision. `reason` is machine-readable and `message` is for people."""

    pod: Pod
    reason: str
    message: str
    record: ScoreRecord | None = None

    @property
    def obstacles(self) -> tuple[Obstacle, ...]:
        """What keeps the Pod waiting at the extender's filter."""
        return filter_obstacles(_scheduled(self.pod).get("message", ""), self.record)


async def explain_pod(
    client: Client, namespace: str, name: str, installed_in: str, local: LocalGet | None = None
) -> PodExplanation:
    """Explain the placement of a Pod. Raises ApiError, Unreachable, or SandberthError if the Pod does not exist."""
    try:
        pod = await client.get(pod_path(namespace, name))
    except ApiError as error:
        if not error.not_found:
            raise
        missing = f"there is no Pod {name} in namespace {namespace}; use -n for another namespace"
        raise SandberthError(missing) from error
    if pod["spec"]["schedulerName"] == names.UNBOUND_SCHEDULER_NAME and (unbound := await explain_unbound(client, pod)):
        return PodExplanation(pod, "Unbound", f"It has no node, and {unbound.waits_for}. {unbound.autoscaler.message}")
    if (case := _not_for_our_scheduler(pod)) is not None:
        return PodExplanation(pod, *case)
    uid = pod["metadata"]["uid"]
    try:
        if local is None:
            replies = await ask_replicas(client, installed_in, uid)
        else:
            replies = [await asyncio.to_thread(ask_local_process, local, uid)]
    except ApiError as error:
        if error.status != HTTPStatus.FORBIDDEN:
            raise
        denied = f"You may not read the record: {error.message}; {scheduler_inspector_hint(installed_in)}"
        return PodExplanation(pod, *(_waiting(pod) or ("Forbidden", denied)))
    if not replies:
        absent = f"No Pod of the scheduler runs in {installed_in}: run sandberth doctor, or set --operator-namespace"
        return PodExplanation(pod, "NoScheduler", absent)
    records = [reply.record for reply in replies if reply.record is not None]
    record = max(records, key=lambda each: each.decision.decided_at or utc(0), default=None)
    reason, message = _waiting(pod) or (_outcome(pod, record) if record else _why_no_record(pod, replies))
    return PodExplanation(pod, reason, message, record)


def _not_for_our_scheduler(pod: Pod) -> tuple[str, str] | None:
    metadata = pod["metadata"]
    scheduler = pod["spec"]["schedulerName"]
    # managedFields lists nodeName only if the Pod's creator set it, because binding a Pod adds no entry there.
    has_own_node = any(
        "f:nodeName" in each.get("fieldsV1", {}).get("f:spec", {}) for each in metadata.get("managedFields") or ()
    )
    if scheduler == names.SCHEDULER_NAME and not has_own_node:
        return None
    for owner in metadata.get("ownerReferences") or ():
        if owner["apiVersion"] == names.API_VERSION and owner["kind"] == names.SANDBOX_KIND:
            command = f"sandberth explain sandbox/{owner['name']} -n {metadata['namespace']}"
            return "Sandbox", f"It belongs to a Sandbox, which holds the decision: `{command}`"
        if owner["apiVersion"] == names.API_VERSION and owner["kind"] == names.SANDBOXPOOL_KIND:
            return "WarmPod", f"The operator placed it for the pool {owner['name']}, and keeps no record of that"
    if has_own_node:
        return "NodeNameSet", "It was created with spec.nodeName, so no scheduler chose its node"
    fix = f"to place Pods by load, create them with spec.schedulerName: {names.SCHEDULER_NAME}"
    return "OtherScheduler", f"Its scheduler is {scheduler}; {fix}"


def _waiting(pod: Pod) -> tuple[str, str] | None:
    if pod["spec"].get("nodeName"):
        return None
    if gates := pod["spec"].get("schedulingGates"):
        return "SchedulingGated", f"It waits for its scheduling gates: {', '.join(gate['name'] for gate in gates)}"
    condition = _scheduled(pod)
    if condition.get("reason") in {"Unschedulable", "SchedulerError"}:
        return "Unschedulable", f"kube-scheduler cannot place it: {condition.get('message', '').rstrip('.')}"
    return "Pending", "kube-scheduler has not bound it yet; if this lasts, check its Events and run sandberth doctor"


def _outcome(pod: Pod, record: ScoreRecord) -> tuple[str, str]:
    node = pod["spec"]["nodeName"]
    recommended = record.decision.node
    if node == recommended:
        return "Followed", f"kube-scheduler followed the recommendation: {record.message}"
    rules = ", ".join(preferences(pod["spec"])) or "taints, volumes, or the affinity of other Pods"
    why = f"either other scores outweighed load ({rules}), or the response came too late"
    return "Overruled", f"kube-scheduler chose {node}, not the recommended {recommended}: {why}"


def _why_no_record(pod: Pod, replies: Sequence[Reply]) -> tuple[str, str]:
    if problems := [reply.problem for reply in replies if reply.problem]:
        return "Unreachable", f"Cannot ask for the record: {'; '.join(problems)}"
    bound_at = moment(_scheduled(pod).get("lastTransitionTime"))
    younger = sum(1 for reply in replies if bound_at and reply.started_at and reply.started_at > bound_at)
    if younger:
        lost = "There is no record. Records are kept in memory, and `sandberth scores` restarted after the binding"
        return "Restarted", lost if younger == len(replies) else f"{lost} in some replicas. Otherwise {_ONE_NODE}"
    others = "Otherwise `sandberth scores` was not ready, or newer records have replaced this one"
    return "NotScored", f"There is no record. Most likely {_ONE_NODE}. {others}"


def _scheduled(pod: Pod) -> dict[str, str]:
    conditions: list[dict[str, str]] = pod["status"].get("conditions") or []
    return next((each for each in conditions if each["type"] == "PodScheduled"), {})
