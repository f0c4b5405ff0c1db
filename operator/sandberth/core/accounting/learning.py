"""Learns how much of their size similar Sandboxes use, and remembers that after they have ended.

Each kind of evidence has its own moving average of that ratio, and the highest counts. So an estimate rises with any
evidence, but falls only once all of it agrees.
"""

from dataclasses import dataclass
from enum import IntEnum, auto
from math import inf
from typing import NamedTuple, TypeVar

from sandberth.core.accounting.profiles import Profile, Resource, SizeClass

K = TypeVar("K")
V = TypeVar("V")

# Each namespace has its own limit, so that it cannot push out what another has taught.
MAX_SIZES_PER_NAMESPACE = 32
MAX_NAMESPACES = 1024
FADES_AFTER_SECONDS = 3600.0
FORGOTTEN_AFTER_SECONDS = 6 * 3600.0
_HALF_LIFE_SECONDS = 600.0
_RECENT_HALF_LIFE_SECONDS = 30.0
_MAX_CACHED_PROFILES = 4096


class Evidence(IntEnum):
    SETTLED = auto()  # Each measurement of a settled Sandbox.
    EXACT = auto()  # The same, without those that may be too low, such as the parts of a node's total.
    YOUNG = auto()  # The last measurement of each young Sandbox, which is all that a short job ever shows.
    RECENT = auto()  # All measurements of about the last minute, so that a rise shows quickly.


class Estimate(NamedTuple):
    """Holds three amounts, which differ only while it is not known whether Sandboxes use less than their size."""

    low: int  # They use only what similar ones have shown so far.
    likely: int  # They use their whole size, until similar ones have settled.
    high: int  # The same, but only exact measurements count.


@dataclass(slots=True)
class _Average:
    used: float = 0.0
    size: float = 0.0
    updated_s: float = -inf

    def add(self, used: int, size: int, now_s: float, half_life_seconds: float) -> None:
        # A new leader applies the nodes' last reports in any order, so either side may be the older one.
        latest_s = max(now_s, self.updated_s)
        old_weight = 0.5 ** ((latest_s - self.updated_s) / half_life_seconds)
        new_weight = 0.5 ** ((latest_s - now_s) / half_life_seconds)
        self.used = max(0.0, old_weight * self.used + new_weight * used)
        self.size = old_weight * self.size + new_weight * size
        self.updated_s = latest_s

    def confidence(self, now_s: float) -> float:
        """Return 1 for fresh evidence, falling to 0 as it is forgotten."""
        if not self.size:
            return 0.0
        seconds_left = self.updated_s + FORGOTTEN_AFTER_SECONDS - now_s
        return max(0.0, min(1.0, seconds_left / (FORGOTTEN_AFTER_SECONDS - FADES_AFTER_SECONDS)))


_NO_EVIDENCE = _Average()


class LearnedUsage:
    """Holds what all nodes have shown about one resource."""

    def __init__(self, resource: Resource) -> None:
        self._resource = resource
        self._namespaces: dict[str, dict[SizeClass, dict[Evidence, _Average]]] = {}
        self._cache: dict[Profile, Estimate] = {}
        self._now_s = -inf  # The time of the latest measurement.
        self.version = 0  # It grows whenever an estimate may have changed.
        self._backgrounds: dict[str, float] = {}  # By the Node's UID.
        self._background_sum = 0.0

    @property
    def mean_background(self) -> float:
        """The share of a measured node that is used by anything but Sandboxes, on average."""
        return self._background_sum / max(1, len(self._backgrounds))

    def begin_measurement(self, node_uid: str, background_share: float, now_s: float) -> None:
        self._invalidate(now_s)
        self.forget_node(node_uid)
        self._backgrounds[node_uid] = background_share
        self._background_sum += background_share

    def forget_node(self, node_uid: str) -> None:
        self._background_sum -= self._backgrounds.pop(node_uid, 0.0)

    def learn(self, profile: Profile, evidence: Evidence, *, used: int, count: int, now_s: float) -> None:
        """Take in what `count` Sandboxes use together."""
        sizes = _touch(self._namespaces, profile.namespace, {}, MAX_NAMESPACES)
        averages = _touch(sizes, profile.size_class, {}, MAX_SIZES_PER_NAMESPACE)
        average = averages.setdefault(evidence, _Average())
        half_life_seconds = _RECENT_HALF_LIFE_SECONDS if evidence is Evidence.RECENT else _HALF_LIFE_SECONDS
        average.add(used, count * self._resource.amount(profile), now_s, half_life_seconds)
        self._invalidate(now_s)

    def expected(self, profile: Profile) -> Estimate:
        """Return what one such Sandbox is expected to use once it works."""
        estimate = self._cache.get(profile)
        if estimate is None:
            if len(self._cache) >= _MAX_CACHED_PROFILES:
                self._cache.clear()
            estimate = self._estimate(profile, self._now_s)
            self._cache[profile] = estimate
        return estimate

    def _invalidate(self, now_s: float) -> None:
        self._now_s = max(self._now_s, now_s)
        self._cache.clear()
        self.version += 1

    def _estimate(self, profile: Profile, now_s: float) -> Estimate:
        sizes = self._namespaces.get(profile.namespace, {})
        size_class = profile.size_class
        own = sizes.get(size_class, {})
        min_ratio = 1.0 if self._resource.is_reserved else 0.0
        ratio = min_ratio
        for average in own.values() or _of_nearby_sizes(sizes, size_class):
            if average.size:
                excess = average.used / average.size - min_ratio
                ratio = max(ratio, min_ratio + average.confidence(now_s) * excess)

        size = self._resource.amount(profile)
        low = min(round(ratio * size), self._resource.limit(profile))
        unused = max(0, size - low)
        settled_confidence = own.get(Evidence.SETTLED, _NO_EVIDENCE).confidence(now_s)
        exact_confidence = own.get(Evidence.EXACT, _NO_EVIDENCE).confidence(now_s)
        likely = low + round((1 - settled_confidence) * unused)
        high = low + round((1 - exact_confidence) * unused)
        return Estimate(low, likely, high)


def _of_nearby_sizes(sizes: dict[SizeClass, dict[Evidence, _Average]], size_class: SizeClass) -> list[_Average]:
    """Return the evidence for Sandboxes with half to twice the memory. It can only raise the estimate of a new size."""
    averages: list[_Average] = []
    for other, by_evidence in sizes.items():
        if abs(other.memory - size_class.memory) <= 1:
            averages += by_evidence.values()
    return averages


def _touch(entries: dict[K, V], key: K, default: V, max_entries: int) -> V:
    """Return an entry and mark it as the newest. Beyond the limit, the oldest is dropped."""
    entries[key] = entries.pop(key, default)
    if len(entries) > max_entries:
        del entries[next(iter(entries))]
    return entries[key]
