"""Chooses the sentences at the top of the dashboard: what is wrong with flags, nodes and pools, and who waits."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence

from sandberth.control.cache.phases import WaitingGroup
from sandberth.control.dashboard.pools import PoolRow
from sandberth.control.nodes.conditions import problem_of
from sandberth.core.placement.fleet import Node
from sandberth.core.wording import counted
from sandberth.kube.names import FLAGS_CONFIGMAP, FreshReason

_MAX_PER_REASON = 3  # So a common problem cannot hide a rare one.
_MAX_FURTHER_WAITS_PER_REASON = 50  # Every snapshot carries them, whether or not anybody looks.


def flag_problems(warnings: Iterable[str]) -> list[str]:
    return [f"Flags: {warning}" for warning in warnings]


def missing_flags_problem(namespace: str) -> str:
    problem = f"there is no ConfigMap {namespace}/{FLAGS_CONFIGMAP}, so all flags have their defaults"
    return f"Flags: {problem}; `sandberth flags set` creates it"


def node_problems(nodes: Iterable[Node], now_s: float, *, expects_reports: bool) -> list[str]:
    by_reason: dict[str, list[str]] = defaultdict(list)
    for node in nodes:
        if problem := problem_of(node, now_s):
            by_reason[problem.reason].append(problem.sentence)
    if not expects_reports:
        by_reason.pop(FreshReason.STALE, None)
    return _first_of_each(by_reason, "node")


def unready_after_outage_problems(node_count: int) -> list[str]:
    if not node_count:
        return []
    subject = counted(node_count, "node is", "nodes are")
    return [f"{subject} not ready, perhaps only because the API server was unreachable; wait a minute before you act"]


def deleted_node_problems(sandboxes_by_node: Mapping[str, int]) -> list[str]:
    sentences = []
    for name, count in sorted(sandboxes_by_node.items()):
        subject = counted(count, "Sandbox", "Sandboxes")
        sentences.append(f"Node {name} is gone, so {subject} will fail (or move, if recovery is Recreate)")
    return _first_of_each({"That": sentences}, "node")


def pool_problems(pools: Iterable[PoolRow]) -> list[str]:
    by_reason: dict[str, list[str]] = defaultdict(list)
    for pool in pools:
        if pool.has_problem:
            state = f"Pool {pool.namespace}/{pool.name} is not full ({pool.reason})"
            by_reason[str(pool.reason)].append(f"{state}; its condition Ready has the details")
    return _first_of_each(by_reason, "pool")


def waiting_problems(waiting: Iterable[WaitingGroup]) -> list[str]:
    """Describe the first few groups of each reason, and count the rest."""
    shown = []
    for groups in _groups_of_each_reason(waiting):
        shown += _describe_first(groups, _MAX_PER_REASON)
    return shown


def further_waits(waiting: Iterable[WaitingGroup]) -> list[str]:
    """Describe the groups that `waiting_problems` only counts. The page shows them after a click."""
    shown = []
    for groups in _groups_of_each_reason(waiting):
        shown += _describe_first(groups[_MAX_PER_REASON:], _MAX_FURTHER_WAITS_PER_REASON)
    return shown


def _groups_of_each_reason(waiting: Iterable[WaitingGroup]) -> list[list[WaitingGroup]]:
    by_reason: dict[str, list[WaitingGroup]] = defaultdict(list)
    for group in sorted(waiting, key=lambda group: group.sandboxes, reverse=True):
        by_reason[group.reason].append(group)
    return [_each_cause_first(by_reason[reason]) for reason in sorted(by_reason)]


def _describe_first(groups: Sequence[WaitingGroup], count: int) -> list[str]:
    sentences = [group.describe() for group in groups[:count]]
    if rest := groups[count:]:
        sandboxes = counted(sum(group.sandboxes for group in rest), "more Sandbox", "more Sandboxes")
        namespaces = counted(len({group.namespace for group in rest}), "namespace")
        sentences.append(f"{rest[0].reason} also applies to {sandboxes} in {namespaces}")
    return sentences


def _each_cause_first(groups: Iterable[WaitingGroup]) -> list[WaitingGroup]:
    """Move groups that repeat a cause to the back, or a full cluster in fifty namespaces would hide a typo in one."""
    first_of_cause: dict[object, WaitingGroup] = {}
    repeats = []
    for group in groups:
        cause = None if group.quote is None else group.quote.cause
        if cause in first_of_cause:
            repeats.append(group)
        else:
            first_of_cause[cause] = group
    return [*first_of_cause.values(), *repeats]


def _first_of_each(sentences_by_reason: Mapping[str, list[str]], noun: str) -> list[str]:
    shown = []
    for reason, sentences in sorted(sentences_by_reason.items()):
        shown += sentences[:_MAX_PER_REASON]
        if len(sentences) > _MAX_PER_REASON:
            others = counted(len(sentences) - _MAX_PER_REASON, f"more {noun}")
            shown.append(f"{reason} also applies to {others}")
    return shown
