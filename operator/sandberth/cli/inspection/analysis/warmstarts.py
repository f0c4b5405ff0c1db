"""Predicts which Sandboxes would get a warm Pod, and which warm Pods would be deleted to fit the other Sandboxes."""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from itertools import product

from sandberth.cli.inspection.analysis.clustersnapshot import ClusterSnapshot
from sandberth.control.cache.cluster import State
from sandberth.control.scheduling.warmstart import Hit, find_warm_pod, template_shape
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.preemption import Demand, PreemptionPlan
from sandberth.kube.names import Network, RunAs
from sandberth.kube.resources.sandbox import Sandbox


@dataclass(slots=True)
class Starts:
    """How many of several identical Sandboxes would get a warm Pod, and why the rest would not."""

    by_pool: Counter[str] = field(default_factory=Counter)
    by_node: Counter[str] = field(default_factory=Counter)
    cold_reason: str = ""
    unknown_reason: str = ""  # Why it is unknown whether the Sandbox would get a warm Pod, or "" if that is known.
    may_claim_later: bool = False

    @property
    def warm(self) -> int:
        return self.by_pool.total()


def claim(snapshot: ClusterSnapshot, sandbox: Sandbox, requirements: Requirements, count: int) -> Starts:
    """Claim up to `count` matching warm Pods in the snapshot only, which then counts them as Sandboxes."""
    state = snapshot.state
    starts = Starts(may_claim_later=True)
    if snapshot.pools_problem:
        return Starts(unknown_reason=snapshot.pools_problem)
    _infer_defaults(state)
    _claim_up_to(count, state, sandbox, requirements, starts)
    return starts


def give_way(
    snapshot: ClusterSnapshot, sandbox: Sandbox, requirements: Requirements, starts: Starts, count: int
) -> int:
    """End the warm Pods whose room the rest of `count` Sandboxes need, and return their number.

    Those Sandboxes have waited meanwhile, so `starts` gains the claims that a ceiling now allows.
    """
    uids = _victims(snapshot, requirements, count - starts.warm)
    end_warm_pods(snapshot, uids)
    if uids and starts.may_claim_later:
        _claim_up_to(count, snapshot.state, sandbox, requirements, starts)
    return len(uids)


def end_warm_pods(snapshot: ClusterSnapshot, uids: Iterable[str]) -> None:
    for uid in uids:
        pod = snapshot.state.warm.pods[uid]
        snapshot.state.warm.discard(uid)
        snapshot.state.ledger.pod_ended(uid, pod.attempt_id, pod.node_name)


def _claim_up_to(count: int, state: State, sandbox: Sandbox, requirements: Requirements, starts: Starts) -> None:
    starts.cold_reason = ""
    for number in range(starts.warm, count):
        found = find_warm_pod(state, sandbox, requirements)
        if not isinstance(found, Hit):
            starts.cold_reason = (
                why_no_pool(state, sandbox) if found is None else f"pool {found.cached_pool.pool.name}: {found.detail}"
            )
            break
        state.warm.hold(f"what-if.{number}", found.pod.uid)
        starts.by_pool[found.cached_pool.pool.name] += 1
        starts.by_node[found.pod.node_name] += 1


def why_no_pool(state: State, sandbox: Sandbox) -> str:
    """Return why no pool selects a Sandbox, or "" if one does."""
    pools = state.warm.pools.get(sandbox.namespace, {}).values()
    if not pools:
        return f"namespace {sandbox.namespace} has no SandboxPool"
    is_selected = any(cached.pool.spec.selector.selects(sandbox.labels) for cached in pools)
    return "" if is_selected else "its labels match the spec.selector of no pool"


def _victims(snapshot: ClusterSnapshot, requirements: Requirements, count: int) -> list[str]:
    """Return the UIDs of the warm Pods that would be deleted to free capacity for `count` new Pods."""
    plan = PreemptionPlan(snapshot.fleet, snapshot.parameters, now_s=snapshot.now_s)
    if snapshot.state.warm.pods:
        plan.add(Demand(requirements, count))
    return plan.victims


def _infer_defaults(state: State) -> None:
    """Infer the operator's --run-as and --network: pick the values with which most warm Pods match their template."""

    def matches_with(defaults: tuple[RunAs, Network]) -> int:
        state.settings = replace(state.settings, run_as=defaults[0], network=defaults[1])
        digests = set()
        for pools in state.warm.pools.values():
            for cached in pools.values():
                if shape := template_shape(state, cached):
                    digests.add(shape.digest)
        return sum(pod.warm is not None and pod.warm.digest in digests for pod in state.warm.pods.values())

    matches_with(max(product((state.settings.run_as, *RunAs), Network), key=matches_with))
