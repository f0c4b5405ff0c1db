"""What the usage estimate and the score promise, whatever has happened before.

Each seed is a random history of reports, starts, ends, resumes, claims and takeovers, which a failing test prints.
`SANDBERTH_SEEDS` sets the number of seeds, and `SANDBERTH_SEED` the first.
"""

import os
from bisect import bisect_left
from dataclasses import dataclass, replace
from itertools import count, pairwise, permutations, product
from math import ceil
from random import Random

import pytest

from sandberth.core.accounting.ledger import PodAllocation
from sandberth.core.placement import bestofk
from sandberth.core.placement.ceilings import ceiling_for_claim, ceiling_for_new_pod
from sandberth.core.placement.eligibility import can_ever_fit, rejection
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.request import Request
from sandberth.core.placement.score import best_first
from sandberth.core.resources import ZERO, Requests, Resources
from sandberth.core.usage.profiles import CPU, MEMORY, RESOURCES
from sandberth.flags import Flags
from tests.support.builders import GIB, NOW_S, a_fleet, a_node, a_report, an_allocatable
from tests.support.seeds import FIRST_SEED
from tests.support.virtualcluster import INSTALLED_FLAGS

SEED_COUNT = int(os.environ.get("SANDBERTH_SEEDS", "5"))
PARAMETERS = Flags(**INSTALLED_FLAGS, best_of_k_cpu_ceiling=100).parameters
NODES = {"small": an_allocatable(4000, 12 * GIB), "large": an_allocatable(8000, 32 * GIB)}
SCORE_ROUNDING = 0.001  # Each share of a total is rounded to whole millicores.
SOURCES = ("all figures", "some figures", "only a total")

SEEDS = [pytest.param(FIRST_SEED + n, marks=[] if n < 3 else [pytest.mark.slow]) for n in range(SEED_COUNT)]

pytestmark = pytest.mark.parametrize("seed", SEEDS)


def a_kind(namespace, cpu_millicores, limit_bytes):
    requests = Requests(cpu_millicores // 4, GIB // 2, memory_burst_bytes=limit_bytes - GIB // 2)
    return Requirements(Resources(cpu_millicores, GIB // 2), requests, namespace=namespace)


OURS = [a_kind("ours", 1000, 4 * GIB), a_kind("ours", 1000, 16 * GIB), a_kind("ours", 2000, 4 * GIB)]
THEIRS = [replace(kind, namespace="theirs") for kind in OURS]
KINDS = OURS + THEIRS


@dataclass(eq=False)
class Pod:
    uid: str
    attempt_id: str
    node: str
    kind: Requirements
    is_warm: bool

    @property
    def allocation(self):
        kind = self.kind
        return PodAllocation(
            self.uid, self.attempt_id, self.node, kind.nominal, kind.requests, namespace=kind.namespace
        )


def any_demand(pod, rng):
    share = rng.choice([0.01, rng.random(), 1])
    return Resources(int(share * pod.kind.nominal.cpu_millicores), int(share * pod.kind.profile.memory_limit_bytes))


def share_cpu(demands, millicores):
    """Return what each Pod gets if a node's CPU is divided by requests, as the kernel does."""
    weights = {pod: pod.kind.requests.cpu_millicores for pod in demands}
    granted = {}
    for pod in sorted(demands, key=lambda pod: demands[pod].cpu_millicores / weights[pod]):
        fair_share = millicores * weights[pod] // sum(weights.values())
        granted[pod] = min(demands[pod].cpu_millicores, fair_share)
        millicores -= granted[pod]
        del weights[pod]
    return granted


class History:
    """Feeds random events to a leader and a standby.

    The kind `alone` has a single Sandbox. The Pods of the `absent` kinds are drawn but never exist, so that all other
    events of a seed stay the same.
    """

    def __init__(self, seed, source, *, kinds=KINDS, demand=any_demand, alone=None, absent=()):
        self.rng = Random(seed)
        self.now_s = NOW_S
        self.pods = []
        facts = [a_node(name, uid=name, allocatable=allocatable) for name, allocatable in NODES.items()]
        self.leader = a_fleet(*facts)
        self.standby = a_fleet(*facts)
        self._source = source
        self._kinds = kinds
        self._demand = demand
        self._alone = alone
        self._absent = absent
        self._numbers = count(2)
        self._suspended = {kind: [] for kind in kinds}

    def steps(self, number=120):
        for _ in range(number):
            self._step()
            yield

    def run(self, number):
        for _ in range(number):
            self._step()

    def _step(self):
        rng = self.rng
        self.now_s += rng.choices([0, 5, 20, 700], weights=[30, 40, 29, 1])[0]
        node = rng.choice(list(NODES))
        kind = rng.choice(self._kinds)
        claimable = [pod for pod in self.pods if pod.is_warm and self._may_start(pod.kind)]
        match rng.choices(["report", "start", "warm", "claim", "end", "takeover"], weights=[8, 5, 2, 2, 4, 1])[0]:
            case "start" if self._fits(node, kind) and self._may_start(kind):
                self.start(node, kind)
            case "warm" if self._fits(node, kind):
                self.start(node, kind, warm=True, waits_for_claim=rng.random() < 0.3)
            case "claim" if claimable:
                self.claim(rng.choice(claimable))
            case "end" if self.pods:
                self.end(rng.choice(self.pods))
            case "takeover":
                self.take_over()
            case _:
                self.report(node)

    def pods_on(self, node):
        return [pod for pod in self.pods if pod.node == node]

    def _fits(self, node, kind):
        requested = sum(pod.kind.requests.cpu_millicores for pod in self.pods_on(node))
        return requested + kind.requests.cpu_millicores <= NODES[node].cpu_millicores

    def _may_start(self, kind):
        return kind != self._alone or all(pod.is_warm for pod in self.pods if pod.kind == kind)

    def _next_attempt_id(self, kind):
        suspended = self._suspended[kind]
        if suspended and (kind == self._alone or self.rng.random() < 0.3):
            uid, attempt = suspended.pop().split(".")
            return f"{uid}.{int(attempt) + 1}"
        return f"sandbox-{next(self._numbers)}.1"

    def _log(self, *words):
        print(self.now_s, *words)

    def start(self, node, kind, *, warm=False, waits_for_claim=False):
        number = next(self._numbers)
        attempt_id = f"warm-{number}.1" if warm else self._next_attempt_id(kind)
        pod = Pod(f"pod-{number}", attempt_id, node, kind, warm)
        self.pods.append(pod)
        if kind in self._absent:
            return
        self._log("start", attempt_id, node, kind.profile, f"{waits_for_claim=}")
        request = self._request(replace(kind, warm=warm, waits_for_claim=waits_for_claim))
        bestofk.reserve(request, attempt_id, self.leader.nodes[node])
        self.leader.ledger.create_answered(pod.allocation, number)
        for fleet in (self.leader, self.standby):
            fleet.ledger.pod_observed(pod.allocation)
            if warm:
                fleet.mark_warm(attempt_id, waits_for_claim=waits_for_claim, running_at_s=self.now_s)

    def claim(self, pod):
        warm_attempt_id = pod.attempt_id
        pod.attempt_id = self._next_attempt_id(pod.kind)
        pod.is_warm = False
        self._log("claim", warm_attempt_id, "as", pod.attempt_id)
        self.leader.ledger.set_warm(warm_attempt_id, warm=False)
        for fleet in (self.leader, self.standby):
            fleet.pod_claimed(pod.allocation)

    def end(self, pod):
        self._log("end", pod.attempt_id)
        self.pods.remove(pod)
        if not pod.is_warm:
            self._suspended[pod.kind].append(pod.attempt_id)
        for fleet in (self.leader, self.standby):
            fleet.ledger.pod_ended(pod.uid, pod.attempt_id, pod.node)

    def take_over(self):
        self._log("takeover")
        self.leader, self.standby = self.standby, self.leader
        self.leader.ledger.rebuild_optimistic_sums()

    def report(self, node, extra=ZERO):
        """Send a node's report, with some `extra` usage that belongs to no Pod, and return its total."""
        pods = self.pods_on(node)
        system_millicores = self.rng.choice([50, 50, 1500])
        drawn = {pod: self._demand(pod, self.rng) for pod in pods}
        demands = {pod: demand for pod, demand in drawn.items() if pod.kind not in self._absent}
        cpu = share_cpu(demands, NODES[node].cpu_millicores - system_millicores)
        memory = {pod: demand.memory_bytes for pod, demand in demands.items()}
        sizes = {pod.attempt_id: pod.kind.nominal for pod in demands}
        report = a_report(
            node,
            next(self._numbers),
            allocated=sum(sizes.values(), ZERO),
            used=Resources(system_millicores + sum(cpu.values()), sum(memory.values())) + extra,
            sandboxes=sizes,
            sandbox_cpu=self._figures(pods, cpu),
            sandbox_memory=self._figures(pods, memory),
        )
        self._log("report", node, report.used, report.sandbox_cpu, report.sandbox_memory)
        for fleet in (self.leader, self.standby):
            fleet.accept_report(report, self.now_s)
        return report.used

    def _figures(self, pods, usage):
        if self._source == "only a total":
            return None
        sampled = [pod for pod in pods if self._source == "all figures" or self.rng.random() < 0.6]
        return {pod.attempt_id: usage[pod] for pod in sampled if pod in usage}

    def _request(self, kind):
        return Request(self.leader, kind, PARAMETERS, Random(0), self.now_s)

    def expected(self, kind, resource):
        return self.leader.usage.estimate(resource, kind.profile).expected

    def usage(self, node, resource):
        return self.leader.nodes[node].usage.forecast(resource, self.now_s).expected

    def score(self, node):
        return best_first([self.leader.nodes[node]], self._request(OURS[0]))[0].score


@pytest.mark.parametrize("source", SOURCES)
def test_one_sandbox_lowers_the_expected_cpu_of_an_unknown_kind_by_at_most_an_eighth(seed, source):
    kind = OURS[0]
    history = History(seed, source, kinds=[kind] * 6 + KINDS, alone=kind, demand=lambda *_: Resources(1, GIB))

    for _ in history.steps():
        assert history.expected(kind, CPU) >= 7 / 8 * kind.nominal.cpu_millicores


def test_another_namespace_never_lowers_an_estimate_if_each_sandbox_has_figures(seed):
    shared = History(seed, "all figures")
    private = History(seed, "all figures", absent=THEIRS)

    for _ in zip(shared.steps(), private.steps(), strict=True):
        for kind, resource in product(OURS, RESOURCES):
            assert shared.expected(kind, resource) >= private.expected(kind, resource)


@pytest.mark.parametrize("source", SOURCES)
def test_starved_usage_is_never_learned_as_low_usage(seed, source):
    history = History(seed, source, kinds=OURS, demand=lambda pod, _: pod.kind.nominal)

    for _ in history.steps():
        for kind in OURS:
            assert history.expected(kind, CPU) == kind.nominal.cpu_millicores


def test_missing_figure_never_counts_as_zero(seed):
    kind = OURS[0]
    steady = Resources(120, 2 * GIB)
    history = History(seed, "some figures", kinds=[kind], demand=lambda *_: steady)

    for _ in history.steps():
        assert history.expected(kind, CPU) >= steady.cpu_millicores
        assert history.expected(kind, MEMORY) in {kind.nominal.memory_bytes, steady.memory_bytes}
        total = history.report("large")
        for resource in RESOURCES:
            assert history.usage("large", resource) >= resource.amount(total)


@pytest.mark.parametrize("source", SOURCES)
def test_standby_has_the_same_estimates_after_it_takes_over(seed, source):
    def estimates():
        of_kinds = [history.expected(*each) for each in product(KINDS, RESOURCES)]
        of_nodes = [history.usage(*each) for each in product(NODES, RESOURCES)]
        return of_kinds, of_nodes

    history = History(seed, source)

    for _ in history.steps():
        before = estimates()
        history.take_over()
        assert estimates() == before


def a_crowded_history(seed, source):
    """Return a history after which both ceilings apply to the small node."""
    history = History(seed, source)
    history.run(60)
    for _ in range(4):
        history.start("small", THEIRS[0])
    return history


def lowest_open_ceiling(history, kind, resource, ceiling_for):
    """Return the lowest percentage at which the small node's ceiling admits a Pod or a claim."""
    node = history.leader.nodes["small"]
    without_ceilings = replace(PARAMETERS, cpu_ceiling_percent=0, memory_ceiling_percent=0)

    def admits(percent):
        parameters = replace(without_ceilings, **{f"{resource.name.lower()}_ceiling_percent": percent})
        return ceiling_for(node, kind, parameters, history.now_s) is None

    return bisect_left(range(10_000), True, lo=1, key=admits)


def usage_percent(history, resource):
    return ceil(100 * history.usage("small", resource) / resource.amount(NODES["small"]))


@pytest.mark.parametrize("source", SOURCES)
def test_ceiling_counts_a_new_or_warm_pod_exactly_once(seed, source):
    history = a_crowded_history(seed, source)

    for kind, resource, warm in product(OURS, RESOURCES, [False, True]):
        before = history.usage("small", resource)
        ceiling = lowest_open_ceiling(history, replace(kind, warm=warm), resource, ceiling_for_new_pod)
        history.start("small", kind, warm=warm)

        assert history.usage("small", resource) == before + history.expected(kind, resource)
        assert ceiling == usage_percent(history, resource)


@pytest.mark.parametrize("source", SOURCES)
def test_ceiling_counts_only_what_a_claim_adds(seed, source):
    history = a_crowded_history(seed, source)
    for pod in history.pods_on("small"):
        if pod.is_warm:
            history.end(pod)  # Among several of one pool, the ceiling cannot know which will be claimed.

    for resource in RESOURCES:
        for kind in OURS:
            history.start("small", kind, warm=True, waits_for_claim=history.rng.random() < 0.3)
        for pod in history.pods[-len(OURS) :]:
            history.now_s += history.rng.choice([0, 20, 70])
            if history.rng.random() < 0.7:
                history.report("small")
            before = history.usage("small", resource)
            ceiling = lowest_open_ceiling(history, pod.kind, resource, ceiling_for_claim)
            history.claim(pod)

            assert before <= history.usage("small", resource) <= before + history.expected(pod.kind, resource)
            assert ceiling == usage_percent(history, resource)


@pytest.mark.parametrize("source", SOURCES)
def test_another_sandbox_never_lowers_the_score(seed, source):
    history = History(seed, source)

    for _ in history.steps(60):
        before = history.score("small")
        history.start("small", history.rng.choice(KINDS))
        assert history.score("small") > before
        history.end(history.pods[-1])


def assert_score_rises_without_a_jump(seed, source, resource, max_share):
    """Vary the last report's total up to a share of the node, and bisect towards the steepest rise of the score."""

    def replay(extra):
        history = History(seed, source, demand=lambda _, rng: Resources(rng.randrange(500), rng.randrange(GIB)))
        history.run(25)
        total = history.report("large", Resources(extra, 0) if resource is CPU else Resources(0, extra))
        return resource.amount(total), history.score("large")

    allocatable = resource.amount(NODES["large"])
    total, lowest_score = replay(0)
    low = 0
    high = max(0, int(max_share * allocatable) - total)
    scores = {low: lowest_score, high: replay(high)[1]}
    while high - low > allocatable / 4000:
        middle = (low + high) // 2
        scores[middle] = replay(middle)[1]
        assert scores[low] - SCORE_ROUNDING <= scores[middle] <= scores[high] + SCORE_ROUNDING
        low, high = max(pairwise([low, middle, high]), key=lambda ends: scores[ends[1]] - scores[ends[0]])
    assert scores[high] - scores[low] < 0.01


@pytest.mark.parametrize("source", SOURCES)
def test_score_rises_continuously_with_memory_usage(seed, source):
    assert_score_rises_without_a_jump(seed, source, MEMORY, max_share=1)


@pytest.mark.parametrize("source", SOURCES)
def test_score_rises_continuously_with_cpu_usage_below_saturation(seed, source):
    assert_score_rises_without_a_jump(seed, source, CPU, max_share=0.9)


def test_score_rises_continuously_with_cpu_usage_into_saturation(seed):
    assert_score_rises_without_a_jump(seed, "all figures", CPU, max_share=1)


@pytest.mark.parametrize("source", SOURCES)
def test_higher_expected_usage_never_makes_a_node_eligible(seed, source):
    history = History(seed, source)

    for _ in history.steps(80):
        index = history.rng.randrange(len(OURS))
        for lighter, heavier in permutations([OURS[index], THEIRS[index]]):
            if any(history.expected(lighter, each) > history.expected(heavier, each) for each in RESOURCES):
                continue
            for node in history.leader.nodes.values():
                if rejection(node, heavier, frozenset(), PARAMETERS, history.now_s) is None:
                    assert rejection(node, lighter, frozenset(), PARAMETERS, history.now_s) is None
                if can_ever_fit(node, heavier, frozenset(), PARAMETERS, history.now_s):
                    assert can_ever_fit(node, lighter, frozenset(), PARAMETERS, history.now_s)
