"""Turns a Pod's CPU sample into the usage that counts. A sample is too low if the Pod pauses, or is starved."""

from sandberth.core.accounting.account import Account
from sandberth.core.usage.breakdown import Breakdown
from sandberth.core.usage.pod import PodUsage
from sandberth.core.usage.profiles import CPU

# Each pair is where a doubt begins and where it is complete. It grows evenly in between, so that the score cannot jump.
_SATURATED_SHARE = (0.9, 0.95)  # Of the node's CPU.
_STARVED_SHARE = (0.5, 0.9)  # Of what a Pod is sure to get.
# With each sample, a steady Sandbox's usage moves this part of the way, so that a short pause frees little.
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
    """Return 1 if a Pod on a saturated node uses all that it is sure to get, and so may want more, or 0 if not."""
    allocatable = account.allocatable.cpu_millicores
    saturation = _ramp(breakdown.total / max(1, allocatable), *_SATURATED_SHARE)
    if not saturation:
        return 0.0
    # It is sure of its request, unless other load leaves too little for all requests.
    other_load = breakdown.total - sum(breakdown.samples.values())
    sure_share = min(1.0, (allocatable - other_load) / max(1, account.placed.requested_cpu))
    sure = sure_share * pod.allocation.requests.cpu_millicores
    if sure <= 0:
        return saturation
    reported = sample * breakdown.inflation  # The inflated samples may be those of other Pods.
    return saturation * _ramp(reported / sure, *_STARVED_SHARE)


def _ramp(value: float, low: float, high: float) -> float:
    return max(0.0, min(1.0, (value - low) / (high - low)))
