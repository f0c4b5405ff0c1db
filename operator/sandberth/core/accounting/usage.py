"""Estimates what a node will use, from its last measurement and from the Sandboxes that it holds now.

    usage = what was measured
            - what the Sandboxes used that have ended since
            + what each young Sandbox is expected to use beyond its measured usage

An agent idles before it works, so a Sandbox is young until reports have seen it run for a minute. It is expected to
use what similar ones do (`learning.py`). That is looked up for each estimate, so a lesson applies to all nodes at once,
and the node whose report taught it does not look emptier than the others. Warm Pods are idle, and count only with what
they were measured to use.
"""

from bisect import bisect_left

from sandberth.core.accounting.account import Account
from sandberth.core.accounting.learning import Estimate
from sandberth.core.accounting.profiles import Resource


def expected_usage(account: Account, resource: Resource, now_s: float) -> Estimate:
    if now_s > account.measurement.counts_until_s:
        return _without_measurement(account, resource, now_s)
    sums = account.usage[resource]
    low = likely = high = _still_in_use(account, resource)
    for profile, figures in sums.young.items():
        expected = sums.learned.expected(profile, now_s)
        growth = _growth(figures, expected.low)
        is_certain = expected.low == expected.high
        low += growth
        likely += growth if is_certain else _growth(figures, expected.likely)
        high += growth if is_certain else _growth(figures, expected.high)
    return Estimate(low, likely, high)


def _still_in_use(account: Account, resource: Resource) -> int:
    sums = account.usage[resource]
    total, background, by_sandbox, inflation = sums.breakdown
    used = background + sums.measured
    if inflation > 1:
        # Any of the figures may be the inflated one, so an end frees only what the others cannot account for.
        used = min(total, round(inflation * used))
    for attempt_id, size in account.reported_only.items():
        reserved = resource.amount(size) if resource.is_reserved else 0
        used += max(reserved, by_sandbox.get(attempt_id, 0))
    return used


def _growth(figures: list[int], expected: int) -> int:
    """Return what it takes to raise all of these sorted figures to `expected`."""
    below = bisect_left(figures, expected)
    return below * expected - sum(figures[:below])


def _without_measurement(account: Account, resource: Resource, now_s: float) -> Estimate:
    """Assume that the node is like the measured ones. If it seemed emptier or fuller, a burst would be uneven."""
    sums = account.usage[resource]
    counts = sums.settled.copy()
    for profile, figures in sums.young.items():
        counts[profile] += len(figures)

    sandbox_sizes = sum(count * resource.amount(profile) for profile, count in counts.items())
    high = resource.amount(account.reconciled) - resource.amount(account.score.warm) - sandbox_sizes
    background = round(sums.learned.mean_background * resource.amount(account.allocatable))
    low = likely = max(background, high) if resource.is_reserved else background
    for profile, count in counts.items():
        expected = sums.learned.expected(profile, now_s)
        low += count * expected.low
        likely += count * expected.likely
        high += count * expected.high
    return Estimate(low, likely, high)


def expected_cpu(account: Account, now_s: float, share: float = 0.0) -> float:
    """Return a node's CPU usage in millicores, if Sandboxes use this share of their size."""
    last = account.measurement
    active = account.held_cpu + account.reported_only_cpu - account.score.warm_cpu
    if now_s > last.counts_until_s:
        return share * active
    return max(0.0, last.used.cpu_millicores + share * (active - last.active_cpu))
