"""Describes a placement decision for the status: its numbers, and a message."""

from collections.abc import Sequence
from datetime import datetime

from sandberth.core.nodes.constraints import Rejection
from sandberth.core.placement.ceilings import CEILINGS
from sandberth.core.placement.choice import NodeChoice
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.parameters import Parameters
from sandberth.core.placement.score import ScoredNode
from sandberth.core.quantity import format_cpu
from sandberth.kube.resources.sandbox import MAX_RECORDED_CANDIDATES, Candidate, Decision, DecisionFlags


def decision_record(choice: NodeChoice, attempt: int, parameters: Parameters, now: datetime) -> Decision:
    """Convert a choice to `status.placement`."""
    chosen = choice.chosen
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
        sampled=choice.compared,
        candidates=tuple(_candidate_record(candidate) for candidate in choice.candidates[:MAX_RECORDED_CANDIDATES]),
        rejected={str(why): count for why, count in sorted(choice.rejected.items())},
        decided_at=now,
    )


def _candidate_record(candidate: ScoredNode) -> Candidate:
    report_age_seconds = None
    if candidate.report_age_seconds is not None:
        report_age_seconds = max(0, int(candidate.report_age_seconds))
    return Candidate(
        node=candidate.node.facts.name,
        score=round(candidate.score, 6),
        accounted=format_cpu(candidate.accounted_cpu),
        in_progress=candidate.in_progress,
        report_age_seconds=report_age_seconds,
    )


def placed_message(
    choice: NodeChoice,
    parameters: Parameters,
    requirements: Requirements,
    ignored: Sequence[str],
    left_to_scheduler: Sequence[str] = (),
) -> str:
    """Return why this node was chosen, and which fields need kube-scheduler."""
    chosen = choice.chosen
    if chosen is None:
        return ""
    parts = [_main_reason(chosen, choice, parameters)]
    if _missed_preferred_node(choice):
        why = choice.preferred_rejection or "there is no such node"
        parts.append(f"the preferred node {requirements.preferred_node} was not eligible: {why}")
    if choice.spare:
        parts.append("it is a spare node, because none of the nodes that the target load needs could serve")
    if choice.fallback and not chosen.guesses:
        parts.append("it has no fresh report")
    parts.extend(_guess_messages(chosen, choice))
    if left_to_scheduler:
        parts.append(f"needs kube-scheduler for {', '.join(left_to_scheduler)}")
    if not choice.preferred:
        parts.extend(choice.last_resorts)
    if ignored:
        parts.append(f"not scored: {', '.join(ignored)}")
    return "; ".join(parts)


def _guess_messages(chosen: ScoredNode, choice: NodeChoice) -> list[str]:
    """Say what was guessed about the chosen node, and name the best node that has a penalty."""
    messages = [] if chosen.penalty else list(chosen.guesses)
    penalized = next((each for each in choice.candidates if each.penalty), None)
    if penalized is not None:
        messages.append(_penalty_message(penalized))
    return messages


def _penalty_message(scored: ScoredNode) -> str:
    reasons = " and ".join(scored.guesses)
    return f"the score of {scored.node.facts.name} includes a penalty of {scored.penalty:.4f}, because {reasons}"


def _missed_preferred_node(choice: NodeChoice) -> bool:
    return choice.preferred is False  # It is None if the Sandbox prefers no node.


def _main_reason(chosen: ScoredNode, choice: NodeChoice, parameters: Parameters) -> str:
    name = chosen.node.facts.name
    if choice.preferred:
        return f"{name} is the preferred node and has capacity"
    if choice.by_image is not None:
        other = choice.by_image.passed_over
        scores = f"score {chosen.score:.4f} against {other.score:.4f}, {parameters.mode} mode"
        return f"{name} {choice.by_image.reason}, which decided against {other.node.facts.name}: {scores}"
    tied = [candidate for candidate in choice.candidates if candidate.score == chosen.score]
    how = "lowest score" if any(each.penalty for each in choice.candidates) else "lowest load"
    if len(tied) > 1:
        how += f" (tied with {len(tied) - 1} more)"
    return f"{name} has the {how} of {choice.compared} compared: score {chosen.score:.4f}, {parameters.mode} mode"


def no_node_message(choice: NodeChoice, node_count: int, requirements: Requirements) -> str:
    """Return why no node can take a Sandbox, with the number of nodes rejected for each reason."""
    if node_count == 0:
        return "the cluster has no nodes"
    counts = sorted(choice.rejected.items(), key=lambda item: (-item[1], item[0]))  # The most frequent reason first.
    text = ", ".join(f"{count} {why}" for why, count in counts)
    message = f"0 of {node_count} nodes are eligible: {text}"
    if _missed_preferred_node(choice) and choice.preferred_rejection is None:
        message += f"; the preferred node {requirements.preferred_node} does not exist"
    if Rejection.KEPT in choice.rejected:
        message += "; free room is kept for a Sandbox that is ahead of this one"
    for ceiling in CEILINGS:
        if ceiling.rejection in choice.rejected:
            name = ceiling.resource.name
            message += f"; with it, the expected {name} usage would exceed {ceiling.flag}"
    missing = []
    for why, _ in counts:
        if why == Rejection.OPERATING_SYSTEM:
            missing.append(f"the operating system {requirements.constraints.operating_system}")
        elif why == Rejection.EXTENDED:
            missing.extend(f"{amount} free {name}" for name, amount in requirements.requests.extended)
    if missing:
        message += f"; it needs a node with {', '.join(missing)}: add one, or change the Sandbox"
    return message
