"""Divides the usage in a node's report between our Pods and the background.

With a total of 10Gi and two Sandboxes of 3Gi, the background is 4Gi. When one of them ends, the forecast can drop its
3Gi without waiting for the next report.

A total can show a new plain Pod before its own sample does. That Pod then counts twice until the next report.
"""

from collections.abc import Mapping
from typing import NamedTuple

from sandberth.core.accounting.account import Account
from sandberth.core.nodes.report import Report
from sandberth.core.usage.pod import PodUsage
from sandberth.core.usage.profiles import CPU, Resource
from sandberth.core.usage.shares import shares_of_plain_pods, shares_of_sandboxes


class Breakdown(NamedTuple):
    total: int = 0  # Without the CPU that `_cpu_outside_allocatable` takes off.
    background: int = 0
    samples: Mapping[str, int] = frozendict()  # The usage of each Pod, by the key of its allocation.
    inflation: float = 1.0  # Above 1 if the reported samples added up to more than the total, by this factor.
    # What the background and the warm Pods use. A Sandbox without a first sample hides in the background, so this is a
    # guess within `_range_beside_sandboxes`.
    beside_sandboxes: int = 0
    is_from_total: bool = False  # The report had no samples, so they are estimated.


def break_down(
    account: Account, ours: list[PodUsage], report: Report, resource: Resource, total: int, *, last: Breakdown
) -> Breakdown:
    """Divide the `total` of a resource among our Pods. `last` is the result for the previous report."""
    unscaled = _samples_of(account, ours, report, resource, total)
    samples, inflation = _scaled_to_total(unscaled, total)
    background = _unexplained_usage(ours, unscaled, resource, total)

    if resource is CPU:
        outside_allocatable = _cpu_outside_allocatable(account, report, background)
        background -= outside_allocatable
        total -= outside_allocatable

    at_least, at_most = _range_beside_sandboxes(ours, samples, report, resource, background)
    # The low end could hide a busy neighbour from the ceilings, and the high end could invent one.
    # So keep the previous value, or the nearest one that is possible.
    beside_sandboxes = min(max(last.beside_sandboxes, at_least), at_most)

    is_from_total = resource.samples(report) is None
    return Breakdown(total, background, samples, inflation, beside_sandboxes, is_from_total)


def _scaled_to_total(samples: dict[str, int], total: int) -> tuple[dict[str, int], float]:
    """Return samples that add up to at most the total, and the factor by which they were too high.

    Memory samples include page cache if the reporter cannot tell it from a Pod's shared memory. The total is trusted,
    so with a total of 4Gi, samples of 5Gi and 3Gi become 2.5Gi and 1.5Gi.
    """
    sum_of_samples = sum(samples.values())
    inflation = max(1.0, sum_of_samples / max(1, total))
    if inflation > 1:
        samples = {key: used * total // sum_of_samples for key, used in samples.items()}
    return samples, inflation


def _unexplained_usage(ours: list[PodUsage], samples: Mapping[str, int], resource: Resource, total: int) -> int:
    """Return the part of the total that is not known to be our Pods'.

    A Pod whose sample is missing from a report goes on counting with its previous usage. That would count twice if it
    stayed in the background too.
    """
    previous_usage = sum(each.measured.get(resource, 0) for each in ours if each.key not in samples)
    return max(0, total - sum(samples.values()) - previous_usage)


def _cpu_outside_allocatable(account: Account, report: Report, background: int) -> int:
    """Return how much of the background runs on the CPU that the Node reserves for its system.

    The total covers the whole machine, but is compared with the allocatable CPU. If a machine of 10 CPUs has 8
    allocatable, its system can use 2 without taking any from Pods. If the report says that the system uses only 200m,
    just that is taken off, because the rest of the background is Pods.
    """
    at_most = min(background, account.allocatable.system_cpu_millicores)
    if report.system_cpu is None:
        return at_most
    return min(at_most, report.system_cpu)


def _range_beside_sandboxes(
    ours: list[PodUsage], samples: Mapping[str, int], report: Report, resource: Resource, background: int
) -> tuple[int, int]:
    """Return the least and the most that the background and the warm Pods may really use.

    Until a Sandbox has its first sample, its usage is part of the background. With a background of 5 CPUs and such a
    Sandbox of 4, the other load is anything from 1 to 5.
    """
    without_sample = [each for each in ours if each.key not in samples]
    never_measured = [each for each in without_sample if resource not in each.measured and each.is_sandbox]
    may_be_theirs = sum(resource.limit(each.profile) for each in never_measured if each.is_listed(report))
    of_warm_pods = sum(samples.get(each.key, 0) for each in ours if each.warm)
    at_least = max(0, background - may_be_theirs) + of_warm_pods
    at_most = background + of_warm_pods
    return at_least, at_most


def _samples_of(
    account: Account, ours: list[PodUsage], report: Report, resource: Resource, total: int
) -> dict[str, int]:
    """Return the reported samples, or shares of the total if the report has none.

    Samples of Pods that have ended since are kept. Otherwise their usage would stay behind as background.
    """
    plain = [each for each in ours if each.profile.is_plain]
    sandboxes = [each for each in ours if not each.profile.is_plain]

    reported = resource.samples(report)
    samples = shares_of_sandboxes(account, sandboxes, report, resource, total) if reported is None else dict(reported)
    for each in sandboxes:
        # A report from before a claim still lists the Pod under the ID that it had in its pool.
        if each.warm_attempt_id in samples:
            samples.setdefault(each.key, samples.pop(each.warm_attempt_id))

    if (of_plain_pods := resource.plain_samples(report)) is not None:
        # The reporter samples the Pods of every scheduler but the default one, so some may not be ours.
        in_background = {key for key, each in account.allocations.items() if not each.is_placed}
        return {uid: used for uid, used in of_plain_pods.items() if uid not in in_background} | samples
    if plain:
        kept = sum(each.measured.get(resource, 0) for each in sandboxes if each.key not in samples)
        rest = max(0, total - sum(samples.values()) - kept)
        samples |= shares_of_plain_pods(account, plain, report, resource, rest)
    return samples
