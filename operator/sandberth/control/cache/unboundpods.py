"""Limits the operator's unbound Pods, and knows whether it has the permissions to bind them."""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable
from math import inf

from sandberth.control.api import Api
from sandberth.core.resources import Resources
from sandberth.kube.resources.pods import PodFacts

LOG = logging.getLogger(__name__)
# Both limits apply to each namespace. The first is lower, so that Pods which no node type holds leave room for others.
MAX_UNBOUND_OF_ONE_SIZE = 500
MAX_UNBOUND_IN_NAMESPACE = 1000
_RECHECK_SECONDS = 30.0


class UnboundPods:
    def __init__(self, api: Api, now_s: Callable[[], float]) -> None:
        self._api = api
        self._now_s = now_s
        self._counts: Counter[str | tuple[str, Resources]] = Counter()
        self._is_permitted = True
        self._checked_s = -inf
        self._checking = asyncio.Lock()

    def apply_pod(self, old: PodFacts | None, new: PodFacts | None) -> None:
        for pod, step in ((old, -1), (new, 1)):
            if pod is not None and pod.unbound is not None:
                for key in (pod.namespace, (pod.namespace, pod.nominal)):
                    self._counts[key] += step
                    if not self._counts[key]:
                        del self._counts[key]

    def allowance(self, namespace: str, size: Resources) -> int:
        """Return how many more Pods of this size the namespace may get. Creates in flight are not counted."""
        return max(
            0,
            min(
                MAX_UNBOUND_OF_ONE_SIZE - self._counts[namespace, size],
                MAX_UNBOUND_IN_NAMESPACE - self._counts[namespace],
            ),
        )

    async def is_permitted(self) -> bool:
        """Return whether the operator may mark and bind Pods. Raises ApiError or Unreachable."""
        async with self._checking:
            if self._now_s() - self._checked_s >= _RECHECK_SECONDS:
                is_permitted = await self._api.may("create", "binding") and await self._api.may("patch", "status")
                if self._is_permitted and not is_permitted:
                    LOG.warning(
                        "The operator may not create pods/binding and patch pods/status, so it leaves waiting Pods to "
                        "kube-scheduler: apply the manifests or the chart of this version."
                    )
                self._is_permitted = is_permitted
                self._checked_s = self._now_s()
        return self._is_permitted

    def doubt_permission(self) -> None:
        self._checked_s = -inf
