"""Tests how the CPU usage that Sandboxes have shown steers the score and the CPU ceiling. A node has 16 CPUs."""

from collections import Counter
from dataclasses import replace
from itertools import count
from random import Random

import pytest

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.nodes.constraints import Rejection
from sandberth.core.placement.eligibility import admits_claim, can_ever_fit
from sandberth.core.placement.parameters import Parameters
from tests.long.prove.sums import verify_sums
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
from tests.support.placing import choose, place

INSTALLED = Parameters(mode=AccountingMode.OPTIMISTIC, projected_usage=True, memory_score=True)
CEILING = replace(INSTALLED, cpu_ceiling_percent=100)
AGENT = replace(some_requirements(1_000, GIB // 8, divides_cpu=True), namespace="team")
BUILD = replace(some_requirements(4_000, GIB // 8, divides_cpu=True), namespace="team")
with_and_without_figures = pytest.mark.parametrize("has_figures", [True, False])


class Cluster:
    def __init__(self, names, parameters=INSTALLED, *, has_figures=True):
        self.fleet = a_fleet(*(a_node(name, allocatable=an_allocatable(16_000, 64 * GIB)) for name in names))
        self.background = dict.fromkeys(names, 0)
        self.how = {"parameters": parameters, "rng": Random(1), "now_s": NOW_S}
        self._has_figures = has_figures
        self._uses = {}
        self._keys = map(str, count())
        self.report()

    def start(self, sandbox, times=1_000, *, uses=100):
        """Start Sandboxes until one finds no node, and count them by node. With `uses=None` they have no figure."""
        got = Counter()
        for _ in range(times):
            key = next(self._keys)
            chosen = place(self.fleet, key, sandbox, **self.how).chosen
            if chosen is None:
                break
            name = chosen.node.facts.name
            pod = a_pod(key, pod_uid=key, node_name=name, nominal=sandbox.nominal, requests=sandbox.requests_at(400))
            self.fleet.ledger.create_answered(pod, 1)
            self.fleet.ledger.pod_observed(pod)
            self._uses[key] = uses
            got[name] += 1
        verify_sums(self.fleet.ledger)
        return got

    def report(self, names=None, after_seconds=0):
        self.how["now_s"] += after_seconds
        for node in self.fleet.by_names(names or self.background):
            account = node.account
            figures = {key: self._uses[key] for key in account.allocations if self._uses[key] is not None}
            report = a_report(
                account.node_uid,
                account.report.sequence + 1,
                allocated=account.held,
                used=a_size(self.background[node.facts.name] + sum(figures.values()), 0),
                sandboxes={key: each.nominal for key, each in account.allocations.items()},
                sandbox_cpu=figures if self._has_figures else None,
            )
            self.fleet.accept_report(report, self.how["now_s"])

    def teach(self, sandbox, uses, seconds=60):
        self.start(sandbox, 8, uses=uses)
        self.report()
        self.report(after_seconds=seconds)
        for account in self.fleet.ledger.accounts():
            for key in list(account.allocations):
                self.fleet.ledger.pod_ended(key, key, account.node_name)
        self.report()


def test_first_burst_stops_at_the_nodes_cpus_and_goes_on_once_it_has_idled_for_a_minute():
    cluster = Cluster("a", CEILING)
    node = cluster.fleet.by_name("a")
    assert cluster.start(AGENT) == {"a": 16}
    cluster.report()
    cluster.report(after_seconds=59)
    assert choose(cluster.fleet, AGENT, **cluster.how).rejected == {Rejection.CPU_CEILING: 1}
    assert not admits_claim(node, AGENT, CEILING, cluster.how["now_s"])
    assert can_ever_fit(node, AGENT, frozenset(), CEILING, NOW_S)

    cluster.report(after_seconds=1)

    assert cluster.start(AGENT) == {"a": 48}


@pytest.mark.parametrize(
    ("sandbox", "admitted"),
    [
        (AGENT, 32),
        (replace(AGENT, nominal=a_size(800, GIB // 8)), 40),
        (BUILD, 4),
        (replace(AGENT, namespace="other"), 16),
    ],
    ids=["equal", "nearly equal", "other size", "other namespace"],
)
def test_second_wave_is_overcommitted_only_if_it_resembles_the_first(sandbox, admitted):
    cluster = Cluster("a", CEILING)
    cluster.teach(AGENT, uses=500)

    assert cluster.start(sandbox) == {"a": admitted}


@pytest.mark.parametrize("why", ["no figure", "saturated node", "long ago"])
def test_weak_evidence_of_low_usage_does_not_open_the_ceiling(why):
    cluster = Cluster("a")
    cluster.background["a"] = 15_800 if why == "saturated node" else 0
    cluster.teach(AGENT, uses=None if why == "no figure" else 100)
    cluster.background["a"] = 0
    cluster.report(after_seconds=6 * 3600 if why == "long ago" else 0)
    cluster.how["parameters"] = CEILING

    assert cluster.start(AGENT) == {"a": 16}


def test_what_a_saturated_node_once_showed_gives_way_to_later_evidence():
    cluster = Cluster("a", CEILING)
    cluster.background["a"] = 8_000
    cluster.teach(AGENT, uses=1_000)
    cluster.background["a"] = 0
    for _ in range(10):
        cluster.teach(AGENT, uses=100)

    assert cluster.start(AGENT) == {"a": 64}


@pytest.mark.parametrize(("has_figures", "seconds"), [(True, 40), (False, 60)], ids=["ended young", "only a total"])
def test_short_jobs_and_parts_of_a_total_teach_too(has_figures, seconds):
    cluster = Cluster("a", CEILING, has_figures=has_figures)
    cluster.teach(AGENT, uses=500, seconds=seconds)

    assert cluster.start(AGENT) == {"a": 32}


@pytest.mark.parametrize(("background", "admitted"), [(1_600, 4), (4_000, 3), (15_000, 0)])
def test_ceiling_admits_all_whose_sizes_fit_beside_any_large_hidden_load(background, admitted):
    cluster = Cluster("a", replace(CEILING, cpu_ceiling_percent=10))
    cluster.background["a"] = background
    cluster.report()

    assert cluster.start(BUILD).total() == admitted


@pytest.mark.parametrize(("known_background", "admitted"), [(4_000, 2), (0, 3)])
def test_sandbox_without_a_figure_neither_hides_other_load_nor_passes_for_it(known_background, admitted):
    cluster = Cluster("a", CEILING)
    cluster.background["a"] = known_background
    cluster.report()
    cluster.start(BUILD, 1, uses=None)
    cluster.background["a"] = 4_000
    cluster.report()

    assert cluster.start(BUILD) == {"a": admitted}


def test_new_warm_pods_count_against_a_cold_start_but_not_against_their_own_claim():
    parameters = replace(CEILING, cpu_ceiling_percent=80)
    cluster = Cluster("a", parameters)
    assert cluster.start(replace(AGENT, warm=True), uses=1_000) == {"a": 16}
    assert not cluster.start(AGENT)

    cluster.report()

    assert not cluster.start(AGENT)
    assert admits_claim(cluster.fleet.by_name("a"), AGENT, parameters, NOW_S)


def test_one_idle_sandbox_does_not_revive_a_history_that_has_nearly_faded():
    cluster = Cluster("a", CEILING)
    cluster.teach(AGENT, uses=0)
    cluster.report(after_seconds=5.9 * 3600)
    cluster.start(AGENT, 1, uses=0)
    cluster.report()
    cluster.report(after_seconds=60)

    assert cluster.start(AGENT) == {"a": 21}


def test_sandbox_with_more_cpus_than_the_node_still_gets_an_empty_one():
    assert Cluster("a", CEILING).start(some_requirements(20_000, divides_cpu=True)) == {"a": 1}


@pytest.mark.parametrize(
    ("flags", "lead"), [({}, range(10, 17)), ({"alpha_percent": 0}, [0]), ({"projected_usage": False}, [2])]
)
def test_score_makes_up_for_hidden_load_only_with_projected_usage_and_alpha(flags, lead):
    cluster = Cluster("ab", replace(INSTALLED, **flags))
    cluster.teach(AGENT, uses=250)
    cluster.background["a"] = 4_000
    cluster.report()

    got = cluster.start(AGENT, 40)

    assert got["b"] - got["a"] in lead


def test_idle_sandboxes_do_not_pile_onto_a_node_whose_usage_is_slightly_lower():
    cluster = Cluster("abc")
    cluster.teach(AGENT, uses=0)
    cluster.background = {"a": 8_000, "b": 8_200, "c": 8_200}
    cluster.report()

    assert cluster.start(AGENT, 30)["a"] <= 15


@with_and_without_figures
@pytest.mark.parametrize("settles", [False, True])
def test_node_that_reports_first_after_a_burst_does_not_draw_the_next_one(has_figures, settles):
    cluster = Cluster("abcdefghij", replace(INSTALLED, sample_size=None), has_figures=has_figures)
    cluster.start(AGENT, 300)
    if settles:
        cluster.report()
        cluster.report(after_seconds=40)
    cluster.report("a", after_seconds=20)

    assert max(cluster.start(AGENT, 100).values()) <= 11


@pytest.mark.parametrize(("projected_usage", "seconds"), [(True, 60), (True, 0), (False, 60)])
def test_node_without_a_measurement_does_not_seem_to_lack_the_others_background_load(projected_usage, seconds):
    cluster = Cluster("abcd", replace(INSTALLED, projected_usage=projected_usage))
    cluster.background = dict.fromkeys("abcd", 8_000)
    cluster.teach(AGENT, uses=100, seconds=seconds)
    cluster.fleet.observe_node(replace(cluster.fleet.by_name("a").facts, name="new", uid="new"))

    assert "new" not in cluster.start(AGENT, 24)


def test_first_burst_of_a_new_kind_does_not_pile_onto_the_only_node_that_is_not_busy():
    cluster = Cluster("abcdefghij")
    cluster.background |= dict.fromkeys("bcdefghij", 15_000)
    cluster.report()

    assert 15 <= cluster.start(AGENT, 100)["a"] <= 25


def test_first_burst_does_not_spill_past_a_target_load():
    assert Cluster("abc", replace(INSTALLED, target_load_percent=75)).start(AGENT, 48) == {"a": 48}


def test_build_that_would_saturate_any_node_goes_to_the_least_busy_of_all():
    cluster = Cluster("abcdefghijklmnopqrst")
    cluster.teach(BUILD, uses=4_000)
    cluster.background = dict.fromkeys(cluster.background, 14_000) | {"k": 12_500, "m": 13_000}
    cluster.report()

    assert cluster.start(BUILD, 2) == {"k": 1, "m": 1}
