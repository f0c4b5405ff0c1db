"""Checks the invariants that must hold after the faults have ended and the cluster has settled.

The current objects come from the API server, and past events from `History`. Each finding is one line. Findings about
a Sandbox carry its UID, so that its timeline can be shown.
"""

import asyncio
import shutil
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import aiohttp

from sandberth.core.errors import SandberthError
from sandberth.kube.api.listing import list_objects
from sandberth.kube.api.paths import capacity_path, node_path, pod_path, pool_path, sandbox_path
from sandberth.kube.names import SANDBOX_KIND, SANDBOXPOOL_KIND
from sandberth.kube.resources.poddecoding import convert_pod
from sandberth.kube.resources.pods import PodFacts
from sandberth.lab.cluster.nodes import NodeSize
from tests.integration.support.sandboxes import view_differences
from tests.long.chaos.deletions import Deletion, deletions_in
from tests.long.chaos.environment import NAMESPACE, Environment
from tests.long.chaos.history import History, PodHistory
from tests.long.chaos.programs import Replica
from tests.support.occupancy import excesses

Object = dict[str, Any]

_MIN_BINDINGS_PER_SANDBOX = 0.1
_QUIET_SECONDS = 3.0
_KWOK = "kwok"
_CLOCKS_DIFFER_SECONDS = 0.5
_AT_REST = (
    "sandberth_queue_length",
    "sandberth_creates_in_progress",
    "sandberth_zombies",
    "sandberth_listener_errors_total",
    "sandberth_work_errors_total",
)


@dataclass(frozen=True, slots=True)
class Finding:
    """One violated invariant. `uid` names the Sandbox. `is_past` marks a past event, which waiting cannot undo."""

    text: str
    uid: str = ""
    is_past: bool = False

    def __str__(self) -> str:
        return self.text


@dataclass(slots=True)
class Inventory:
    """The objects that the API server currently holds."""

    sandboxes: list[Object]
    pods: list[Object]
    nodes: list[Object]
    capacities: list[Object]
    pools: list[Object] = field(default_factory=list)

    @classmethod
    async def read(cls, env: Environment) -> Inventory:
        paths = (sandbox_path(NAMESPACE), pod_path(), node_path(), capacity_path(), pool_path(NAMESPACE))
        lists = [await env.until_success(lambda path=path: env.client.get(path)) for path in paths]
        return cls(*(each["items"] for each in lists))


async def audit(env: Environment, *, max_requests_per_sandbox: float | None = None) -> list[Finding]:
    """Return the invariants that are violated now that the cluster should have settled."""
    before = await Inventory.read(env)
    findings = [
        *_one_pod_each(env, before),
        *_no_pod_alone(before),
        *_pools_are_full(before),
        *_nothing_ends_for_ever(before),
        *_fits(before),
        *(Finding(f"ledger: {each}") for each in view_differences(before.pods, before.nodes, before.capacities)),
        *_nothing_open(before),
        *_past(env, deletions_in(env.cluster.audit_log)),
        *_past_claims(env.history),
        *_past_bindings(env.history),
        *(_enough_bindings(env) if env.settings.unbound else ()),
        *await _gauges(env),
    ]
    if all(finding.is_past for finding in findings):
        findings += await _quiet(env)
    if max_requests_per_sandbox is not None and env.load.created:
        each = env.asked("create", "patch", "update", "delete", "get") / env.load.created
        if each > max_requests_per_sandbox:
            findings.append(Finding(f"{each:.1f} requests per Sandbox, more than {max_requests_per_sandbox:g}"))
    return findings


async def settled(env: Environment, seconds: float, **bounds: float) -> list[Finding]:
    """Repeat the audit until it finds nothing or `seconds` have passed, and return the last findings."""
    deadline = asyncio.get_running_loop().time() + seconds
    while True:
        await _restore_readiness(env)
        findings = await audit(env, **bounds)
        if all(finding.is_past for finding in findings) or asyncio.get_running_loop().time() > deadline:
            return findings
        await asyncio.sleep(1)


async def _restore_readiness(env: Environment) -> None:
    """Mark running Pods as ready again after a node outage. A kubelet does that, but kwok does not."""
    patch = {"status": {"conditions": [{"type": "Ready", "status": "True"}]}}
    # API errors can be ignored, because the next check of the cluster patches the Pods again.
    with suppress(SandberthError):
        for pod in map(convert_pod, await list_objects(env.client, pod_path(NAMESPACE))):
            if pod.phase == "Running" and not pod.ready and not pod.deleting:
                path = f"{pod_path(NAMESPACE, pod.name)}/status"
                await env.client.patch(path, patch, "application/strategic-merge-patch+json")


def report(env: Environment, findings: Iterable[Finding]) -> str:
    """Return the findings as text, with the timelines of the first few affected Sandboxes and the injected faults."""
    lines = []
    shown = set[str]()
    logs = env.folder / "cluster"
    shutil.copytree(env.cluster.directory / "logs", logs, dirs_exist_ok=True)
    deletions = deletions_in(logs / "audit.log")
    for finding in findings:
        lines.append(f"VIOLATION (seed {env.settings.seed}): {finding}")
        life = env.history.sandboxes.get(finding.uid)
        if life is not None and finding.uid not in shown and len(shown) < 5:
            shown.add(finding.uid)
            lines += [life.format_timeline(env.journal), *(f"  {each}" for each in deletions.get(life.name, ()))]
    lines.append(f"logs: {env.folder}")
    return "\n".join(lines)


# --- Checks of the current objects ---


def _one_pod_each(env: Environment, now: Inventory) -> Iterable[Finding]:
    owned: dict[str, list[PodFacts]] = defaultdict(list)
    for body in now.pods:
        pod = convert_pod(body)
        if pod.owner_uid is not None:
            owned[pod.owner_uid].append(pod)
    uids = {sandbox["metadata"]["uid"] for sandbox in now.sandboxes}
    for name, uid in env.load.present.items():
        if uid not in uids:
            yield Finding(f"Sandbox {name} is gone, and nobody deleted it", uid)
    for sandbox in now.sandboxes:
        uid = sandbox["metadata"]["uid"]
        name = sandbox["metadata"]["name"]
        status = sandbox.get("status") or {}
        live = [pod for pod in owned[uid] if not pod.terminal]
        phase = status.get("phase")
        if name not in env.load.present:
            yield Finding(f"Sandbox {name} was deleted, and is still there", uid)
        elif phase == "Succeeded":
            if live:
                yield Finding(f"Sandbox {name} has ended, and its Pod runs", uid)
        elif phase != "Running":
            why = "; ".join(f"{c['type']} {c['reason']}: {c['message']}" for c in status.get("conditions", ()))
            yield Finding(f"Sandbox {name} is {phase or 'without a status'}, not Running ({why})", uid)
        elif len(live) != 1:
            yield Finding(f"Sandbox {name} has {len(live)} live Pods", uid)
        elif (live[0].node_name, live[0].name) != (status.get("nodeName"), status.get("podName")):
            said = f"{status.get('podName')} on {status.get('nodeName')}"
            yield Finding(f"Sandbox {name} says {said}, its Pod is on {live[0].node_name}: {live[0].name}", uid)


def _no_pod_alone(now: Inventory) -> Iterable[Finding]:
    uids = {sandbox["metadata"]["uid"] for sandbox in now.sandboxes}
    for body in now.pods:
        owners = [o["uid"] for o in body["metadata"].get("ownerReferences", ()) if o["kind"] == SANDBOX_KIND]
        if owners and owners[0] not in uids:
            yield Finding(f"Pod {body['metadata']['name']} lives without its Sandbox", owners[0])


def _pools_are_full(now: Inventory) -> Iterable[Finding]:
    """Check that each pool has exactly its configured number of Pods, and that every other Pod belongs to a Sandbox."""
    pods = [pod for pod in map(convert_pod, now.pods) if pod.namespace == NAMESPACE]
    pools = {pool["metadata"]["uid"]: pool for pool in now.pools}
    for pod in pods:
        if pod.owner_uid is None and pod.controller_uid not in pools:
            yield Finding(f"leaked: Pod {pod.name} belongs to no Sandbox and no pool")
    for uid, pool in pools.items():
        name = pool["metadata"]["name"]
        size = pool["spec"]["ready"]
        phases = Counter(pod.phase for pod in pods if pod.controller_uid == uid)
        if phases != Counter(Running=size):
            leaked = "leaked: " if phases.total() > size else ""
            yield Finding(f"{leaked}pool {name} of {size} has the Pods {dict(phases)}")
        elif (ready := (pool.get("status") or {}).get("ready")) != size:
            yield Finding(f"pool {name} has {size} Pods, and its status says {ready}")


def _nothing_ends_for_ever(now: Inventory) -> Iterable[Finding]:
    for body in (*now.sandboxes, *now.pods, *now.nodes, *now.capacities):
        if "deletionTimestamp" in body["metadata"]:
            yield Finding(f"{body.get('kind', 'object')} {body['metadata']['name']} is still being deleted")


def _fits(now: Inventory) -> Iterable[Finding]:
    pods: dict[str, list[PodFacts]] = defaultdict(list)
    for body in now.pods:
        pod = convert_pod(body)
        if not pod.terminal:
            pods[pod.node_name].append(pod)
    for node in now.nodes:
        name = node["metadata"]["name"]
        allocatable = node["status"]["allocatable"]
        size = NodeSize(allocatable["cpu"], allocatable["memory"], int(allocatable["pods"]))
        yield from (Finding(f"node {name} holds {each}") for each in excesses(pods[name], size))


def _nothing_open(now: Inventory) -> Iterable[Finding]:
    for capacity in now.capacities:
        view = (capacity.get("status") or {}).get("view") or {}
        for count in ("inProgress", "unconfirmed"):
            if view.get(count):
                yield Finding(f"ledger: {capacity['metadata']['name']} has {view[count]} {count} at rest")


# --- Checks of the recorded history ---


def _past(env: Environment, deletions: Mapping[str, Sequence[Deletion]]) -> Iterable[Finding]:
    for uid, seen in env.history.doubled.items():
        yield Finding(f"doubled: two live Pods of {env.history.sandboxes[uid].name}: {seen}", uid, True)
    for life in env.history.sandboxes.values():
        pods = sorted(life.pods.values(), key=lambda pod: pod.began_at)
        if not env.history.gaps and pods and max(pod.attempt for pod in pods) > len(pods) + life.lost_claims:
            attempts = [pod.attempt for pod in pods]
            yield Finding(f"{life.name}: attempts {attempts} for {len(pods)} Pods", life.uid, True)
        for pod in pods:
            asked_for = (
                pod.ended_at is None
                or pod.was_terminal
                or not pod.node  # Nothing runs in an unbound Pod, so the operator may replace it.
                or pod.uid in env.removed_pods
                or pod.node_uid in env.removed_nodes
                or env.load.ended.get(life.uid, pod.ended_at) < pod.ended_at
                or _only_kwok_removed(pod, deletions.get(life.name, ()))
            )
            if not asked_for:
                yield Finding(
                    f"lost: Pod {pod.uid} of {life.name} was removed, and nothing asked for that", life.uid, True
                )


def _past_claims(history: History) -> Iterable[Finding]:
    for uid, seen in history.reused.items():
        yield Finding(f"used twice: {seen}", uid, True)
    for life in history.sandboxes.values():
        for pod in life.pods.values():
            named = life.claims.get(pod.attempt)
            if named != pod.uid and (named is not None or (pod.warm and not history.gaps)):
                text = f"{life.name}: attempt {pod.attempt} got Pod {pod.uid}, and its status named {named}"
                # If the Sandbox's status names no Pod, the test's watch may only be lagging, so the finding is
                # uncertain.
                yield Finding(text, life.uid, named is not None)


def _past_bindings(history: History) -> Iterable[Finding]:
    for text in history.occupancy.overfilled if history.occupancy else ():
        yield Finding(f"overfilled: {text}", is_past=True)
    for name in sorted(history.marked_after_binding):
        yield Finding(f"Pod {name} was marked as unschedulable after its binding", is_past=True)


def _enough_bindings(env: Environment) -> Iterable[Finding]:
    """Check that the run has tested unbound Pods at all."""
    bindings = env.history.bindings
    if bindings[SANDBOX_KIND] < env.load.created * _MIN_BINDINGS_PER_SANDBOX:
        yield Finding(f"only {bindings[SANDBOX_KIND]} bindings for {env.load.created} Sandboxes", is_past=True)
    if env.settings.pool and not bindings[SANDBOXPOOL_KIND]:
        yield Finding("no Pod of the pool was bound", is_past=True)
    if not env.disturbed("pods/binding"):
        yield Finding("no fault hit a binding", is_past=True)


def binding_figures(env: Environment) -> list[tuple[str, str]]:
    """Return the rows that a run with unbound Pods adds to its table."""
    if not env.settings.unbound:
        return []
    bindings = env.history.bindings
    occupancy = env.history.occupancy
    return [
        ("bindings for Sandboxes, for the pool", f"{bindings[SANDBOX_KIND]}, {bindings[SANDBOXPOOL_KIND]}"),
        ("faults in pods/binding, pods/status", f"{env.disturbed('pods/binding')}, {env.disturbed('pods/status')}"),
        ("nodes overfilled", str(len(occupancy.overfilled)) if occupancy else "not checked"),
    ]


def _only_kwok_removed(pod: PodHistory, deletions: Sequence[Deletion]) -> bool:
    """Return whether only kwok deleted this Pod. kwok deletes by name, so it can hit the successor of a deleted Pod."""
    assert pod.ended_at is not None
    began = pod.began_at - _CLOCKS_DIFFER_SECONDS
    ended = pod.ended_at + _CLOCKS_DIFFER_SECONDS
    # Count only Pod deletions, because the audit log also lists deleted Sandboxes of the same name.
    of_pods = (each for each in deletions if each.resource == "pods")
    users = {each.user for each in of_pods if each.until >= began and each.at <= ended}
    return users == {_KWOK}


def repeated_attempts(env: Environment) -> int:
    """Return how many attempts had a second Pod, because the first was deleted while its create was retried."""
    lives = env.history.sandboxes.values()
    return sum(sum(n - 1 for n in Counter(pod.attempt for pod in life.pods.values()).values()) for life in lives)


def warm_starts(env: Environment) -> int:
    """Return how many Sandboxes got a Pod from a pool."""
    return sum(any(pod.warm for pod in life.pods.values()) for life in env.history.sandboxes.values())


# --- Checks of the operator's metrics and writes ---


async def _gauges(env: Environment) -> list[Finding]:
    leaders = env.replicas if env.settings.all_lead else [env.active]
    return [finding for leader in leaders for finding in await _gauges_of(env, leader)]


async def _gauges_of(env: Environment, leader: Replica) -> list[Finding]:
    try:
        metrics = await leader.metrics(env.session)
    except (aiohttp.ClientError, OSError, TimeoutError) as error:
        return [Finding(f"the active operator does not answer: {error}")]
    wrong = [name for name, value in metrics.items() if name.partition("{")[0] in _AT_REST and value]
    return [Finding(f"{name} is {metrics[name]:g} at rest") for name in wrong]


async def _quiet(env: Environment) -> list[Finding]:
    """Check that the operators send no Sandbox or Pod writes while the cluster is idle."""
    before = env.written()
    await asyncio.sleep(_QUIET_SECONDS)
    written = env.written() - before
    return [Finding(f"{written} writes about Sandboxes in {_QUIET_SECONDS:g} s of rest")] if written else []
