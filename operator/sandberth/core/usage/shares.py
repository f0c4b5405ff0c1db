"""Estimates the samples that a report lacks, by dividing its total according to the Pods' sizes."""

from sandberth.core.accounting.account import Account
from sandberth.core.nodes.report import Report
from sandberth.core.usage.pod import PodUsage
from sandberth.core.usage.profiles import Resource


def shares_of_sandboxes(
    account: Account, ours: list[PodUsage], report: Report, resource: Resource, total: int
) -> dict[str, int]:
    """Estimate each Sandbox's usage if a report has only the total.

    A total cannot tell a heavy pool beside idle Sandboxes from an idle pool beside heavy ones. Warm Pods count as
    idle, so the Sandboxes get it all. If that is wrong, their estimate is too high, and similar ones wait longer. The
    opposite error would overfill nodes, and get Sandboxes evicted.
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
    # A Pod that started after the report has no part in its total. The report does not name plain Pods, but it counts
    # all Pods. If that count leaves two for three plain Pods, the first two get a share.
    seen = max(0, report.pods - len(report.sandboxes) - account.others.pods)
    running = [each for each in plain if not each.allocation.starting]
    sizes = {each.key: resource.amount(each.profile) for each in running[:seen]}
    if resource.is_reserved and report.sandboxes and resource.samples(report) is None:
        # This report lists Sandboxes but has no memory samples, so what is left after their guessed shares may be
        # theirs too. If an idle plain Pod got it, its end would seem to free memory that is still in use.
        rest = 0
    return _divide(rest, sizes, resource.amount(account.others.size), plain, resource)


def _divide(
    total: int, sizes: dict[str, int], other_requests: int, ours: list[PodUsage], resource: Resource
) -> dict[str, int]:
    """Leave a part of the total to other Pods, and divide the rest by size. No Pod gets more than its limit."""
    sum_of_sizes = sum(sizes.values())
    if resource.is_reserved:
        # If a database requests 12Gi of a total of 13Gi, our Pods get 1Gi. Otherwise they would be learned as heavy.
        to_divide = max(0, total - other_requests)
    else:
        # Other Pods often use far less CPU than they request, so they get only a share. If they request 3 CPUs and
        # the total is 2, a Sandbox of 1 CPU gets 500m, where a subtraction would leave it nothing.
        to_divide = total * sum_of_sizes // max(1, sum_of_sizes + other_requests)
    parts = {attempt_id: to_divide * size // sum_of_sizes for attempt_id, size in sizes.items() if size}
    for each in ours:
        if each.key in parts:
            parts[each.key] = min(parts[each.key], resource.limit(each.profile))
    return parts
