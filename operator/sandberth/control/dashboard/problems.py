"""Chooses the sentences at the top of the dashboard, which say what is wrong with nodes and why Sandboxes wait."""

from collections import defaultdict
from collections.abc import Iterable

from sandberth.control.cache.phases import WaitingGroup
from sandberth.control.nodes.conditions import problem_of
from sandberth.core.placement.fleet import Node
from sandberth.core.wording import counted

_MAX_PER_REASON = 3  # So a common problem cannot hide a rare one.


def node_problems(nodes: Iterable[Node], now_s: float) -> list[str]:
    by_reason: dict[str, list[str]] = defaultdict(list)
    for node in nodes:
        if problem := problem_of(node, now_s):
            by_reason[problem.reason].append(problem.sentence)
    shown = []
    for reason, sentences in sorted(by_reason.items()):
        shown += sentences[:_MAX_PER_REASON]
        shown += _rest(len(sentences), "node", reason)
    return shown


def waiting_problems(waiting: Iterable[WaitingGroup]) -> list[str]:
    by_reason: dict[str, list[WaitingGroup]] = defaultdict(list)
    for group in sorted(waiting, key=lambda group: group.sandboxes, reverse=True):
        by_reason[group.reason].append(group)
    shown = []
    for reason, groups in sorted(by_reason.items()):
        shown += [group.describe() for group in groups[:_MAX_PER_REASON]]
        shown += _rest(len(groups), "namespace", reason)
    return shown


def _rest(total: int, noun: str, reason: str) -> list[str]:
    if total <= _MAX_PER_REASON:
        return []
    others = counted(total - _MAX_PER_REASON, f"more {noun}")
    return [f"{reason} also applies to {others}"]
