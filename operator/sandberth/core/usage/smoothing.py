"""Turns a Pod's CPU sample into the usage that counts. In two situations, a sample shows less than the Pod needs.

A pause: an agent waits for its model, and will soon work again. Its CPU must not be given away meanwhile, so the usage
of a steady Pod falls only slowly.

Starvation: on a node without idle CPU, a Pod of 1000m that requests 250m may get only 250m. If that counted, we would
learn that such Pods need little, and put even more of them on a node. So a starved Pod counts with its whole 1000m.
"""

from sandberth.core.accounting.account import Account
from sandberth.core.usage.breakdown import Breakdown
from sandberth.core.usage.pod import PodUsage
from sandberth.core.usage.profiles import CPU

# Each pair means "not at all up to the first share, fully from the second". With a single threshold, a tiny change of
# usage would make a node's score jump.
_SATURATED_SHARE = (0.9, 0.95)  # How much of its allocatable CPU the node uses.
_STARVED_SHARE = (0.5, 0.9)  # How much of its guaranteed CPU the Pod uses.
# Each sample moves a steady Pod's usage only this part of the way, unless the Pod is warm. A sample of 0 takes 1000m
# down to 800m, whereas a sample of 1000m takes 0 up to 500m.
_RISE = 0.5
_FALL = 0.2


def smoothed_cpu(pod: PodUsage, sample: int, account: Account, breakdown: Breakdown) -> int:
    is_smoothed = pod.is_steady and not pod.warm
    before = pod.measured.get(CPU, sample) if is_smoothed else sample
    step = _RISE if sample > before else _FALL
    smoothed = before + step * (sample - before)
    may_want = _starvation(pod, sample, account, breakdown) * CPU.limit(pod.profile)
    return round(max(smoothed, may_want))


def _starvation(pod: PodUsage, sample: int, account: Account, breakdown: Breakdown) -> float:
    """Return how likely it is that a Pod wants more CPU than it gets, from 0 to 1.

    Even a saturated node gives a Pod its request. So one that uses far less is idle, and one that uses all of it may be
    held back. With a request of 250m on such a node, a sample of 100m gives 0, 175m gives 0.5, and 225m gives 1.
    """
    allocatable = account.allocatable.cpu_millicores
    saturation = _ramp(breakdown.total / max(1, allocatable), *_SATURATED_SHARE)
    if not saturation:
        return 0.0
    # Other load can shrink that guarantee. If it takes 6 of 8 CPUs and our Pods request 4, each is sure of only half.
    other_load = breakdown.total - sum(breakdown.samples.values())
    guaranteed_share = min(1.0, (allocatable - other_load) / max(1, account.placed.requested_cpu))
    guaranteed = guaranteed_share * pod.allocation.requests.cpu_millicores
    if guaranteed <= 0:
        return saturation  # Even a sample of 0 does not show that this Pod is idle.
    # Undo the scaling of `break_down`, or another Pod's excessive sample could make this one look idle.
    reported = sample * breakdown.inflation
    return saturation * _ramp(reported / guaranteed, *_STARVED_SHARE)


def _ramp(value: float, low: float, high: float) -> float:
    return max(0.0, min(1.0, (value - low) / (high - low)))
