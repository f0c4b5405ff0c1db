"""Takes in the usage in a node's report: divides it among the Sandboxes, and learns from them."""

from collections import defaultdict
from math import inf

from sandberth.core.accounting.account import Account, Allocation, Measurement
from sandberth.core.accounting.learning import Evidence, LearnedUsage
from sandberth.core.accounting.profiles import RESOURCES, Profile, Resource
from sandberth.core.accounting.usagesums import Breakdown, UsageSums
from sandberth.core.nodes.report import Report

SETTLED_AFTER_SECONDS = 60.0
MEASUREMENT_TTL_SECONDS = 600.0
_SATURATED_SHARE = 0.95  # On a node this full, Sandboxes get less than they want.
_MAX_NORMAL_INFLATION = 1.1  # A kubelet samples a node and its Pods at different moments.


class Usage:
    """Holds what the measurements of all nodes have shown."""

    def __init__(self) -> None:
        self.learned = {resource: LearnedUsage(resource) for resource in RESOURCES}
        self.measured_nodes: set[str] = set()  # Their UIDs.
        self.fresh_until_s = -inf  # After this time no node has a fresh measurement.

    def new_sums(self) -> dict[Resource, UsageSums]:
        return {resource: UsageSums(learned) for resource, learned in self.learned.items()}

    def forget_node(self, node_uid: str) -> None:
        for learned in self.learned.values():
            learned.forget_node(node_uid)
        self.measured_nodes.discard(node_uid)
        if not self.measured_nodes:
            self.fresh_until_s = -inf

    def measure(self, account: Account, report: Report, now_s: float) -> None:
        if report.used is None:
            account.measurement = account.measurement._replace(fresh_until_s=-inf)
            return
        fresh_until_s = now_s + report.usage_expires_after_seconds
        counts_until_s = max(fresh_until_s, now_s + MEASUREMENT_TTL_SECONDS)
        self.measured_nodes.add(account.node_uid)
        self.fresh_until_s = max(self.fresh_until_s, fresh_until_s)
        account.measurement = Measurement(report.used, fresh_until_s, counts_until_s)

        sandboxes = [each for each in account.allocations.values() if each.attempt_id is not None]
        running: dict[Profile, list[Allocation]] = defaultdict(list)
        for each in sandboxes:
            if not each.starting and not each.warm and _is_listed(each, report):
                each.running_since_s = min(each.running_since_s, now_s)
                each.settled = now_s - each.running_since_s >= SETTLED_AFTER_SECONDS
                running[each.profile].append(each)

        for resource, learned in self.learned.items():
            breakdown = _break_down(account, sandboxes, report, resource, resource.amount(report.used))
            sums = UsageSums(learned, breakdown)
            for each in sandboxes:
                # Any other keeps its last figure. A Pod that was just claimed is still reported under its old ID.
                if each.key in breakdown.by_sandbox or _is_listed(each, report):
                    each.used[resource] = breakdown.by_sandbox.get(each.key, 0)
                sums.add(each.profile, each.used.get(resource, 0), settled=each.settled, warm=each.warm)
            account.usage[resource] = sums
            _learn_from_node(account, running, report, resource, now_s)


def _is_listed(allocation: Allocation, report: Report) -> bool:
    if report.complete:
        return allocation.key in report.sandboxes
    return allocation.is_observed


def _break_down(
    account: Account, sandboxes: list[Allocation], report: Report, resource: Resource, total: int
) -> Breakdown:
    figures = resource.figures(report)
    if figures is None:
        figures = _divide_by_size(account, sandboxes, report, resource, total)
    sum_of_figures = sum(figures.values())
    if sum_of_figures <= total:
        return Breakdown(total, total - sum_of_figures, figures)
    scaled = {attempt_id: used * total // sum_of_figures for attempt_id, used in figures.items()}
    return Breakdown(total, 0, scaled, inflation=sum_of_figures / max(1, total))


def _divide_by_size(
    account: Account, sandboxes: list[Allocation], report: Report, resource: Resource, total: int
) -> dict[str, int]:
    """Estimate each Sandbox's usage if a report has only the total. Warm Pods count among the other Pods."""
    if report.complete:
        sizes = {attempt_id: resource.amount(size) for attempt_id, size in report.sandboxes.items()}
        allocated = resource.amount(report.allocated)
    else:
        sizes = {each.key: resource.amount(each.nominal) for each in sandboxes if each.is_observed}
        unobserved = sum(resource.amount(each.nominal) for each in sandboxes if not each.is_observed)
        allocated = resource.amount(account.held) - unobserved
    for each in sandboxes:
        if each.warm:
            sizes.pop(each.key, None)
    sum_of_sizes = sum(sizes.values())
    other_requests = max(0, allocated - sum_of_sizes)
    if resource.is_reserved:
        to_divide = max(0, total - other_requests)
    else:  # Other Pods often use far less CPU than they request, and warm ones use none.
        active_others = max(0, other_requests - resource.amount(account.score.warm))
        to_divide = total * sum_of_sizes // max(1, sum_of_sizes + active_others)
    parts = {attempt_id: to_divide * size // sum_of_sizes for attempt_id, size in sizes.items() if size}
    for each in sandboxes:
        if each.key in parts:
            parts[each.key] = min(parts[each.key], resource.limit(each.profile))
    return parts


def _learn_from_node(
    account: Account, running: dict[Profile, list[Allocation]], report: Report, resource: Resource, now_s: float
) -> None:
    learned = account.usage[resource].learned
    breakdown = account.usage[resource].breakdown
    capacity = max(1, resource.amount(account.allocatable))
    learned.begin_measurement(account.node_uid, min(1.0, breakdown.background / capacity), now_s)
    may_be_too_low = (
        resource.figures(report) is None
        or breakdown.inflation > _MAX_NORMAL_INFLATION
        or breakdown.total >= _SATURATED_SHARE * capacity
    )
    for profile, similar in running.items():
        measured = [each for each in similar if each.key in breakdown.by_sandbox]
        _learn_from_sandboxes(learned, profile, measured, resource, is_exact=not may_be_too_low, now_s=now_s)


def _learn_from_sandboxes(
    learned: LearnedUsage,
    profile: Profile,
    sandboxes: list[Allocation],
    resource: Resource,
    *,
    is_exact: bool,
    now_s: float,
) -> None:
    limit = resource.limit(profile)
    settled = []
    young = []
    replaced = []
    for each in sandboxes:
        used = min(each.used[resource], limit)
        if each.settled:
            settled.append(used)
            continue
        young.append(used)
        if resource in each.taught:
            replaced.append(each.taught[resource])
        each.taught[resource] = used
    if settled:
        learned.learn(profile, Evidence.SETTLED, used=sum(settled), count=len(settled), now_s=now_s)
    if settled and is_exact:
        learned.learn(profile, Evidence.EXACT, used=sum(settled), count=len(settled), now_s=now_s)
    if young:
        newcomers = len(young) - len(replaced)
        learned.learn(profile, Evidence.YOUNG, used=sum(young) - sum(replaced), count=newcomers, now_s=now_s)
    if sandboxes:
        learned.learn(profile, Evidence.RECENT, used=sum(settled) + sum(young), count=len(sandboxes), now_s=now_s)
