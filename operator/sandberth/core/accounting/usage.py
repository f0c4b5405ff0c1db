"""Estimates what a node will use, from its last measurement and from the Sandboxes that it holds now.

    usage = what was measured
            - what the Sandboxes used that have ended since
            + what each young Sandbox is expected to use beyond its measured usage

An agent idles before it works, so a Sandbox is young until reports have seen it run for a minute. It is expected to
use what similar ones do (`learning.py`). That is looked up for each estimate, so a lesson applies to all nodes at once,
and the node whose report taught it does not look emptier than the others. Warm Pods are idle, and count only with what
they were measured to use.
"""

from sandberth.core.accounting.account import Account
from sandberth.core.accounting.learning import Estimate
from sandberth.core.accounting.profiles import Resource


def expected_usage(account: Account, resource: Resource, now_s: float, *, guess_background: bool = True) -> Estimate:
    """A node without a measurement gets the others' mean background, or it would seem emptier and draw a burst."""
    if now_s > account.measurement.counts_until_s:
        background_share = account.usage[resource].learned.mean_background if guess_background else 0.0
        return _without_measurement(account, resource, background_share)
    estimate = account.usage[resource].estimate()
    if not account.reported_only:
        return estimate
    extra = _of_sandboxes_without_pod(account, resource)
    return Estimate(estimate.low + extra, estimate.likely + extra, estimate.high + extra)


def measured_cpu(account: Account, now_s: float) -> int:
    """Return the node's last reported usage without any correction, or 0 if it is too old."""
    last = account.measurement
    return last.used.cpu_millicores if now_s <= last.counts_until_s else 0


def _of_sandboxes_without_pod(account: Account, resource: Resource) -> int:
    by_sandbox = account.usage[resource].breakdown.by_sandbox
    used = 0
    for attempt_id, size in account.reported_only.items():
        reserved = resource.amount(size) if resource.is_reserved else 0
        used += max(reserved, by_sandbox.get(attempt_id, 0))
    return used


def _without_measurement(account: Account, resource: Resource, background_share: float) -> Estimate:
    sums = account.usage[resource]
    counts = [(profile, len(figures)) for profile, figures in sums.young.items()]
    counts += sums.settled.items()
    sandbox_sizes = sum([count * resource.amount(profile) for profile, count in counts])
    # Other Pods count with their requests, but only in `high` unless those are reserved.
    high = resource.amount(account.reconciled) - resource.amount(account.score.warm) - sandbox_sizes
    background = round(background_share * resource.amount(account.allocatable))
    low = likely = max(high, background) if resource.is_reserved else background
    for profile, count in counts:
        expected = sums.learned.expected(profile)
        low += count * expected.low
        likely += count * expected.likely
        high += count * expected.high
    return Estimate(low, likely, high)
