"""Finds the Pods whose deletion may show a loop, and tells the user when a pool's brake engages (`brake.py`)."""

import logging

from sandberth.control.cache.cluster import State
from sandberth.control.pools.brake import Brake, Suspect
from sandberth.control.pools.inventory import Inventory
from sandberth.control.pools.notes import PoolNotes, PoolProblem
from sandberth.control.telemetry.events import InvolvedObject
from sandberth.kube import names
from sandberth.kube.names import PoolReason
from sandberth.kube.resources.pods import PodFacts
from sandberth.kube.resources.sandboxpool import SandboxPool

LOG = logging.getLogger(__name__)
# This covers two reports, and ends before a Pod is moved off a spare node.
_PROBATION_SECONDS = 45.0


def find_suspects(state: State, pool: SandboxPool, notes: PoolNotes, inventory: Inventory) -> dict[str, Suspect]:
    """Return the Pods that have yet to pass their probation, by UID. Call this before any is taken from the inventory.

    Failed Pods are left out because they have a backoff, and discarded ones because others have asked for that.
    """
    now_s = state.now_s()
    groups = (
        (inventory.starting, "was one too many"),
        ([pod for pod in inventory.ready if not _has_passed(state, notes, pod)], "was one too many"),
        (inventory.outdated, "counted as outdated"),
        (inventory.unclaimable, "could not be claimed, because its node was at a ceiling"),
        (inventory.useless, "did not suit its node or the flags"),
    )
    suspects = {}
    for pods, objection in groups:
        for pod in pods:
            ready_seconds = now_s - notes.ready_s.get(pod.uid, now_s)
            if ready_seconds < pool.spec.max_age_seconds and pod.uid not in state.warm.discarded:
                suspects[pod.uid] = Suspect(state.fleet.by_name(pod.node_name), objection)
    return suspects


def _has_passed(state: State, notes: PoolNotes, ready_pod: PodFacts) -> bool:
    if ready_pod.node_name not in notes.at_ceiling_since_s:
        return state.now_s() - notes.ready_s[ready_pod.uid] >= _PROBATION_SECONDS
    # New Sandboxes fill nodes to their ceilings all the time, and a pool is right to move on.
    node = state.fleet.by_name(ready_pod.node_name)
    return node is not None and any(pod.is_sandbox and not pod.is_steady for pod in node.usage.pods.values())


def engage_brake(state: State, pool: SandboxPool, brake: Brake) -> PoolProblem:
    """Hold a pool back, and return why. The log and an Event say so when that begins."""
    problem = churning_problem(brake)
    if not brake.is_engaged:
        namespace = pool.metadata.namespace
        LOG.warning("SandboxPool %s/%s: %s.", namespace, pool.name, problem.message)
        about = InvolvedObject(names.API_VERSION, names.SANDBOXPOOL_KIND, namespace, pool.name, pool.uid)
        state.events.record(state.metrics, state.now_s(), about, problem.reason, problem.message)
    brake.engage()
    return problem


def churning_problem(brake: Brake) -> PoolProblem:
    message = "it refills slowly, because it keeps deleting the Pods that it has just created"
    if brake.last_objection:
        message += f"; the last one {brake.last_objection}"
    return PoolProblem(PoolReason.CHURNING, message)
