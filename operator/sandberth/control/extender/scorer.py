"""Recommends one of the nodes that kube-scheduler offers for a Pod, with Best-of-K."""

from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import lru_cache

import msgspec

from sandberth.control.cache.cluster import State
from sandberth.control.extender.affinity import most_preferred
from sandberth.control.extender.history import DecisionHistory, Scored
from sandberth.control.extender.inprogress import InProgress
from sandberth.control.extender.protocol import MAX_SCORE, ExtenderRequest, InvalidRequestError, encode_scores
from sandberth.control.settings import ScoreSettings
from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.accounting.sums import MIN_SCORED_CPU
from sandberth.core.errors import SandberthError
from sandberth.core.nodes.constraints import Constraints
from sandberth.core.placement.bestofk import choose, expect_pod
from sandberth.core.placement.choice import NodeChoice
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Node
from sandberth.core.placement.plainpods import without_failing_nodes
from sandberth.core.placement.request import Offer
from sandberth.core.placement.request import Request as PlacementRequest
from sandberth.core.resources import Resources
from sandberth.core.usage.profiles import DEFAULT_PLAIN_MEMORY_BYTES
from sandberth.kube.names import DEFAULT_SCHEDULER
from sandberth.kube.podbuilding.template import preferences
from sandberth.kube.resources.constraints import constraints_of
from sandberth.kube.resources.poddecoding import pod_facts
from sandberth.kube.resources.podmodel import Pod
from sandberth.kube.resources.podrequests import is_memory_unlimited, nominal_of
from sandberth.kube.resources.pods import PodFacts

# kube-scheduler's own scoring assumes this size for a Pod without requests.
DEFAULT_SIZE = Resources(MIN_SCORED_CPU, DEFAULT_PLAIN_MEMORY_BYTES)
# The small bonus that the extender gives its recommended node if the Pod has scheduling preferences of its own. In
# kube-scheduler the highest score wins, and a larger bonus could outweigh a soft topology spread or a weak node
# preference.
_TIE_BREAK_SCORE = 1
_decode_pod = msgspec.json.Decoder(Pod).decode


class Scorer:
    def __init__(self, state: State, settings: ScoreSettings) -> None:
        self._state = state
        self._settings = settings
        self.in_progress = InProgress(state)
        self.history = DecisionHistory()
        self.handle_flags_change()

    def handle_flags_change(self) -> None:
        """Apply the flags. The mode is fixed, because only the creator of a Pod can count it optimistically."""
        parameters = self._state.flags.parameters
        self.parameters = replace(
            parameters,
            mode=AccountingMode.RECONCILED,
            alpha_percent=self._settings.usage_weight_percent,
            # Without projected usage the score has no term busy, so memory would outweigh all CPU usage.
            memory_score=parameters.memory_score and parameters.projected_usage,
        )

    def decode_pod(self, content: bytes) -> PodFacts:
        """Decode a Pod from the watch. A Pod of our scheduler gets the same nominal size that scoring uses for it."""
        pod = _decode_pod(content)
        return self._with_scored_size(pod) if self.is_ours(pod) else pod_facts(pod)

    def recommend(self, request: ExtenderRequest) -> tuple[str, bytes]:
        """Score the nodes; return the `outcome` metric label and the response body. Raises InvalidRequestError."""
        if not self.is_ours(request.pod):
            return "other-scheduler", encode_scores(request.node_names)
        pod, requirements = self.read(request)
        state = self._state
        healthy = without_failing_nodes(state.fleet, request.node_names, pod.namespace, pod.workload, state.now_s())
        name = self.reserve_best_node(request, pod, requirements, healthy)
        if name is None:
            return "unknown-nodes", encode_scores(request.node_names)
        scores = _node_scores(request, name, healthy)
        return "scored", encode_scores(request.node_names, scores)

    def read(self, request: ExtenderRequest) -> tuple[PodFacts, Requirements]:
        """Return the facts of a request's Pod, and what it needs of a node. Raises InvalidRequestError."""
        with _reading_pod():
            pod = self._with_scored_size(request.pod)
            constraints = self._constraints(request)
        return pod, requirements_of(pod, constraints)

    def reserve_best_node(
        self, request: ExtenderRequest, pod: PodFacts, requirements: Requirements, healthy: Collection[str]
    ) -> str | None:
        """Count a Pod on the best healthy node, and return its name. Raises InvalidRequestError."""
        state = self._state
        parameters = self.parameters
        with _reading_pod():
            preferred = most_preferred(request.spec, request.node_names, state.fleet)
        placement = PlacementRequest(state.fleet, requirements, parameters, state.rng, state.now_s())
        # If this Pod was scored before, its own reservation must not count against that node.
        self.in_progress.remove(pod.uid)
        with state.metrics.placement_seconds.time():
            healthy_preferred = [name for name in preferred if name in healthy]
            decision = self._choose(healthy_preferred, healthy, placement)
        if decision.chosen is None:
            return None

        node = decision.chosen.node
        self.in_progress.add(pod, node.facts.uid)
        image_presence = expect_pod(placement, node)
        state.metrics.count_image(image_presence)
        self.history.add(pod.uid, Scored(pod.namespace, pod.name, decision, requirements, parameters, state.wall_s()))
        return node.facts.name

    def _constraints(self, request: ExtenderRequest) -> Constraints:
        fields = ["tolerations"]
        if self.parameters.target_load_percent or self._settings.ceilings:
            # kube-scheduler has filtered the nodes, so the selectors matter only for finding spare or larger ones.
            fields += ["nodeSelector", "affinity"]
        partial_spec = {field: request.spec.get(field) for field in fields}
        return _parse_constraints(msgspec.json.encode(partial_spec))

    def _choose(self, preferred: list[str], offered: Iterable[str], request: PlacementRequest) -> NodeChoice:
        """Try preferred nodes first, and those with a PreferNoSchedule taint last, as kube-scheduler does.

        Otherwise kube-scheduler could overrule the recommendation. That node would then stay empty, and so be
        recommended again and again.
        """

        def is_untainted(node: Node) -> bool:
            return not request.requirements.constraints.avoided_taints(node.facts)

        def choose_among(names: Iterable[str], is_usable: Callable[[Node], bool]) -> NodeChoice:
            offer = Offer(dict.fromkeys(names), is_usable)
            return choose(replace(request, offer=offer))

        decision = choose_among(preferred or offered, is_untainted)
        if decision.chosen is None and preferred:
            decision = choose_among(offered, is_untainted)
        if decision.chosen is None:
            decision = choose_among(offered, lambda _: True)
        return decision

    def is_ours(self, pod: Pod) -> bool:
        return (pod.spec.scheduler_name or DEFAULT_SCHEDULER) in self._settings.scheduler_names

    def _with_scored_size(self, pod: Pod) -> PodFacts:
        """Return a Pod's facts, with a nominal size that counts even if the Pod requests little or nothing."""
        facts = pod_facts(pod)
        requests = facts.requests
        # Annotations may set the memory below its default, but not the CPU. So the CPU is raised after reading them.
        fallback = Resources(requests.cpu_millicores, max(requests.memory_bytes, DEFAULT_SIZE.memory_bytes))
        size = nominal_of(pod, requests, default=fallback)
        nominal = Resources(max(size.cpu_millicores, DEFAULT_SIZE.cpu_millicores), size.memory_bytes)
        if self._settings.ceilings and not facts.attempt_id and is_memory_unlimited(pod):
            requests = replace(requests, is_memory_unlimited=True)
        return msgspec.structs.replace(facts, nominal=nominal, requests=requests, by_extender=True)


def requirements_of(pod: PodFacts, constraints: Constraints) -> Requirements:
    return Requirements(
        pod.nominal,
        pod.requests,
        constraints=constraints,
        images=pod.images,
        namespace=pod.namespace,
        is_plain=not pod.attempt_id,
    )


@contextmanager
def _reading_pod() -> Iterator[None]:
    try:
        yield
    except (SandberthError, ValueError, TypeError, RecursionError) as error:
        raise InvalidRequestError(f"Pod cannot be read: {error!s:.300}") from error


def _node_scores(request: ExtenderRequest, recommended: str, healthy: Collection[str]) -> dict[str, int]:
    """Return the scores by node name. A node that is left out scores 0."""
    if not preferences(request.spec):
        return {recommended: MAX_SCORE}
    # If starts fail on some nodes, all others get the largest lead that leaves room for the tie-break. That is 90 of
    # kube-scheduler's points. A preference gives up to 200, so a Pod that clearly prefers a failing node goes there.
    has_failing_nodes = len(healthy) < len(request.node_names)
    base_score = MAX_SCORE - _TIE_BREAK_SCORE if has_failing_nodes else 0
    scores = dict.fromkeys(healthy, base_score)
    scores[recommended] = base_score + _TIE_BREAK_SCORE
    return scores


@lru_cache(maxsize=16)
def _parse_constraints(spec: bytes) -> Constraints:
    """Parse some fields of a Pod's spec. The result is cached, because most Pods have the same ones."""
    return constraints_of(msgspec.json.decode(spec))
