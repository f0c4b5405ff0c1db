"""Answers kube-scheduler's verb `filter`, by which plain Pods wait at the ceilings."""

from collections import Counter
from dataclasses import replace

from sandberth.control.cache.cluster import State
from sandberth.control.extender.protocol import ExtenderRequest, InvalidRequestError, encode_no_node, encode_nodes
from sandberth.control.extender.reasons import REASONS
from sandberth.control.extender.scorer import Scorer
from sandberth.control.extender.waiters import Waiters, plain_pod_of
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.plainpods import closed_nodes
from sandberth.kube.podbuilding.template import prefers_to_run_apart
from sandberth.kube.resources.pods import PodFacts


class CeilingFilter:
    def __init__(self, state: State, scorer: Scorer, waiters: Waiters) -> None:
        self._state = state
        self._scorer = scorer
        self._waiters = waiters

    def filter(self, request: ExtenderRequest) -> tuple[str, bytes]:
        """Return the `outcome` metric label and the response body."""
        offered = request.node_names
        if not self._scorer.is_ours(request.pod):
            return "other-scheduler", encode_nodes(offered)
        # This answer replaces the last one, and the Pod's own reservation must not count against a ceiling.
        self._waiters.forget(request.pod.metadata.uid)
        self._scorer.in_progress.remove(request.pod.metadata.uid)
        try:
            return self._filter(request)
        except InvalidRequestError:
            return "invalid", encode_nodes(offered)  # An error would keep the Pod pending for ever.

    def _filter(self, request: ExtenderRequest) -> tuple[str, bytes]:
        state = self._state
        offered = request.node_names
        pod, requirements = self._scorer.read(request)
        if pod.attempt_id:
            return "passed", encode_nodes(offered)  # The operator has applied the ceilings to this Sandbox.
        if pod.is_preempting and pod.node_name in offered:
            # Other Pods were evicted there for this one. If it waited or went elsewhere, they would have died in vain.
            return "passed", encode_nodes([pod.node_name])

        plain = plain_pod_of(pod, requirements, offered)
        closed = closed_nodes(state.fleet, plain, self._waiters.kinds(), self._scorer.parameters, state.now_s())
        open_names = [name for name in offered if name not in closed]
        if not open_names:
            self._waiters.add(pod, plain, Counter(closed.values()))
            return "held", encode_no_node({name: REASONS[why] for name, why in closed.items()})

        # After a pause, one Pod may cross a ceiling to test an old estimate. Without this count, a whole burst would.
        state.fleet.usage.count_placement(requirements.profile)
        return self._choose(replace(request, node_names=open_names), pod, requirements)

    def _choose(self, request: ExtenderRequest, pod: PodFacts, requirements: Requirements) -> tuple[str, bytes]:
        """Narrow the open nodes down to the one on which the Pod is counted.

        Given several, kube-scheduler could prefer another. A burst that prefers to run together would then pile up on
        one node, while its reservations closed the others.
        """
        open_names = request.node_names
        if len(open_names) > 1 and prefers_to_run_apart(request.spec):
            # Only kube-scheduler knows where the other replicas are, and losing redundancy is worse than overshooting.
            # It asks for scores next, and the Pod is counted then.
            return "passed", encode_nodes(open_names)
        name = self._scorer.reserve_best_node(request, pod, requirements, healthy=dict.fromkeys(open_names))
        if name is None:
            return "unknown-nodes", encode_nodes(open_names)
        return "scored", encode_nodes([name])
