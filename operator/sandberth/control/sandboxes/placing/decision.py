"""Decides what a Sandbox without a node gets: a warm Pod, a node, or a reason to wait.

Usually the Pod is created on its node, in one write. An unbound Pod is created first and bound later: to show an
autoscaler that a node is missing, or to see what admission makes of it.

`decide` sends no request and reserves nothing. `placer.py` gathers its inputs and carries out the action that it
returns. To add a reason to wait, return another `Wait` here, and list the reason in `PlacedReason` and in
docs/reference/conditions.md.
"""

from dataclasses import dataclass
from enum import Enum, auto
from math import inf
from random import Random
from typing import Any

from sandberth.control.cache.networks import NetworkObstacle
from sandberth.control.scheduling.autoscalers import autoscaler_note
from sandberth.control.scheduling.explanation import no_node_message
from sandberth.control.scheduling.warmstart import Hit, Miss
from sandberth.control.settings import Settings
from sandberth.core.nodes.constraints import Rejection
from sandberth.core.placement.bestofk import choose
from sandberth.core.placement.choice import NodeChoice
from sandberth.core.placement.eligibility import FULL_BY_OWN_RULES, own_rules_may_apply
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Fleet, Node
from sandberth.core.placement.parameters import Parameters
from sandberth.core.placement.request import Request
from sandberth.kube.names import WAITS_FOR_NODE, MissReason, Network, PlacedReason, RunAs, SandboxCondition
from sandberth.kube.podbuilding.admitted import as_admitted, with_admitted_nodes
from sandberth.kube.podbuilding.building import build_pod, build_unplaced_pod
from sandberth.kube.podbuilding.template import scheduler_features
from sandberth.kube.podbuilding.unbound import as_unbound, source_of
from sandberth.kube.resources.podrequests import PodSpecError
from sandberth.kube.resources.pods import PodFacts
from sandberth.kube.resources.sandbox import Sandbox

_SHORTAGES = frozenset(
    {
        Rejection.OVERCOMMIT,
        Rejection.CPU,
        Rejection.MEMORY,
        Rejection.PODS,
        Rejection.EXTENDED,
        Rejection.EPHEMERAL_STORAGE,
    }
)
_TOO_MANY = "it gets a Pod once its namespace has fewer unbound Pods"
_LIMIT_SECONDS = 10.0  # The retry interval for a Sandbox that may not have an unbound Pod yet.


@dataclass(frozen=True, slots=True)
class ClusterInputs:
    """The inputs that are the same for all Sandboxes."""

    fleet: Fleet
    parameters: Parameters
    settings: Settings
    rng: Random
    now_s: float


@dataclass(slots=True)
class SandboxInputs:
    """What is known about one Sandbox, in the order in which `decide` needs it. The defaults stand in nobody's way."""

    attempt: int = 1
    run_as: RunAs = RunAs.ROOT
    waits_for: str = ""  # The reason in its status, if it is Pending.

    backoff_seconds: float = 0.0
    backoff_reason: str | None = None  # None if the backoff follows a lost Pod rather than a rejected one.
    network: Network = Network.OPEN
    network_obstacle: NetworkObstacle | None = None
    spec_problem: str = ""
    requirements: Requirements | None = None  # Of its last valid spec.
    webhook_failure: str = ""

    pod: PodFacts | None = None  # Its unbound Pod.
    may_bind: bool = False  # Whether the operator has the permissions. Like the next, it is looked up only if needed.
    can_preempt: bool = False
    has_asked_in_vain: bool = False  # An earlier unbound Pod was replaced for that, which happens only once.
    has_too_many_unbound: bool = False  # It has none, and its namespace has reached a limit.
    admission_changes_placement: bool = False
    dry_run_pod: PodFacts | None = None  # Stands in for the unbound Pod if admission matters but it can have none.

    warm_pod: Hit | Miss | None = None  # None if no pool selects it, or its status already records a cold start.
    quota_rejection: str | None = None  # What the API server told the Sandboxes that are ahead of it.

    excluded: frozenset[str] = frozenset()  # The UIDs of the nodes that it must avoid, because they failed it.
    last_node_failure: str = ""
    was_unschedulable: bool = False  # On one of the excluded nodes.
    has_equal_ahead: bool = False  # A Sandbox with the same requirements waits for a node ahead of it.
    kept: frozenset[str] = frozenset()  # The UIDs of the nodes that it must leave to Sandboxes ahead of it.
    priority_problem: str = ""
    waited_seconds: float = 0.0
    recheck_seconds: float = inf  # When these inputs may change without any event.


@dataclass(frozen=True, slots=True)
class Claim:
    """Take a warm Pod."""

    hit: Hit
    requirements: Requirements


@dataclass(frozen=True, slots=True)
class RecordColdStart:
    """Write that this attempt takes no warm Pod, so that another leader cannot claim one too. Then decide again."""


@dataclass(frozen=True, slots=True)
class Create:
    """Reserve room on the chosen node, and create the Pod there."""

    node: Node
    pod: dict[str, Any]
    requirements: Requirements
    choice: NodeChoice


@dataclass(frozen=True, slots=True)
class CreateUnbound:
    """Create the Pod without a node and without a reservation. Then decide again."""

    pod: dict[str, Any]
    requirements: Requirements


@dataclass(frozen=True, slots=True)
class Bind:
    """Reserve room on the chosen node, and bind the unbound Pod to it."""

    node: Node
    pod: PodFacts
    requirements: Requirements
    choice: NodeChoice


@dataclass(frozen=True, slots=True)
class Replace:
    """Delete the unbound Pod. The next attempt makes another."""

    pod: PodFacts
    why: str
    has_asked_in_vain: bool = False


@dataclass(frozen=True, slots=True)
class ReplaceForNode:
    """Delete the unbound Pod, because a node has room now and only kube-scheduler can bind the Sandbox's Pod."""

    node: Node
    pod: PodFacts
    requirements: Requirements


@dataclass(frozen=True, slots=True)
class Delegate:
    """Create the Pod without a node, so that kube-scheduler chooses one."""

    pod: dict[str, Any]
    choice: NodeChoice | None


class Until(Enum):
    """What ends a wait, besides its timer and a change of the Sandbox."""

    TIMER = auto()  # Nothing else does. The Sandbox leaves the queues, so that it blocks nobody.
    NEW_BACKOFF = auto()  # Its Pod is or would be rejected, so it pauses, and longer each time.
    CURRENT_BACKOFF = auto()
    QUOTA = auto()  # It joins the queue for quota.
    ROOM = auto()  # It joins the queue for nodes. The wait must have requirements, and a reason of WAITS_FOR_NODE.
    ITS_TURN = auto()  # It stays where it is in the queue for nodes.


@dataclass(frozen=True, slots=True)
class Wait:
    """Get no Pod yet, and say why in the status. Without a reason the status is not written."""

    reason: PlacedReason | None
    message: str = ""
    until: Until = Until.TIMER
    retry_seconds: float = 10.0
    requirements: Requirements | None = None
    choice: NodeChoice | None = None
    mark: PodFacts | None = None  # The unbound Pod to mark as unschedulable, so that an autoscaler adds a node.


Action = Claim | RecordColdStart | Create | CreateUnbound | Bind | Replace | ReplaceForNode | Delegate | Wait


def decide(sandbox: Sandbox, inputs: SandboxInputs, cluster: ClusterInputs) -> Action:  # noqa: C901, PLR0911, PLR0912 - Each rule returns.
    """Return the action of the first rule that applies."""
    # 1. After a rejected or lost Pod, the Sandbox pauses.
    if inputs.backoff_seconds > 0:
        if inputs.waits_for == inputs.backoff_reason:
            return _as_before(sandbox, Until.CURRENT_BACKOFF, inputs.backoff_seconds)
        return Wait(None, until=Until.CURRENT_BACKOFF, retry_seconds=inputs.backoff_seconds)

    # 2. A closed Sandbox must not start before its NetworkPolicies are in force.
    if (obstacle := inputs.network_obstacle) is not None:
        reason = None if obstacle.is_brief else obstacle.reason
        return Wait(reason, obstacle.message, retry_seconds=obstacle.retry_seconds)

    # 3. An unbound Pod is bound only if a new one would be the same.
    if inputs.pod is not None and not _is_current(inputs.pod, sandbox, inputs):
        return Replace(inputs.pod, "the Sandbox or its network had changed")
    if inputs.pod is not None and not inputs.may_bind:
        return Replace(inputs.pod, "the operator may not bind Pods")

    # 4. A Pod that the API server would reject must not take room from others.
    requirements = inputs.requirements
    if inputs.spec_problem or requirements is None:
        return rejected(PlacedReason.INVALID_POD, inputs.spec_problem, requirements)
    if inputs.webhook_failure:
        return rejected(PlacedReason.REFUSED_BY_POLICY, inputs.webhook_failure, requirements)

    # 5. A warm Pod already has its room and its quota, so taking one overtakes nobody. If a pool could have served the
    #    Sandbox but has no Pod for it, the cold start is recorded first.
    match inputs.warm_pod:
        case Hit() as hit:
            return Claim(hit, requirements)
        case Miss(reason=MissReason.NO_READY_POD | MissReason.CLAIM_REJECTED):
            return RecordColdStart()

    # 6. Those that already wait for the namespace's quota go first.
    if inputs.quota_rejection is not None:
        if inputs.waits_for == PlacedReason.QUOTA_EXCEEDED:
            return _as_before(sandbox, Until.QUOTA)
        message = f"other Sandboxes are ahead of it: {''.join(inputs.quota_rejection.partition('exceeded quota')[1:])}"
        return Wait(PlacedReason.QUOTA_EXCEEDED, message, Until.QUOTA, inf, requirements)

    # 7. A Pod that needs kube-scheduler anyway goes to the one that places by load, if that is installed.
    if _suits_our_scheduler(sandbox, requirements, inputs, cluster) and (pod := unplaced_pod(sandbox, inputs, cluster)):
        return _delegate(pod, None, cluster)

    # 8. Where admission changes what matters for placement, the Pod that it has made is placed.
    needs_pod = inputs.admission_changes_placement and inputs.pod is None
    may_create = needs_pod and may_create_unbound(sandbox, requirements, inputs, cluster)
    if may_create and (unbound := _create_unbound(sandbox, requirements, inputs, cluster)):
        return unbound

    # 9. A Pod with a scheduling gate must not get a node.
    if gates := _gates_of(inputs.pod or inputs.dry_run_pod):
        return _await_gates(gates, sandbox, requirements, inputs, cluster)

    return _find_node(sandbox, admitted_requirements(requirements, inputs), inputs, cluster)


def _find_node(sandbox: Sandbox, requirements: Requirements, inputs: SandboxInputs, cluster: ClusterInputs) -> Action:
    seconds_left = seconds_until_asking(requirements, inputs, cluster)
    is_ours = _operator_binds(sandbox, requirements, inputs, cluster)
    has_asked = inputs.pod is not None and inputs.pod.unbound is not None and inputs.pod.unbound.asks_for_node
    asks = seconds_left <= 0 and not has_asked and not (is_ours and inputs.has_too_many_unbound)

    # 10. Best-of-K chooses a node, unless a Sandbox just like this one is ahead of it and has found none. One that is
    #     about to ask for a new node looks for itself.
    keeps_its_place = inputs.has_equal_ahead and inputs.waits_for in WAITS_FOR_NODE and not asks
    choice = None if keeps_its_place else _choose(requirements, inputs, cluster)
    if choice is not None and choice.chosen is not None:
        return _take(choice.chosen.node, choice, sandbox, requirements, inputs, cluster)

    # 11. No node has room. After `--scheduler-after` the Sandbox asks for one, with a Pod that autoscalers see. It does
    #     not ask while a node only lets other Pods start first.
    if choice is not None:
        if inputs.pod is not None and (why := _why_it_asks_in_vain(inputs.pod, choice, sandbox, inputs, cluster)):
            return Replace(inputs.pod, why, has_asked_in_vain=True)
        if is_ours and Rejection.STARTING in choice.rejected:
            asks = False
        if asks and inputs.pod is None and (create := _ask(choice, sandbox, requirements, inputs, cluster)):
            return create

    # 12. The Sandbox waits for a node.
    if seconds_left <= 0:
        is_done_asking = has_asked or (asks and not inputs.has_too_many_unbound)
        seconds_left = inf if is_done_asking else _LIMIT_SECONDS
    retry_seconds = min(inputs.recheck_seconds, seconds_left)
    if choice is None:
        return _as_before(sandbox, Until.ITS_TURN, retry_seconds)
    reason, message = _why_no_node(choice, requirements, inputs, cluster)
    return Wait(reason, message, Until.ROOM, retry_seconds, requirements, choice, inputs.pod if asks else None)


def _take(  # noqa: PLR0917 - The last four are those of every rule.
    node: Node,
    choice: NodeChoice,
    sandbox: Sandbox,
    requirements: Requirements,
    inputs: SandboxInputs,
    cluster: ClusterInputs,
) -> Create | Bind | ReplaceForNode:
    if inputs.pod is None:
        return Create(node, _pod_on(node, sandbox, requirements, inputs, cluster), requirements, choice)
    if scheduler_features(sandbox.spec):
        return ReplaceForNode(node, inputs.pod, requirements)
    return Bind(node, inputs.pod, requirements, choice)


def _ask(
    choice: NodeChoice, sandbox: Sandbox, requirements: Requirements, inputs: SandboxInputs, cluster: ClusterInputs
) -> CreateUnbound | Delegate | None:
    """Leave the Pod to kube-scheduler if only that can help, unless it would take a node that we count as full."""
    has_full_node = Rejection.MEMORY_CEILING in choice.rejected
    if inputs.may_bind and not cluster.fleet.unlisted(requirements.requests):
        has_full_node = _is_full_by_own_rules(choice)
    if not has_full_node and not _operator_binds(sandbox, requirements, inputs, cluster):
        pod = unplaced_pod(sandbox, inputs, cluster)
        return None if pod is None else _delegate(pod, choice, cluster)
    if not inputs.may_bind or inputs.has_too_many_unbound:
        return None
    return _create_unbound(sandbox, requirements, inputs, cluster)


def _is_full_by_own_rules(choice: NodeChoice) -> bool:
    return any(why in choice.rejected for why in FULL_BY_OWN_RULES)


def _why_it_asks_in_vain(
    pod: PodFacts, choice: NodeChoice, sandbox: Sandbox, inputs: SandboxInputs, cluster: ClusterInputs
) -> str:
    """Return why a waiting Sandbox needs another Pod than its unbound one, or "" if it does not."""
    if cluster.settings.scheduler_after_seconds is None or inputs.has_asked_in_vain:
        return ""
    if _is_full_by_own_rules(choice):
        return "it did not show autoscalers which nodes are full" if pod.full_node_term is None else ""
    if inputs.can_preempt or scheduler_features(sandbox.spec):
        return "kube-scheduler may find room for the next one"
    return ""


def admitted_requirements(requirements: Requirements, inputs: SandboxInputs) -> Requirements:
    if inputs.pod is not None:
        return as_admitted(requirements, inputs.pod)
    return requirements if inputs.dry_run_pod is None else with_admitted_nodes(requirements, inputs.dry_run_pod)


def may_create_unbound(
    sandbox: Sandbox, requirements: Requirements, inputs: SandboxInputs, cluster: ClusterInputs
) -> bool:
    return _operator_binds(sandbox, requirements, inputs, cluster) and not inputs.has_too_many_unbound


def seconds_until_asking(requirements: Requirements, inputs: SandboxInputs, cluster: ClusterInputs) -> float:
    """Return how much longer to wait before asking for a node. Waiting is useless for a resource that no node lists."""
    if cluster.fleet.unlisted(requirements.requests):
        return 0.0
    after = cluster.settings.scheduler_after_seconds
    return inf if after is None else after - inputs.waited_seconds


def rejected(reason: PlacedReason, message: str, requirements: Requirements | None) -> Wait:
    """Return the wait of a Sandbox whose Pod the API server has rejected, or would reject."""
    return Wait(reason, message, Until.NEW_BACKOFF, inf, requirements)


def unplaced_pod(sandbox: Sandbox, inputs: SandboxInputs, cluster: ClusterInputs) -> dict[str, Any] | None:
    """Return the Sandbox's Pod without a node, or None if its node selectors contradict each other."""
    if inputs.requirements is None:
        return None
    try:
        return build_unplaced_pod(
            sandbox,
            inputs.attempt,
            inputs.requirements,
            overcommit_percent=cluster.parameters.overcommit_percent,
            run_as=inputs.run_as,
            network=inputs.network,
        )
    except PodSpecError:
        return None


def unbound_pod(sandbox: Sandbox, inputs: SandboxInputs, cluster: ClusterInputs) -> dict[str, Any] | None:
    pod = unplaced_pod(sandbox, inputs, cluster)
    return pod and as_unbound(pod, source_of(sandbox, inputs.network))


def _operator_binds(
    sandbox: Sandbox, requirements: Requirements, inputs: SandboxInputs, cluster: ClusterInputs
) -> bool:
    """Return False if only kube-scheduler can help. A resource that no node lists may come from a DRA driver."""
    return inputs.pod is not None or (
        inputs.may_bind
        and not inputs.can_preempt
        and not scheduler_features(sandbox.spec)
        and not cluster.fleet.unlisted(requirements.requests)
    )


def _is_current(pod: PodFacts, sandbox: Sandbox, inputs: SandboxInputs) -> bool:
    is_same = pod.unbound is not None and pod.unbound.source == source_of(sandbox, inputs.network)
    return is_same and pod.attempt_id == sandbox.attempt_id(inputs.attempt)


def _gates_of(pod: PodFacts | None) -> str:
    return "" if pod is None or pod.unbound is None else ", ".join(pod.unbound.gates)


def _await_gates(
    gates: str, sandbox: Sandbox, requirements: Requirements, inputs: SandboxInputs, cluster: ClusterInputs
) -> Wait | Delegate:
    if not _operator_binds(sandbox, requirements, inputs, cluster) and (pod := unplaced_pod(sandbox, inputs, cluster)):
        return _delegate(pod, None, cluster)
    message = f"its Pod has the scheduling gate {gates}"
    retry_seconds = inf
    if inputs.pod is None:
        message = f"its Pod would have the scheduling gate {gates}; {_TOO_MANY}"
        retry_seconds = _LIMIT_SECONDS
    return Wait(PlacedReason.SCHEDULING_GATED, message, retry_seconds=retry_seconds, requirements=requirements)


def _create_unbound(
    sandbox: Sandbox, requirements: Requirements, inputs: SandboxInputs, cluster: ClusterInputs
) -> CreateUnbound | None:
    pod = unbound_pod(sandbox, inputs, cluster)
    return None if pod is None else CreateUnbound(pod, requirements)


def _delegate(pod: dict[str, Any], choice: NodeChoice | None, cluster: ClusterInputs) -> Delegate:
    if cluster.settings.scheduler_name:
        pod["spec"]["schedulerName"] = cluster.settings.scheduler_name
    return Delegate(pod, choice)


def _as_before(sandbox: Sandbox, until: Until, retry_seconds: float = inf) -> Wait:
    """Repeat the reason in the status, which then changes only if its observedGeneration is behind."""
    old = sandbox.status.condition(SandboxCondition.PLACED)
    if old is None:
        return Wait(None, "", until, retry_seconds)
    return Wait(PlacedReason(old.reason), old.message, until, retry_seconds)


def _suits_our_scheduler(
    sandbox: Sandbox, requirements: Requirements, inputs: SandboxInputs, cluster: ClusterInputs
) -> bool:
    """Return whether a Sandbox needs kube-scheduler, and no rule applies that only the operator enforces."""
    if not cluster.settings.scheduler_name or not scheduler_features(sandbox.spec):
        return False
    return (
        inputs.pod is None
        and not inputs.excluded
        and requirements.preferred_node is None
        and requirements.nominal == requirements.requests.size
        and cluster.parameters.starting_cap is None
        and not own_rules_may_apply(cluster.fleet.nodes.values(), requirements, cluster.parameters)
        and not any(
            node.settings.unschedulable or node.overcommit_percent(cluster.parameters.overcommit_percent) < 100
            for node in cluster.fleet.nodes.values()
        )
    )


def _choose(requirements: Requirements, inputs: SandboxInputs, cluster: ClusterInputs) -> NodeChoice:
    fleet = cluster.fleet
    parameters = cluster.parameters
    return choose(Request(fleet, requirements, parameters, cluster.rng, cluster.now_s, inputs.excluded, inputs.kept))


def _pod_on(
    node: Node, sandbox: Sandbox, requirements: Requirements, inputs: SandboxInputs, cluster: ClusterInputs
) -> dict[str, Any]:
    return build_pod(
        sandbox,
        inputs.attempt,
        requirements,
        node_name=node.facts.name,
        node_uid=node.facts.uid,
        overcommit_percent=node.overcommit_percent(cluster.parameters.overcommit_percent),
        run_as=inputs.run_as,
        network=inputs.network,
    )


def _why_no_node(
    choice: NodeChoice, requirements: Requirements, inputs: SandboxInputs, cluster: ClusterInputs
) -> tuple[PlacedReason, str]:
    message = no_node_message(choice, len(cluster.fleet.nodes), requirements)
    if inputs.excluded and inputs.last_node_failure:
        message += f"; the last was {inputs.last_node_failure}"
    if cluster.settings.scheduler_after_seconds is None and not _SHORTAGES.isdisjoint(choice.rejected):
        message += "; an autoscaler sees a waiting Sandbox only if the operator has --scheduler-after"
    if cluster.settings.scheduler_after_seconds is not None:
        message += autoscaler_note(
            choice,
            requirements,
            inputs.excluded,
            cluster.fleet,
            parameters=cluster.parameters,
            now_s=cluster.now_s,
            sees_marks=inputs.pod is not None and inputs.pod.full_node_term is not None,
        )
        message += f"; {_TOO_MANY}" if inputs.has_too_many_unbound else ""
    if requirements.priority_class and inputs.priority_problem:
        message += f"; {inputs.priority_problem}"
    if inputs.was_unschedulable:
        return PlacedReason.UNSCHEDULABLE, message
    return PlacedReason.NODES_REFUSED if inputs.excluded else PlacedReason.NO_ELIGIBLE_NODE, message
