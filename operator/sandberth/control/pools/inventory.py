"""Sorts the Pods of a pool by state, and derives how many to create and which to delete."""

from dataclasses import dataclass, field

from sandberth.control.cache.cluster import State
from sandberth.control.cache.warmpods import is_ready
from sandberth.control.pools.notes import PoolNotes
from sandberth.core.placement.eligibility import admits
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.pressure import exceeds_ceiling
from sandberth.kube.podbuilding.warmpod import slot_of
from sandberth.kube.resources.objects import moment
from sandberth.kube.resources.pods import ORDINARY_WAITS, PodFacts
from sandberth.kube.resources.sandboxpool import SandboxPool

_SURGE_DIVISOR = 10
_MAX_MOVES = 2
_CEILING_SECONDS = 30.0  # A burst of young Sandboxes closes a node only briefly.


@dataclass(slots=True)
class Inventory:
    """Lists the Pods of a pool that no Sandbox holds, oldest first."""

    wanted: int
    ready: list[PodFacts] = field(default_factory=list)
    starting: list[PodFacts] = field(default_factory=list)
    unbound: list[PodFacts] = field(default_factory=list)  # They still count as missing.
    # Ready warm Pods that are too old, or were built from an earlier template of the pool.
    outdated: list[PodFacts] = field(default_factory=list)
    # Ready warm Pods whose node has long been at its memory ceiling. They count as missing, and stay until replaced.
    unclaimable: list[PodFacts] = field(default_factory=list)
    # Warm Pods that have ended, did not become ready before their start deadline, or should try another node.
    failed: list[PodFacts] = field(default_factory=list)
    # Warm Pods to delete without counting them as failed, for example because their node is no longer usable.
    useless: list[PodFacts] = field(default_factory=list)
    terminating: int = 0
    # The UIDs of outdated warm Pods on nodes that the current template can use. Deleting them may make room there.
    blocking: set[str] = field(default_factory=set)

    @property
    def surge(self) -> int:
        """How many outdated warm Pods of the pool are replaced at a time."""
        return max(1, self.wanted // _SURGE_DIVISOR)

    @property
    def missing(self) -> int:
        """How many Pods to give a node now."""
        current = len(self.ready) + len(self.starting)
        return max(0, self.wanted - current - max(0, len(self.outdated) - self.surge))

    @property
    def bindable(self) -> list[PodFacts]:
        return [pod for pod in self.unbound if pod.unbound is not None and not pod.unbound.gates]

    def take_ready(self, pods: list[PodFacts]) -> list[PodFacts]:
        leaving = {pod.uid for pod in pods}
        self.ready = [pod for pod in self.ready if pod.uid not in leaving]
        return pods

    def take_surplus(self) -> list[PodFacts]:
        """Remove and return the Pods beyond the wanted number. An outdated Pod stays until its replacement is ready."""
        surplus = self.unbound[self.missing :]
        self.unbound = self.unbound[: self.missing]
        lacking = max(0, self.wanted - len(self.ready))
        limits = (
            (self.starting, lacking),
            (self.outdated, lacking),
            (self.unclaimable, lacking),
            (self.ready, self.wanted),
        )
        for pods, kept in limits:
            count = max(0, len(pods) - kept)
            surplus += pods[:count]
            del pods[:count]
        return surplus


def take_inventory(
    state: State, pool: SandboxPool, notes: PoolNotes, digest: str | None, requirements: Requirements | None
) -> Inventory:
    """Group a pool's Pods by state. `digest` and `requirements` describe its template, or are None if it is invalid."""
    warm = state.warm
    now_s = state.now_s()
    max_age = pool.spec.max_age_seconds
    pods = [pod for pod in warm.by_pool.get(pool.uid, {}).values() if pod.namespace == pool.metadata.namespace]
    pods.sort(key=slot_of)
    notes.ready_s = {
        pod.uid: notes.ready_s.get(pod.uid) or (now_s if pod.uid in notes.created_s else _created_s(state, pod))
        for pod in pods
        if is_ready(pod)
    }
    notes.created_s = {pod.uid: notes.created_s.get(pod.uid) or _created_s(state, pod) for pod in pods}
    notes.created_s |= {pod.uid: now_s for pod in pods if pod.unbound}  # The start deadline begins with the binding.
    notes.last_slot = max(notes.last_slot, pool.status.last_slot, *map(slot_of, pods[-1:]))
    inventory = Inventory(pool.spec.ready)
    for pod in pods:
        if warm.is_held(pod.uid):
            continue
        age = now_s - notes.created_s[pod.uid]
        is_current = pod.warm is not None and pod.warm.digest == digest
        is_renewed = pod.warm is not None and pod.warm.restarted_at == pool.restarted_at
        if pod.deleting:
            # A pool does not delete more Pods to make room while some are still terminating. Do not count a terminating
            # Pod on an unusable node, because it may never disappear.
            inventory.terminating += _has_usable_node(state, pod, None)
        elif pod.unbound is not None and is_current and pod.attempt_id and pod.uid not in warm.discarded:
            (inventory.unbound if is_renewed else inventory.useless).append(pod)
        elif pod.uid in warm.discarded or not _has_usable_node(state, pod, requirements if is_current else None):
            inventory.useless.append(pod)
        elif is_ready(pod):
            is_fresh = is_current and is_renewed and now_s - notes.ready_s[pod.uid] < max_age
            (inventory.ready if is_fresh else inventory.outdated).append(pod)
        elif not is_current:
            inventory.useless.append(pod)
        elif pod.terminal or pod.ended or age > _deadline_seconds(state, pool, pod):
            inventory.failed.append(pod)
        else:
            inventory.starting.append(pod)
    _take_stuck(inventory, notes)
    if requirements is not None:
        _take_unclaimable(state, inventory, notes, requirements)
    inventory.blocking = {pod.uid for pod in inventory.outdated if _has_usable_node(state, pod, requirements)}
    return inventory


def _take_stuck(inventory: Inventory, notes: PoolNotes) -> None:
    """Count the Pods that their nodes cannot start as failed, unless the template seems to fail everywhere."""
    if inventory.ready:
        notes.moves = 0
    stuck = {pod.uid: pod for pod in inventory.starting if pod.start_failure and not pod.ran}
    if stuck and notes.moves < _MAX_MOVES:
        notes.moves += 1
        inventory.failed += stuck.values()
        inventory.starting = [pod for pod in inventory.starting if pod.uid not in stuck]


def _take_unclaimable(state: State, inventory: Inventory, notes: PoolNotes, requirements: Requirements) -> None:
    now_s = state.now_s()
    nodes = filter(None, map(state.fleet.by_name, {pod.node_name for pod in inventory.ready}))
    notes.at_ceiling_since_s = {
        node.facts.name: notes.at_ceiling_since_s.get(node.facts.name, now_s)
        for node in nodes
        if exceeds_ceiling(node, requirements, state.flags.parameters, now_s, adds_pod=False)
    }
    closed = {name for name, since_s in notes.at_ceiling_since_s.items() if now_s - since_s >= _CEILING_SECONDS}
    inventory.unclaimable = inventory.take_ready([pod for pod in inventory.ready if pod.node_name in closed])


def problem_of(pod: PodFacts) -> str:
    """Return what keeps a Pod from being ready, or "" if it is starting normally."""
    if pod.reason or pod.unschedulable:
        return pod.unschedulable or f"{pod.reason}: {pod.message}"
    if pod.start_failure:
        return pod.start_failure
    if pod.waiting_reason not in ORDINARY_WAITS:
        return f"{pod.waiting_reason}: {pod.waiting_message}"
    if pod.terminal or pod.ended:
        ended = pod.ended or f"its program ended with exit code {pod.exit_code or 0} {pod.exit_message}".rstrip()
        return f"{ended}; the template needs a command that keeps running, or start: OnClaim"
    return ""


def _created_s(state: State, pod: PodFacts) -> float:
    """Estimate the creation time of a Pod that an earlier leader created, on this process's monotonic clock."""
    created = moment(pod.created_at) if is_ready(pod) else None
    return state.now_s() - (0.0 if created is None else max(0.0, state.wall_s() - created.timestamp()))


def _has_usable_node(state: State, pod: PodFacts, requirements: Requirements | None) -> bool:
    node = state.fleet.by_name(pod.node_name)
    if node is None or pod.node_uid not in {"", node.facts.uid}:
        return False
    return node.unschedulable_reason is None if requirements is None else admits(node, requirements)


def _deadline_seconds(state: State, pool: SandboxPool, pod: PodFacts) -> float:
    if pod.unschedulable is not None:
        return state.settings.unschedulable_after_seconds
    return pool.spec.template.spec.lifetime.start_deadline_seconds
