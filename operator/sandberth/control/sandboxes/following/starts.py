"""Finds out whether a Sandbox whose Pod cannot start would be better off on another node.

The node may be broken, so a program that has never run gets another one. But a mistyped image or command fails on every
node, so the third is the last. If its Pod still waits there, the kubelet keeps trying until the start deadline.

While the untried nodes are full, the Sandbox returns ever more rarely to one that has failed it, in case that has
recovered. This uses up no try, but only until `startDeadlineSeconds` after its first failure.
"""

import re
from dataclasses import dataclass

from sandberth.control.cache.cluster import State
from sandberth.control.sandboxes.reconcile.endings import MAX_FAILED_STARTS, Cause, Ending, outcome_of
from sandberth.control.sandboxes.reconcile.result import DONE, Result
from sandberth.control.sandboxes.reconcile.work import Work
from sandberth.control.scheduling.requirements import Validator
from sandberth.core.nodes.health import NO_ADDRESS_GRACE_SECONDS
from sandberth.core.placement.eligibility import can_ever_fit, rejection
from sandberth.kube.resources.pods import PLATFORM_MISMATCH, PodFacts

# What runtimes say if the registry does not have an image. A bare "not found" proves nothing, because they also say it
# about a layer that the node has collected during the pull. Each wording has a space, so no image's name can match.
_NO_SUCH_IMAGE = re.compile(
    r"failed to resolve (reference|image).*: not found"  # containerd
    r"|(manifest|name) unknown|repository does not exist|manifest for \S+ not found|no such manifest",
    re.IGNORECASE,
)
# What runc and crun say about a wrong command. containerd then fails the Pod, but CRI-O lets the kubelet keep trying.
_NO_SUCH_PROGRAM = re.compile(r"CreateContainerError: .*(exec: \\*\"|executable file|open executable)", re.DOTALL)
_PULL_FAILURES = ("ErrImagePull", "ImagePullBackOff")
# This leaves time for the kubelet's second pull, in case the image or its pull secret was about to be created.
_MISSING_IMAGE_GRACE_SECONDS = 20.0
_ROOM_POLL_SECONDS = 2.0


@dataclass(frozen=True, slots=True)
class FailedStarts:
    _state: State

    async def judge(self, work: Work, pod: PodFacts) -> Ending | Result:
        """Return how a waiting Pod's attempt ends because it cannot start, or else when to look again."""
        if pod.main_ran or pod.deleting:
            return DONE
        if pod.waiting_reason == "InvalidImageName":
            return Ending(Cause.OWN_FAULT, pod.ran, "cannot pull its image", f"InvalidImageName: {pod.waiting_message}")
        if not pod.start_failure:
            return DONE
        if await self._should_wait_for_address(work, pod):
            return Result(_ROOM_POLL_SECONDS)
        self.count(work, pod)
        is_last_try = await self.is_last_try(work, pod)
        what = f"unable to start on {pod.node_name}"
        ending = Ending(_cause_of_wait(pod), pod.ran, what, pod.start_failure, is_last_try)
        # This ending is only a proposal. The rules may keep the Pod instead, for example if it is the last try.
        keeps_waiting = outcome_of(ending, work.sandbox.spec.recovery) is None
        if keeps_waiting:
            return self._judge_missing_image(work, pod)
        return ending

    async def _should_wait_for_address(self, work: Work, pod: PodFacts) -> bool:
        """A new node often cannot assign IP addresses at first. Wait briefly, unless another node has room."""
        if not pod.lacks_network:
            return False
        since_s = work.notes.pod.no_address.start(pod.uid, work.now_s)
        if work.now_s >= since_s + NO_ADDRESS_GRACE_SECONDS:
            return False
        return not await self.has_another_node(work, pod, with_room=True)

    def count(self, work: Work, pod: PodFacts) -> None:
        """Count a Pod's failed start once, and exclude the nodes on which it would fail again."""
        if self._state.networks.has_missed_operator(pod):
            return
        excluded = work.notes.excluded
        node = self._state.fleet.by_name(pod.node_name)
        excluded.count_failed_start(pod.uid, node, work.now_s, lacks_address=pod.lacks_network)
        if node is not None and PLATFORM_MISMATCH.search(pod.start_failure):
            excluded.avoid_architecture_of(node, work.sandbox.spec)

    async def is_last_try(self, work: Work, pod: PodFacts) -> bool:
        """Return whether the Sandbox has run out of tries or nodes. Call `count` first."""
        if self._state.networks.has_missed_operator(pod):
            return False
        deadline_seconds = work.sandbox.spec.lifetime.start_deadline_seconds
        if work.notes.excluded.used_tries(deadline_seconds) >= MAX_FAILED_STARTS:
            return True
        return not await self.has_another_node(work, pod, with_room=False)

    async def has_another_node(self, work: Work, pod: PodFacts, *, with_room: bool) -> bool:
        """Return whether an untried node could take the Sandbox: now if `with_room`, else once others end."""
        state = self._state
        exclusions = work.notes.excluded
        validated = await Validator(state).validate(work.sandbox)
        requirements = validated.requirements
        if requirements is None:
            return False
        parameters = state.flags.parameters
        failing_for_namespace = failing_nodes(state, work.sandbox.namespace)
        already_tried = exclusions.failed_nodes
        wrong_architecture = exclusions.nodes_with_wrong_architecture(state.fleet.nodes, work.sandbox.spec)
        ruled_out = failing_for_namespace.union(already_tried, wrong_architecture)
        others = (node for node in state.fleet.nodes.values() if node.facts.name != pod.node_name)
        if with_room:
            avoided_for_now = exclusions.refresh(state.fleet.nodes, work.now_s, work.sandbox.spec)
            ruled_out |= avoided_for_now
            return any(rejection(node, requirements, ruled_out, parameters, work.now_s) is None for node in others)
        return any(can_ever_fit(node, requirements, ruled_out, parameters, work.now_s) for node in others)

    def _judge_missing_image(self, work: Work, pod: PodFacts) -> Ending | Result:
        notes = work.notes.pod
        # The registry's answer must be remembered, because an older kubelet omits it from ImagePullBackOff.
        if problem := _image_problem(pod.start_failure):
            notes.no_image.start(pod.uid, work.now_s)
            notes.no_image_message = f"{problem}: {pod.start_failure}"
        has_image_problem = notes.no_image.pod_uid == pod.uid  # The timer has been started, now or earlier.
        if not has_image_problem:
            return DONE
        seconds_left = notes.no_image.began_s + _MISSING_IMAGE_GRACE_SECONDS - work.now_s
        if seconds_left > 0:
            return Result(seconds_left)
        return Ending(Cause.OWN_FAULT, pod.ran, notes.no_image_message)


def _cause_of_wait(pod: PodFacts) -> Cause:
    if _NO_SUCH_PROGRAM.match(pod.start_failure):
        return Cause.START_FAILED
    return Cause.DISK_FULL if pod.lacks_disk else Cause.STUCK


def _image_problem(failure: str) -> str:
    """Return why further pulls cannot succeed, or "" if they may."""
    if failure.startswith("ErrImageNeverPull"):
        return "its node lacks its image, so load it there or change imagePullPolicy"
    if not failure.startswith(_PULL_FAILURES):
        return ""
    if PLATFORM_MISMATCH.search(failure):
        return "its image is not built for the architecture of any node that it may use"
    return "its image does not exist" if _NO_SUCH_IMAGE.search(failure) else ""


def failing_nodes(state: State, namespace: str) -> frozenset[str]:
    """Return the UIDs of the nodes on which a namespace's starts fail, even if their next try is due."""
    return frozenset(health.node_uid for health in state.fleet.starts.failing() if health.fails_for(namespace))
