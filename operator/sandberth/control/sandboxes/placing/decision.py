"""Decides what a Sandbox that needs a Pod gets: a warm Pod, a node, or a reason to wait.

`decide` sends no request and reserves nothing. `placer.py` gathers its inputs and carries out the action that it
returns. To add a reason to wait, return another `Wait` here, and list the reason in `PlacedReason` and in
docs/conditions.md.
"""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from math import inf
from random import Random
from typing import Any

from sandberth.control.cache.networks import NetworkObstacle
from sandberth.control.scheduling.explanation import no_node_message
from sandberth.control.scheduling.warmstart import Hit, Miss
from sandberth.control.settings import Settings
from sandberth.core.constraints import Rejection
from sandberth.core.fit import Requirements
from sandberth.core.fleet import Fleet, Node
from sandberth.core.parameters import Parameters
from sandberth.core.placement import NodeChoice, choose_unless_kept
from sandberth.kube.names import WAITS_FOR_NODE, MissReason, Network, PlacedReason, RunAs, SandboxCondition
from sandberth.kube.podbuilding.building import build_pod, build_unplaced_pod
from sandberth.kube.podbuilding.template import scheduler_features
from sandberth.kube.resources.pods import PodSpecError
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

    warm_pod: Hit | Miss | None = None  # None if no pool selects it, or its status already records a cold start.
    quota_rejection: str | None = None  # What the API server told the Sandboxes that are ahead of it.

    excluded: frozenset[str] = frozenset()  # The UIDs of the nodes that it must avoid, because they failed it.
    last_node_failure: str = ""
    was_unschedulable: bool = False  # On one of the excluded nodes.
    is_behind_its_like: bool = False  # A Sandbox with the same requirements waits for a node ahead of it.
    keep_for_another: Callable[[Node], bool] = lambda _: False  # Offers a node to the Sandboxes that are ahead of it.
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


Action = Claim | RecordColdStart | Create | Delegate | Wait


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

    # 3. A Pod that the API server would reject must not take room from others.
    requirements = inputs.requirements
    if inputs.spec_problem or requirements is None:
        return rejected(PlacedReason.INVALID_POD, inputs.spec_problem, requirements)
    if inputs.webhook_failure:
        return rejected(PlacedReason.REFUSED_BY_POLICY, inputs.webhook_failure, requirements)

    # 4. A warm Pod already has its room and its quota, so taking one overtakes nobody. If a pool could have served the
    #    Sandbox but has no Pod for it, the cold start is recorded first.
    match inputs.warm_pod:
        case Hit() as hit:
            return Claim(hit, requirements)
        case Miss(reason=MissReason.NO_READY_POD | MissReason.CLAIM_REJECTED):
            return RecordColdStart()

    # 5. Those that already wait for the namespace's quota go first.
    if inputs.quota_rejection is not None:
        if inputs.waits_for == PlacedReason.QUOTA_EXCEEDED:
            return _as_before(sandbox, Until.QUOTA)
        message = f"other Sandboxes are ahead of it: {''.join(inputs.quota_rejection.partition('exceeded quota')[1:])}"
        return Wait(PlacedReason.QUOTA_EXCEEDED, message, Until.QUOTA, inf, requirements)

    # 6. A Pod that needs kube-scheduler anyway goes to the one that places by load, if that is installed.
    if _suits_our_scheduler(sandbox, requirements, inputs, cluster) and (pod := unplaced_pod(sandbox, inputs, cluster)):
        return _delegate(pod, None, cluster)

    # 7. Best-of-K chooses a node, unless a Sandbox just like this one is ahead of it and has found none.
    keeps_its_place = inputs.is_behind_its_like and inputs.waits_for in WAITS_FOR_NODE
    choice = None if keeps_its_place else _choose(requirements, inputs, cluster)
    if choice is not None and choice.chosen is not None:
        node = choice.chosen.node
        return Create(node, _pod_on(node, sandbox, requirements, inputs, cluster), requirements, choice)

    # 8. No node has room. After `--scheduler-after`, kube-scheduler gets the Pod, so that autoscalers see it.
    seconds_left = _patience_seconds(requirements, cluster) - inputs.waited_seconds
    if seconds_left <= 0 and (pod := unplaced_pod(sandbox, inputs, cluster)):
        return _delegate(pod, choice, cluster)

    # 9. Until then the Sandbox waits for a node.
    retry_seconds = min(inputs.recheck_seconds, seconds_left if seconds_left > 0 else inf)
    if choice is None:
        return _as_before(sandbox, Until.ITS_TURN, retry_seconds)
    reason, message = _why_no_node(choice, requirements, inputs, cluster)
    return Wait(reason, message, Until.ROOM, retry_seconds, requirements, choice)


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


def _delegate(pod: dict[str, Any], choice: NodeChoice | None, cluster: ClusterInputs) -> Delegate:
    if cluster.settings.scheduler_name:
        pod["spec"]["schedulerName"] = cluster.settings.scheduler_name
    return Delegate(pod, choice)


def _as_before(sandbox: Sandbox, until: Until, retry_seconds: float = inf) -> Wait:
    """Repeat the reason in the status, which then changes only if its observedGeneration is behind."""
    old = sandbox.status.condition(SandboxCondition.PLACED)
    reason, message = (None, "") if old is None else (PlacedReason(old.reason), old.message)
    return Wait(reason, message, until, retry_seconds)


def _suits_our_scheduler(
    sandbox: Sandbox, requirements: Requirements, inputs: SandboxInputs, cluster: ClusterInputs
) -> bool:
    """Return whether a Sandbox needs kube-scheduler, and no rule applies that only the operator enforces."""
    if not cluster.settings.scheduler_name or not scheduler_features(sandbox.spec):
        return False
    return (
        not inputs.excluded
        and requirements.preferred_node is None
        and requirements.nominal == requirements.requests.size
        and cluster.parameters.starting_cap is None
        and not any(
            node.settings.unschedulable
            or node.settings.max_sandboxes is not None
            or node.overcommit_percent(cluster.parameters.overcommit_percent) < 100
            for node in cluster.fleet.nodes.values()
        )
    )


def _choose(requirements: Requirements, inputs: SandboxInputs, cluster: ClusterInputs) -> NodeChoice:
    return choose_unless_kept(
        cluster.fleet,
        requirements,
        excluded=inputs.excluded,
        keep_for_another=inputs.keep_for_another,
        parameters=cluster.parameters,
        rng=cluster.rng,
        now_s=cluster.now_s,
    )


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


def _patience_seconds(requirements: Requirements, cluster: ClusterInputs) -> float:
    """Return how long to wait for a node. Only kube-scheduler can help with a resource that no node lists."""
    if cluster.fleet.unlisted(requirements.requests):
        return 0.0
    after = cluster.settings.scheduler_after_seconds
    return inf if after is None else after


def _why_no_node(
    choice: NodeChoice, requirements: Requirements, inputs: SandboxInputs, cluster: ClusterInputs
) -> tuple[PlacedReason, str]:
    message = no_node_message(choice, len(cluster.fleet.nodes), requirements)
    if inputs.excluded and inputs.last_node_failure:
        message += f"; the last was {inputs.last_node_failure}"
    if cluster.settings.scheduler_after_seconds is None and not _SHORTAGES.isdisjoint(choice.rejected):
        message += "; an autoscaler sees a waiting Sandbox only if the operator has --scheduler-after"
    if requirements.priority_class and inputs.priority_problem:
        message += f"; {inputs.priority_problem}"
    if inputs.was_unschedulable:
        return PlacedReason.UNSCHEDULABLE, message
    return PlacedReason.NODES_REFUSED if inputs.excluded else PlacedReason.NO_ELIGIBLE_NODE, message
