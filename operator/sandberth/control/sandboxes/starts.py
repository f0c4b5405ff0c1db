"""Decides what follows when a node fails to start a Sandbox's Pod.

The node may be broken, so a program that has never run gets another one. But a mistyped image or command fails on every
node, so the third Pod is the last. If that one still waits, its kubelet keeps trying until the start deadline.
"""

import re
from dataclasses import dataclass

from sandberth.control.cache.cluster import State
from sandberth.control.sandboxes import transitions
from sandberth.control.sandboxes.result import DONE, Result
from sandberth.control.sandboxes.transitions import MAX_FAILED_STARTS, Finish, Retry
from sandberth.control.sandboxes.work import Work
from sandberth.control.scheduling.requirements import Validator
from sandberth.core.eligibility import can_ever_fit
from sandberth.kube.names import PlacedReason
from sandberth.kube.resources.pods import PodFacts

# Registries and runtimes word it differently that an image does not exist.
_NO_SUCH_IMAGE = re.compile("not ?found|manifest unknown|does not exist|no such (image|manifest)", re.IGNORECASE)
_PULL_FAILURES = ("ErrImagePull", "ImagePullBackOff")
# That leaves time for the kubelet's second pull, in case the image or its pull secret was about to be created.
_NO_SUCH_IMAGE_SECONDS = 20.0


@dataclass(frozen=True, slots=True)
class FailedStarts:
    _state: State

    async def judge(self, work: Work, pod: PodFacts) -> Finish | Retry | Result:
        """Return how a bound Pod's attempt ends because it cannot start, or else when to look again."""
        if pod.ran or pod.deleting:
            return DONE
        if pod.waiting_reason == "InvalidImageName":
            return transitions.failure(f"cannot pull its image: {pod.waiting_reason}: {pod.waiting_message}")
        excluded = work.memory.excluded
        if pod.start_failure:
            excluded.count_failed_start(pod.uid, self._state.fleet.by_name(pod.node_name), work.now_s)
            if excluded.failed_starts < MAX_FAILED_STARTS and await self._has_another_node(work):
                return Retry(PlacedReason.NODES_REFUSED, f"unable to start on {pod.node_name}: {pod.start_failure}")
        if pod.terminal:
            return transitions.after_last_failed_start(pod, excluded.failed_starts)
        return self._judge_missing_image(work, pod)

    async def _has_another_node(self, work: Work) -> bool:
        """Return whether an untried node could take the Sandbox, if need be after others have ended."""
        state = self._state
        requirements = (await Validator(state).validate(work.sandbox)).requirements
        excluded = frozenset(work.memory.excluded.failed_nodes) | failing_nodes(state, work.sandbox.namespace)
        return requirements is not None and any(
            can_ever_fit(node, requirements, excluded, state.flags.parameters) for node in state.fleet.nodes.values()
        )

    def _judge_missing_image(self, work: Work, pod: PodFacts) -> Finish | Result:
        memory = work.memory.pod
        # The registry's answer must be remembered, because an older kubelet omits it from ImagePullBackOff.
        if pod.start_failure.startswith(_PULL_FAILURES) and _NO_SUCH_IMAGE.search(pod.start_failure):
            memory.no_such_image.start(pod.uid, work.now_s)
            memory.registry_answer = pod.start_failure
        if not pod.start_failure or memory.no_such_image.pod_uid != pod.uid:
            return DONE
        if (seconds_left := memory.no_such_image.began_s + _NO_SUCH_IMAGE_SECONDS - work.now_s) > 0:
            return Result(seconds_left)
        return transitions.failure(f"its image does not exist: {memory.registry_answer}")


def failing_nodes(state: State, namespace: str) -> frozenset[str]:
    """Return the UIDs of the nodes on which a namespace's starts fail, even if their next try is due."""
    return frozenset(health.node_uid for health in state.fleet.starts.failing() if health.fails_for(namespace))
