"""Divides the usage in a node's report between the Pods that we placed and the background, which is the rest."""

from collections.abc import Mapping
from types import MappingProxyType
from typing import NamedTuple

from sandberth.core.accounting.account import Account
from sandberth.core.nodes.report import Report
from sandberth.core.usage.pod import PodUsage
from sandberth.core.usage.profiles import CPU, Resource
from sandberth.core.usage.shares import shares_of_plain_pods, shares_of_sandboxes


class Breakdown(NamedTuple):
    total: int = 0
    background: int = 0
    samples: Mapping[str, int] = MappingProxyType({})  # The usage of each Pod, by the key of its allocation.
    inflation: float = 1.0  # The reported samples were divided by this, because they exceeded the total.
    beside_sandboxes: int = 0  # The background and the warm Pods, without Sandboxes that have no sample yet.
    is_from_total: bool = False  # The report had no samples, so they are estimated.


def break_down(
    account: Account, ours: list[PodUsage], report: Report, resource: Resource, total: int, *, last: Breakdown
) -> Breakdown:
    """Divide the `total` of a resource among the Pods that we placed."""
    samples = _samples_of(account, ours, report, resource, total)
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
        if report.system_cpu is not None:
            within_reservation = min(within_reservation, report.system_cpu)
        background -= within_reservation
        total -= within_reservation

    # The background includes new Sandboxes that have no sample yet. So keep the last value, within what is possible.
    never_measured = [each for each in without_sample if resource not in each.measured and each.is_sandbox]
    may_be_theirs = sum(resource.limit(each.profile) for each in never_measured if each.is_listed(report))
    of_warm_pods = sum(samples.get(each.key, 0) for each in ours if each.warm)
    at_least = max(0, background - may_be_theirs) + of_warm_pods
    at_most = background + of_warm_pods
    beside_sandboxes = min(max(last.beside_sandboxes, at_least), at_most)
    is_from_total = resource.samples(report) is None
    return Breakdown(total, background, samples, inflation, beside_sandboxes, is_from_total)


def _samples_of(
    account: Account, ours: list[PodUsage], report: Report, resource: Resource, total: int
) -> dict[str, int]:
    plain = [each for each in ours if each.profile.is_plain]
    sandboxes = [each for each in ours if not each.profile.is_plain]

    reported = resource.samples(report)
    samples = shares_of_sandboxes(account, sandboxes, report, resource, total) if reported is None else dict(reported)
    for each in sandboxes:
        if each.warm_attempt_id in samples:  # The report does not know of the claim yet.
            samples.setdefault(each.key, samples.pop(each.warm_attempt_id))

    if (of_plain_pods := resource.plain_samples(report)) is not None:
        in_background = {key for key, each in account.allocations.items() if not each.is_placed}
        return {uid: used for uid, used in of_plain_pods.items() if uid not in in_background} | samples
    if plain:
        kept = sum(each.measured.get(resource, 0) for each in sandboxes if each.key not in samples)
        rest = max(0, total - sum(samples.values()) - kept)
        samples |= shares_of_plain_pods(account, plain, report, resource, rest)
    return samples
