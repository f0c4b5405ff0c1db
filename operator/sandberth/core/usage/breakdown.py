"""Divides the usage in a node's report between its Sandboxes and the background, which is everything else."""

from collections.abc import Mapping
from types import MappingProxyType
from typing import NamedTuple

from sandberth.core.accounting.account import Account
from sandberth.core.nodes.report import Report
from sandberth.core.usage.pod import PodUsage
from sandberth.core.usage.profiles import CPU, Resource


class Breakdown(NamedTuple):
    total: int = 0
    background: int = 0
    samples: Mapping[str, int] = MappingProxyType({})  # The usage of each Pod, by attempt ID.
    inflation: float = 1.0  # The reported samples were divided by this, because they exceeded the total.
    beside_sandboxes: int = 0  # The background and the warm Pods, without Sandboxes that have no sample yet.
    is_from_total: bool = False  # The report had no samples, so they are estimated.


def break_down(
    account: Account, ours: list[PodUsage], report: Report, resource: Resource, total: int, *, last: Breakdown
) -> Breakdown:
    """Divide the `total` of a resource. `ours` has the node's Sandboxes and warm Pods."""
    reported = resource.samples(report)
    samples = _divide_by_size(account, ours, report, resource, total) if reported is None else dict(reported)
    for each in ours:
        if each.warm_attempt_id in samples:  # The report does not know of the claim yet.
            samples.setdefault(each.key, samples.pop(each.warm_attempt_id))

    sum_of_samples = sum(samples.values())
    inflation = max(1.0, sum_of_samples / max(1, total))
    if inflation > 1:
        samples = {attempt_id: used * total // sum_of_samples for attempt_id, used in samples.items()}

    # A Pod without a sample keeps its last one, which the background must not count again.
    without_sample = [each for each in ours if each.key not in samples]
    last_samples = sum(each.measured.get(resource, 0) for each in without_sample)
    background = max(0, total - sum_of_samples - last_samples)

    # What the system uses within its own reservation is not taken from the allocatable CPU.
    if resource is CPU:
        within_reservation = min(background, account.allocatable.system_cpu_millicores)
        background -= within_reservation
        total -= within_reservation

    # The background includes new Sandboxes that have no sample yet. So keep the last value, within what is possible.
    never_measured = [each for each in without_sample if resource not in each.measured and not each.warm]
    may_be_theirs = sum(resource.limit(each.profile) for each in never_measured if each.is_listed(report))
    of_warm_pods = sum(samples.get(each.key, 0) for each in ours if each.warm)
    at_least = max(0, background - may_be_theirs) + of_warm_pods
    at_most = background + of_warm_pods
    beside_sandboxes = min(max(last.beside_sandboxes, at_least), at_most)
    return Breakdown(total, background, samples, inflation, beside_sandboxes, is_from_total=reported is None)


def _divide_by_size(
    account: Account, ours: list[PodUsage], report: Report, resource: Resource, total: int
) -> dict[str, int]:
    """Estimate each Sandbox's usage if a report has only the total.

    Warm Pods count as idle. If they are not, Sandboxes only wait longer, whereas the opposite error would lose some.
    """
    if report.complete:
        sizes = {attempt_id: resource.amount(size) for attempt_id, size in report.sandboxes.items()}
        allocated = resource.amount(report.allocated)
    else:
        allocations = [each.allocation for each in ours]
        sizes = {each.key: resource.amount(each.nominal) for each in allocations if each.is_observed}
        unobserved = sum(resource.amount(each.nominal) for each in allocations if not each.is_observed)
        allocated = resource.amount(account.held) - unobserved
    warm_sizes = 0
    for each in ours:
        id_in_pool = each.key if each.warm else each.warm_attempt_id
        if id_in_pool is not None:
            warm_sizes += sizes.pop(id_in_pool, 0)
    sum_of_sizes = sum(sizes.values())
    other_requests = max(0, allocated - sum_of_sizes - warm_sizes)
    if resource.is_reserved:
        to_divide = max(0, total - other_requests)
    else:  # Other Pods often use far less CPU than they request.
        to_divide = total * sum_of_sizes // max(1, sum_of_sizes + other_requests)
    parts = {attempt_id: to_divide * size // sum_of_sizes for attempt_id, size in sizes.items() if size}
    for each in ours:
        if each.key in parts:
            parts[each.key] = min(parts[each.key], resource.limit(each.profile))
    return parts
