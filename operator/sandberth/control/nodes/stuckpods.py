"""Finds the Pods that their node cannot set up, as when its network plugin or container runtime is broken.

The status of such a Pod says ContainerCreating, just as during a slow pull. Only the Event FailedCreatePodSandBox tells
the difference, so its message is added to the cached Pod as `start_failure`.

To list Events, the API server reads all those of the namespace, and a watch would have it decode every Event of the
cluster. So they are listed only while a Pod is waiting, less often as it gets older, and with pauses between the lists.
"""

import asyncio
import logging
import re
from typing import NamedTuple

from msgspec.structs import replace

from sandberth.control.cache.accounting import start_of
from sandberth.control.cache.cluster import State
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.resources.pods import PodFacts

LOG = logging.getLogger(__name__)
_FAILED = "FailedCreatePodSandBox"
_ABOUT_NETWORK = re.compile("network|address", re.IGNORECASE)  # Otherwise the container runtime has failed.
_FIRST_CHECK_SECONDS = 3.0
_MAX_CHECK_SECONDS = 300.0
_ROUND_SECONDS = 1.0
_PAUSE_FACTOR = 9  # The pause after a round of lists, as a multiple of its duration.


class _Wait(NamedTuple):
    since_s: float
    check_at_s: float
    is_counted: bool = False  # Against the node.


class StuckPods:
    """Checks the Events of Pods that have been without a network for some seconds."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._waits: dict[str, _Wait] = {}
        self._has_warned = False
        state.stores.pods.subscribe(self._handle_pod)

    async def run(self) -> None:
        while True:
            began_s = self._state.now_s()
            await self.check()
            await asyncio.sleep(max(_ROUND_SECONDS, _PAUSE_FACTOR * (self._state.now_s() - began_s)))

    async def check(self) -> None:
        """List the Events of each namespace that has a Pod whose check is due."""
        now_s = self._state.now_s()
        by_namespace = dict[str, list[PodFacts]]()
        for uid, wait in self._waits.items():
            if wait.check_at_s <= now_s and (pod := self._state.stores.pods.get(uid)) is not None:
                by_namespace.setdefault(pod.namespace, []).append(pod)
                pause = min((now_s - wait.since_s) / 3, _MAX_CHECK_SECONDS)
                self._waits[uid] = wait._replace(check_at_s=now_s + pause)
        for namespace, pods in by_namespace.items():
            try:
                await self._check_namespace(namespace, pods)
                self._has_warned = False
            except (ApiError, Unreachable) as error:
                if not self._has_warned:
                    LOG.warning("Events cannot be listed, so a broken network plugin goes unnoticed: %s", error)
                self._has_warned = True

    async def _check_namespace(self, namespace: str, pods: list[PodFacts]) -> None:
        failures = await self._state.api.list_pod_events(namespace, _FAILED)
        failed = [pod for pod in pods if pod.uid in failures]
        # A kubelet pulls only for a Pod that it has set up, so then a retry has succeeded.
        pulling = await self._state.api.list_pod_events(namespace, "Pulling") if failed else {}
        # A Pod often moves before the kubelet's retry. A broken plugin then fails again, when it is torn down.
        is_deleting = any(pod.deleting for pod in failed)
        teardowns = await self._state.api.list_pod_events(namespace, "FailedKillPod") if is_deleting else {}
        for pod in failed:
            if pod.uid not in pulling:
                message, times = failures[pod.uid]
                self._record(pod, f"{_FAILED}: {message}", times + (pod.uid in teardowns))
            elif pod.start_failure:
                self._state.stores.pods.revise(replace(pod, start_failure=""))

    def _record(self, pod: PodFacts, cause: str, times: int) -> None:
        state = self._state
        if not pod.start_failure:
            state.stores.pods.revise(replace(pod, start_failure=cause))
        node = state.fleet.by_name(pod.node_name)
        wait = self._waits.get(pod.uid)
        if (
            node is None
            or wait is None
            or wait.is_counted
            or not pod.start_hash
            or pod.node_uid not in {"", node.facts.uid}
        ):
            return
        starts = state.fleet.starts
        start = start_of(pod)
        if not _ABOUT_NETWORK.search(cause):
            starts.count_failure(node.health, start, cause, state.now_s())
        elif not starts.count_missing_address(node.health, start, cause, state.now_s(), times=times):
            return
        self._waits[pod.uid] = wait._replace(is_counted=True)

    def _handle_pod(self, old: PodFacts | None, new: PodFacts | None) -> None:
        if new is not None and new.lacks_network:
            # A new version of the Pod lacks the failure, so it is looked up again soon.
            is_changed = old is not None and (
                old.deleting != new.deleting or (old.start_failure and not new.start_failure)
            )
            if new.uid not in self._waits or is_changed:
                now_s = self._state.now_s()
                self._waits[new.uid] = _Wait(now_s, now_s + _FIRST_CHECK_SECONDS)
        elif old is not None:
            self._waits.pop(old.uid, None)
