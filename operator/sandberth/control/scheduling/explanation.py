"""Describes a placement decision for the status: its numbers, and a message."""

from collections.abc import Sequence
from datetime import datetime

from sandberth.core.nodes.constraints import Rejection
from sandberth.core.placement.choice import NodeChoice
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.parameters import Parameters
from sandberth.core.quantity import format_cpu
from sandberth.kube.resources.sandbox import MAX_CANDIDATES, Candidate, Decision, DecisionFlags


def decision_record(decision: NodeChoice, attempt: int, parameters: Parameters, now: datetime) -> Decision:
    """Convert a decision to `status.placement`."""
    chosen = decision.chosen
    k = "all" if parameters.sample_size is None else str(parameters.sample_size)
    overcommit = parameters.overcommit_percent
    if chosen is not None:
        overcommit = chosen.node.overcommit_percent(overcommit)
    return Decision(
        attempt=attempt,
        node=chosen.node.facts.name if chosen else None,
        score=round(chosen.score, 6) if chosen else None,
        view=parameters.mode.value,
        flags=DecisionFlags(
            k=k, overcommit_percent=overcommit, alpha=parameters.alpha_percent, sampler=parameters.sampler.value
        ),
        sampled=decision.compared,
        candidates=tuple(
            Candidate(
                node=candidate.node.facts.name,
                score=round(candidate.score, 6),
                accounted=format_cpu(candidate.accounted_cpu),
                in_progress=candidate.in_progress,
                report_age_seconds=None
                if candidate.report_age_seconds is None
                else max(0, int(candidate.report_age_seconds)),
            )
            for candidate in decision.candidates[:MAX_CANDIDATES]
        ),
        rejected={str(why): count for why, count in sorted(decision.rejected.items())},
        decided_at=now,
    )


def placed_message(
    decision: NodeChoice,
    parameters: Parameters,
    requirements: Requirements,
    ignored: Sequence[str],
    left_to_scheduler: Sequence[str] = (),
) -> str:
    """Return why this node was chosen, and which fields need kube-scheduler."""
    chosen = decision.chosen
    if chosen is None:
        return ""
    name = chosen.node.facts.name
    if decision.preferred:
        parts = [f"{name} is the preferred node and has capacity"]
    elif (by_image := decision.by_image) is not None:
        other = by_image.passed_over
        scores = f"score {chosen.score:.4f} against {other.score:.4f}, {parameters.mode} mode"
        parts = [f"{name} {by_image.reason}, which decided against {other.node.facts.name}: {scores}"]
    else:
        count = decision.compared
        tied = sum(candidate.score == chosen.score for candidate in decision.candidates)
        how = "lowest load" if tied == 1 else f"lowest load (tied with {tied - 1} more)"
        parts = [f"{name} has the {how} of {count} compared: score {chosen.score:.4f}, {parameters.mode} mode"]
    if decision.preferred is False:
        why = decision.preferred_rejection or "there is no such node"
        parts.append(f"the preferred node {requirements.preferred_node} was not eligible: {why}")
    if decision.spare:
        parts.append("it is a spare node, because none of the nodes that the target load needs could serve")
    if decision.fallback:
        parts.append("it has no fresh report, and no node that has one was eligible")
    if left_to_scheduler:
        parts.append(f"bound by kube-scheduler: {', '.join(left_to_scheduler)}")
    avoided = requirements.constraints.avoided_taints(chosen.node.facts)
    if avoided and not decision.preferred:
        parts.append(f"it has the taint {avoided[0].key}:PreferNoSchedule, and no node without one was eligible")
    if not decision.preferred:
        parts += decision.drawbacks
    if ignored:
        parts.append(f"not scored: {', '.join(ignored)}")
    return "; ".join(parts)


def no_node_message(decision: NodeChoice, node_count: int, requirements: Requirements) -> str:
    """Return why no node can take a Sandbox, with the number of nodes rejected for each reason."""
    if node_count == 0:
        return "the cluster has no nodes"
    counts = sorted(decision.rejected.items(), key=lambda item: (-item[1], item[0]))
    text = ", ".join(f"{count} {why}" for why, count in counts)
    message = f"0 of {node_count} nodes are eligible: {text}"
    if decision.preferred is False and decision.preferred_rejection is None:
        message += f"; the preferred node {requirements.preferred_node} does not exist"
    if Rejection.KEPT in decision.rejected:
        message += "; free room is kept for a Sandbox that is ahead of this one"
    if Rejection.MEMORY_CEILING in decision.rejected:
        message += "; the memory in use must fall below best-of-k-memory-ceiling, because Sandboxes may grow further"
    constraints = requirements.constraints
    requests = requirements.requests
    needs = {
        Rejection.OPERATING_SYSTEM: [f"the operating system {constraints.operating_system}"],
        Rejection.EXTENDED: [f"{amount} free {name}" for name, amount in requests.extended],
    }
    if missing := [need for why, _ in counts for need in needs.get(why, ())]:
        message += f"; it needs a node with {', '.join(missing)}: add one, or change the Sandbox"
    return message
