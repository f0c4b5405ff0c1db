"""The guard against herds: whatever placement guesses about otherwise equal nodes, a burst still spreads.

A case marks some nodes with a mix of guesses, in one of two ways. Either they really are in such a situation, which
also tests what that does to the score and to the last resorts. Or rules from `GUESSES` are forced to hold for them,
which covers a new rule without a change to this file.
"""

import os
from collections import Counter
from dataclasses import dataclass, replace
from random import Random

import pytest

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.nodes.images import ImageUse, Presence
from sandberth.core.placement import guesses
from sandberth.core.placement.lastresorts import LAST_RESORTS
from sandberth.core.placement.parameters import Parameters
from sandberth.core.placement.request import Offer
from sandberth.core.placement.sampling import Sampler
from tests.support import extender
from tests.support.builders import (
    GIB,
    NOW_S,
    a_fleet,
    a_node,
    a_pod,
    a_report,
    a_size,
    an_allocatable,
    some_requirements,
)
from tests.support.placing import place
from tests.support.seeds import FIRST_SEED

SEED_COUNT = int(os.environ.get("SANDBERTH_HERDS", "30"))
FAST = (15, 25)
SEEDS = [pytest.param(FIRST_SEED - 1 + n, marks=[] if n in FAST else [pytest.mark.slow]) for n in range(SEED_COUNT)]
IMAGE = "registry.example/app:1"
IMAGE_BYTES = 12 * 10**8


@dataclass(frozen=True)
class Situation:
    report_age_seconds: float | None = 0
    reports_usage: bool = True
    lacks_memory_bytes: int = 0  # Compared with the Sandbox's limit.
    other_images: int = 0  # A disk seems to hold 25.


SITUATIONS = (
    {"report_age_seconds": 61},
    {"report_age_seconds": 240},
    {"report_age_seconds": 700},
    {"report_age_seconds": None},
    {"reports_usage": False},
    {"lacks_memory_bytes": 1},
    {"other_images": 25},
    {"other_images": 38},
)


class Case:
    def __init__(self, seed):
        self.rng = rng = Random(seed)
        node_count = rng.choice([3, 4, 10, rng.randint(3, 30), rng.randint(3, 100)])
        self.names = [f"n{number}" for number in range(node_count)]
        self.cpus = rng.choice([8, 16, 32, 192, 1024])
        self.memory_bytes = self.cpus * 4 * GIB
        self.usage_ratio = rng.choice([0.02, 0.1, 0.5, 1])
        self.running = rng.choice([0, 5])
        self.parameters = Parameters(
            sample_size=rng.choice([2, 3, 3, 10, None]),
            mode=rng.choice([AccountingMode.OPTIMISTIC, AccountingMode.RECONCILED]),
            sampler=rng.choice(list(Sampler)),
            projected_usage=rng.random() < 0.8,
            image_locality=True,
            memory_score=rng.random() < 0.8,
        )
        sandbox = some_requirements(rng.choice([250, 1_000]), GIB // 8, divides_cpu=True)
        requests = replace(sandbox.requests, memory_burst_bytes=self.memory_bytes - GIB // 8)
        self.sandbox = replace(sandbox, requests=requests, images=(IMAGE,), warm=rng.random() < 0.1)
        self.background_cpu = rng.choice([0, 400]) * self.cpus
        self.are_settled = rng.random() < 0.5
        self.has_figures = rng.random() < 0.5
        self.capacity = 4_000 * self.cpus // sandbox.nominal.cpu_millicores  # In Sandboxes.

    def marks(self, kinds, *, shared_by_most):
        """Return pairs of a kind and the names of the nodes that have it."""
        count = len(self.names)
        marks = []
        for kind in self.rng.sample(kinds, self.rng.randint(1, len(kinds))):
            fewest = count // 2 + 1 if shared_by_most and not marks else 1
            size = self.rng.choice([fewest, count - 1, self.rng.randint(fewest, count)])
            are_nested = self.rng.random() < 0.7  # Then the same few nodes are better in every respect.
            marks.append((kind, self.names[:size] if are_nested else self.rng.sample(self.names, size)))
        return marks

    def fleet(self, situations):
        nodes = []
        for name, situation in situations.items():
            memory_bytes = self.memory_bytes - situation.lacks_memory_bytes
            nodes.append(a_node(name, allocatable=an_allocatable(1_000 * self.cpus, memory_bytes, pods=10**6)))
        fleet = a_fleet(*nodes, reported=False)
        have_the_image = self.rng.choice([[], self.names[:1], self.names[-1:], self.names])
        oldest_first = sorted(situations, key=lambda name: -(situations[name].report_age_seconds or 0))
        for name in oldest_first:
            images = [f"other-{number}" for number in range(situations[name].other_images)]
            fleet.images.add_pod(ImageUse(name, tuple(images), Presence.PRESENT))
            if name in have_the_image:
                images.append(IMAGE)
            fleet.images.set_listed(name, dict.fromkeys(images, IMAGE_BYTES))
            self._run_and_report(fleet, name, situations[name])
        return fleet

    def _run_and_report(self, fleet, name, situation):
        size = self.sandbox.nominal
        listed = {f"{name}-{number}": size for number in range(self.running)}
        for key in listed:
            pod = a_pod(key, pod_uid=key, node_name=name, nominal=size, requests=self.sandbox.requests_at(400))
            fleet.ledger.pod_observed(replace(pod, is_old=self.are_settled))
        if situation.report_age_seconds is None:
            return
        account = fleet.by_name(name).account
        figures = dict.fromkeys(listed, int(self.usage_ratio * size.cpu_millicores))
        used = a_size(self.background_cpu + sum(figures.values()), account.held_memory)
        report = a_report(account.node_uid, allocated=account.held, used=used, sandboxes=listed)
        if self.has_figures:
            report = replace(report, sandbox_cpu=figures)
        if not situation.reports_usage:
            report = replace(report, used=None)
        fleet.accept_report(report, NOW_S - situation.report_age_seconds)

    def burst(self, fleet, count):
        """Place Sandboxes, and yield after each how many its node has got."""
        got = Counter()
        is_offered = self.rng.random() < 0.2  # As for a claim on a pool.
        offer = Offer(dict.fromkeys(self.names), bool) if is_offered else None
        how = {"parameters": self.parameters, "rng": self.rng, "now_s": NOW_S, "offer": offer}
        for number in range(count):
            node = place(fleet, f"new-{number}", self.sandbox, **how).chosen.node
            got[node] += 1
            yield got[node]

    def burst_of_pods(self, fleet, count):
        """Do the same with plain Pods, which the extender scores."""
        got = Counter()
        scorer = extender.Extender(fleet, best_of_k_sample_size=self.parameters.sample_size or "all")
        size = self.sandbox.nominal
        requests = {"cpu": f"{size.cpu_millicores}m", "memory": str(size.memory_bytes)}
        resources = {"requests": requests, "limits": {"memory": str(self.memory_bytes)}}
        containers = [{"name": "main", "image": IMAGE, "resources": resources}]
        for number in range(count):
            (node,) = scorer.ask(extender.a_pod(f"new-{number}", containers=containers), self.names)
            got[node] += 1
            yield got[node]


def real_situations(case, _monkeypatch, *, shared_by_most):
    situations = dict.fromkeys(case.names, Situation())
    for fields, names in case.marks(SITUATIONS, shared_by_most=shared_by_most):
        for name in names:
            situations[name] = replace(situations[name], **fields)
    return case.fleet(situations)


def forced_rules(case, monkeypatch, *, shared_by_most):
    def forced(guess, names):
        severities = {name: case.rng.choice([guesses.MILD, guesses.SEVERE]) for name in names}
        return replace(guess, severity=lambda node, _: severities.get(node.facts.name, 0))

    marks = case.marks(guesses.GUESSES, shared_by_most=shared_by_most)
    monkeypatch.setattr(guesses, "GUESSES", [forced(guess, names) for guess, names in marks])
    return case.fleet(dict.fromkeys(case.names, Situation()))


@pytest.mark.parametrize("burst", [Case.burst, Case.burst_of_pods])
@pytest.mark.parametrize("arrange", [real_situations, forced_rules])
@pytest.mark.parametrize("seed", SEEDS)
def test_no_node_is_ever_a_quarter_of_its_capacity_above_the_average(burst, arrange, seed, monkeypatch):
    case = Case(seed)
    fleet = arrange(case, monkeypatch, shared_by_most=False)
    node_count = len(case.names)
    count = min(1_000, node_count * (case.capacity - case.running))

    for placed, on_its_node in enumerate(burst(case, fleet, count), start=1):
        assert on_its_node - placed / node_count <= case.capacity / 4


@pytest.mark.parametrize("burst", [Case.burst, Case.burst_of_pods])
@pytest.mark.parametrize("arrange", [real_situations, forced_rules])
@pytest.mark.parametrize("seed", SEEDS)
def test_no_node_gets_over_25_of_a_burst_of_ten_per_node_if_most_share_a_guess(burst, arrange, seed, monkeypatch):
    case = Case(f"most {seed}")
    fleet = arrange(case, monkeypatch, shared_by_most=True)

    assert max(burst(case, fleet, 10 * len(case.names))) <= 25


@pytest.mark.slow
@pytest.mark.parametrize("burst", [Case.burst, Case.burst_of_pods])
def test_two_good_nodes_among_100_huge_ones_get_at_most_25_although_one_also_has_the_image(burst):
    case = Case(0)
    case.names = [f"n{number}" for number in range(100)]
    case.cpus = 1024
    case.parameters = replace(case.parameters, sample_size=None)
    bad = Situation(report_age_seconds=240, lacks_memory_bytes=1)
    fleet = case.fleet(dict.fromkeys(case.names, bad) | dict.fromkeys(["n0", "n1"], Situation()))
    for name in case.names:
        fleet.images.set_listed(name, {IMAGE: IMAGE_BYTES} if name == "n0" else {})

    assert max(burst(case, fleet, 1_000)) <= 25


def test_only_four_rules_may_override_the_score():
    """Nothing bounds a last resort. A new rule that could be wrong about most nodes belongs in `GUESSES`."""
    assert len(LAST_RESORTS) == 4
