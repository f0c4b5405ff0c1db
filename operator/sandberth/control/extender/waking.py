"""Makes kube-scheduler retry a waiting Pod when there is room for it.

A report is no event to kube-scheduler, so it would leave the Pod alone for five minutes. But it retries a Pod that has
changed, and all waiting Pods whenever it has bound one. So it is enough to change one Pod at a time.
"""

import asyncio
import logging

from sandberth.control.cache.cluster import State
from sandberth.control.extender.scorer import Scorer
from sandberth.control.extender.waiters import Waiter, Waiters, plain_pod_of
from sandberth.core.errors import SandberthError
from sandberth.core.placement.plainpods import closed_nodes
from sandberth.kube import names
from sandberth.kube.api.paths import pod_path
from sandberth.kube.api.retries import backoff_seconds
from sandberth.kube.resources.objects import utc

LOG = logging.getLogger(__name__)
_INTERVAL_SECONDS = 1.0
_MAX_BACKOFF_SECONDS = 60.0
_WARNING_INTERVAL_SECONDS = 60.0


class Waker:
    def __init__(self, state: State, scorer: Scorer, waiters: Waiters) -> None:
        self._state = state
        self._scorer = scorer
        self._waiters = waiters
        self._warned_s: float | None = None

    async def run(self) -> None:
        while True:
            await asyncio.sleep(_INTERVAL_SECONDS)
            await self.wake_one()

    async def wake_one(self) -> None:
        """Wake the first Pod that could start now, if there is one."""
        self._waiters.sweep()
        for waiter in self._candidates():
            if self._waiters.get(waiter.pod.uid) is waiter and self._could_start(waiter):
                await self._wake(waiter)
                return
            await asyncio.sleep(0)  # With many kinds of waiters on many nodes, kube-scheduler must not wait for this.

    def _candidates(self) -> list[Waiter]:
        """Return the first waiter of each group, in the order in which they should start.

        One that was woken is left alone until the filter has rejected it again. Otherwise a standby, whose filter is
        never asked, would write to it every second.
        """
        now_s = self._state.now_s()
        candidates = []
        for group in self._waiters.groups():
            asleep = [waiter for waiter in group if not waiter.is_woken and waiter.wake_after_s <= now_s]
            if asleep:
                candidates.append(min(asleep, key=_order))
        return sorted(candidates, key=_order)

    def _could_start(self, waiter: Waiter) -> bool:
        state = self._state
        plain = waiter.plain
        if waiter.was_found:
            all_names = (node.facts.name for node in state.fleet.nodes.values())
            plain = plain_pod_of(waiter.pod, plain.requirements, all_names)
        closed = closed_nodes(state.fleet, plain, self._waiters.kinds(), self._scorer.parameters, state.now_s())
        return len(closed) < len(plain.node_names)

    async def _wake(self, waiter: Waiter) -> None:
        state = self._state
        pod = waiter.pod
        annotations = {names.WOKEN_AT_ANNOTATION: utc(state.wall_s()).isoformat()}
        # Every scheduler may patch a Pod's status, and such a patch can change annotations too.
        path = f"{pod_path(pod.namespace, pod.name)}/status"
        try:
            await state.api.client.patch(path, {"metadata": {"uid": pod.uid, "annotations": annotations}})
        except SandberthError as error:
            # A webhook may refuse the patch for one namespace. The backoff lets the Pods behind this one go first.
            waiter.failed_wakes += 1
            backoff = backoff_seconds(waiter.failed_wakes, first_seconds=2.0, max_seconds=_MAX_BACKOFF_SECONDS)
            waiter.wake_after_s = state.now_s() + backoff
            self._warn(pod.namespace, pod.name, error)
        else:
            waiter.is_woken = True

    def _warn(self, namespace: str, name: str, error: SandberthError) -> None:
        now_s = self._state.now_s()
        if self._warned_s is None or now_s - self._warned_s >= _WARNING_INTERVAL_SECONDS:
            self._warned_s = now_s
            LOG.warning("Cannot wake Pod %s/%s, so it may wait for up to five more minutes: %s", namespace, name, error)


def _order(waiter: Waiter) -> tuple[bool, int, str]:
    # A Pod that was only found comes last, because the node with room may be one that it cannot use.
    return waiter.was_found, -waiter.pod.priority, waiter.pod.created_at
