"""Remembers what admission has done to the Pods of each namespace, so that the next ones are placed accordingly.

A new leader learns it again, at the price of one Pod or one rejected create in such a namespace.
"""

import asyncio
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from math import ceil, inf
from typing import Any

from sandberth.core.placement.fit import Requirements
from sandberth.core.quantity import cpu_millicores
from sandberth.kube.podbuilding.admitted import changes_placement
from sandberth.kube.resources.pods import PodFacts

_MAX_NAMESPACES = 10_000
_UNCHANGED_PODS_TO_FORGET = 100
_IDLE_SECONDS = 10.0
_FIRST_ANSWER_SECONDS = 0.5
_RETRY_SECONDS = 60.0
_MAX_TRIES = 100
_LIMIT_RANGE_SECONDS = 600.0
_NARROW_AFFINITY_SECONDS = 600.0
_MIN_CPU_REJECTION = re.compile(r"minimum cpu usage per \w+ is ([0-9]{1,9}m?),")
_MAX_RATIO_REJECTION = re.compile(r"cpu max limit to request ratio per \w+ is ([1-9][0-9]{0,8}m?),")
_GATED = "cannot be set until all schedulingGates have been cleared"


@dataclass(slots=True)
class _Namespace:
    distrusted_pods: int = 0  # How many more Pods must come back unchanged before the direct create is trusted again.
    answered_s: float = -inf
    first_answer: asyncio.Event | None = None
    tried_s: dict[Requirements, float] = field(default_factory=dict)
    least_cpu: int = 0
    most_ratio: float = inf  # Of a CPU limit to its request.
    limit_range_s: float = -inf
    narrow_affinity_until_s: float = -inf


class AdmissionHistory:
    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self._namespaces: dict[str, _Namespace] = {}  # The one that was used last comes last.

    def changes_placement(self, namespace: str) -> bool:
        """Return whether admission has lately changed a Pod's requests, images, gates or choice of nodes."""
        return self._of(namespace).distrusted_pods > 0

    def learn_from_pod(
        self, requirements: Requirements, sent: Mapping[str, Any], stored: Mapping[str, Any], pod: PodFacts
    ) -> None:
        known = self._of(pod.namespace)
        is_changed = changes_placement(requirements, sent["spec"], stored["spec"], pod)
        known.distrusted_pods = _UNCHANGED_PODS_TO_FORGET if is_changed else max(0, known.distrusted_pods - 1)

    def learn_from_rejection(self, namespace: str, message: str) -> None:
        known = self._of(namespace)
        least = _MIN_CPU_REJECTION.search(message)
        ratio = _MAX_RATIO_REJECTION.search(message)
        if _GATED in message:
            known.distrusted_pods = _UNCHANGED_PODS_TO_FORGET
        if least or ratio:
            self._expire_limit_range(known)
            known.least_cpu = cpu_millicores(least[1]) if least else known.least_cpu
            known.most_ratio = cpu_millicores(ratio[1]) / 1000 if ratio else known.most_ratio
            known.limit_range_s = self._now_s()

    def forbid_wide_affinity(self, namespace: str) -> None:
        self._of(namespace).narrow_affinity_until_s = self._now_s() + _NARROW_AFFINITY_SECONDS

    def allows_wide_affinity(self, namespace: str) -> bool:
        return self._now_s() >= self._of(namespace).narrow_affinity_until_s

    def within_limit_range(self, requirements: Requirements) -> Requirements:
        """Return requirements whose CPU is divided no further than the namespace's LimitRange allows."""
        known = self._of(requirements.namespace)
        cpu = requirements.nominal.cpu_millicores
        self._expire_limit_range(known)
        least = min(cpu, max(known.least_cpu, ceil(cpu / known.most_ratio)))
        return replace(requirements, least_cpu=least) if least and requirements.divides_cpu else requirements

    def take_dry_run(self, requirements: Requirements) -> bool:
        """Return True once a minute for the Sandboxes of a namespace that have these requirements."""
        known = self._of(requirements.namespace)
        now_s = self._now_s()
        known.tried_s = {key: at_s for key, at_s in known.tried_s.items() if now_s - at_s < _RETRY_SECONDS}
        if requirements in known.tried_s or len(known.tried_s) >= _MAX_TRIES:
            return False
        known.tried_s[requirements] = now_s
        return True

    @contextmanager
    def creating(self, namespace: str) -> Iterator[None]:
        """Surround each create. The first after a pause goes alone, or a whole burst could go to the wrong nodes."""
        known = self._of(namespace)
        if known.first_answer is None and self._now_s() - known.answered_s >= _IDLE_SECONDS:
            known.first_answer = asyncio.Event()
        try:
            yield
        finally:
            self._let_pass(known)

    async def wait_for_first_answer(self, namespace: str) -> None:
        known = self._of(namespace)
        if known.first_answer is not None:
            try:
                await asyncio.wait_for(known.first_answer.wait(), _FIRST_ANSWER_SECONDS)
            except TimeoutError:
                self._let_pass(known)

    def _let_pass(self, known: _Namespace) -> None:
        if known.first_answer is not None:
            known.first_answer.set()
        known.first_answer = None
        known.answered_s = self._now_s()

    def _expire_limit_range(self, known: _Namespace) -> None:
        if self._now_s() - known.limit_range_s >= _LIMIT_RANGE_SECONDS:
            known.least_cpu = 0
            known.most_ratio = inf

    def _of(self, namespace: str) -> _Namespace:
        known = self._namespaces.pop(namespace, None) or _Namespace()
        self._namespaces[namespace] = known
        if len(self._namespaces) > _MAX_NAMESPACES:
            del self._namespaces[next(iter(self._namespaces))]
        return known


def is_avoidable(message: str) -> bool:
    """Return whether a Pod may have been rejected only for what the operator added: its node or its CPU request."""
    return bool(_GATED in message or _MIN_CPU_REJECTION.search(message) or _MAX_RATIO_REJECTION.search(message))
