"""Estimates the samples that a report lacks, by dividing its total according to the Pods' sizes."""

from sandberth.core.accounting.account import Account
from sandberth.core.nodes.report import Report
from sandberth.core.usage.pod import PodUsage
from sandberth.core.usage.profiles import Resource


def shares_of_sandboxes(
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
    other_requests = max(0, allocated - sum(sizes.values()) - warm_sizes)
    return _divide(total, sizes, other_requests, ours, resource)


def shares_of_plain_pods(
    account: Account, plain: list[PodUsage], report: Report, resource: Resource, rest: int
) -> dict[str, int]:
    """Estimate each plain Pod's part of the `rest`, which the Sandboxes do not use."""
    # The report may predate the newest ones. It does not name them, but says how many Pods it has seen.
    seen = max(0, report.pods - len(report.sandboxes) - account.others.pods)
    running = [each for each in plain if not each.allocation.starting]
    sizes = {each.key: resource.amount(each.profile) for each in running[:seen]}
    if resource.is_reserved and report.sandboxes and resource.samples(report) is None:
        rest = 0  # It may well be the Sandboxes' memory, which the end of an idle Pod must not free.
    return _divide(rest, sizes, resource.amount(account.others.size), plain, resource)


def _divide(
    total: int, sizes: dict[str, int], other_requests: int, ours: list[PodUsage], resource: Resource
) -> dict[str, int]:
    sum_of_sizes = sum(sizes.values())
    if resource.is_reserved:
        to_divide = max(0, total - other_requests)
    else:  # Other Pods often use far less CPU than they request.
        to_divide = total * sum_of_sizes // max(1, sum_of_sizes + other_requests)
    parts = {attempt_id: to_divide * size // sum_of_sizes for attempt_id, size in sizes.items() if size}
    for each in ours:
        if each.key in parts:
            parts[each.key] = min(parts[each.key], resource.limit(each.profile))
    return parts
