"""Memory and penalties in the score, and the search for a node that is no last resort."""

from collections import Counter
from dataclasses import replace
from math import hypot
from pathlib import Path
from random import Random

import pytest

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.nodes.constraints import Constraints, PodToleration, Rejection
from sandberth.core.nodes.facts import Taint
from sandberth.core.placement.candidates import MAX_NODES_SEARCHED
from sandberth.core.placement.eligibility import admits_claim
from sandberth.core.placement.load import Terms
from sandberth.core.resources import Requests
from tests.support.builders import GIB, NOW_S, a_fleet, a_node, an_allocatable, some_requirements
from tests.support.placing import choose, choose_among
from tests.support.pressure import BURSTING, ON, ONE_SIZE, fill, fleet_of, report, run, why_not

SCORED = replace(ON, memory_score=True)


def best(fleet, parameters=SCORED):
    return choose(fleet, ONE_SIZE, parameters=parameters, rng=Random(1), now_s=NOW_S).chosen


@pytest.mark.parametrize(("used_gib", "term"), [(0, 0.2), (5, 0.6)])
def test_memory_term_is_the_larger_of_reserved_and_used_memory_without_warm_pods(used_gib, term):
    fleet = fleet_of("a")
    run(fleet, "other", ONE_SIZE, is_sandbox=False)
    run(fleet, "warm", ONE_SIZE, warm=True)
    report(fleet, used_gib=used_gib)

    assert best(fleet).score == pytest.approx(hypot(best(fleet, ON).score, term))


@pytest.mark.parametrize("parameters", [ON, replace(SCORED, mode=AccountingMode.METRICS)])
def test_score_is_the_articles_without_the_flag_or_without_accounting(parameters):
    assert best(fleet_of("a"), parameters).score == 100 / 32_000


@pytest.mark.parametrize("term", Terms._fields)
def test_formula_in_the_manual_names_each_term(term):
    page = Path(__file__).parents[4] / "docs/placement.md"
    formula = next(line for line in page.read_text().splitlines() if line.startswith("    score "))

    assert f"{term.replace('_', ' ')}²" in formula.lower(), f"add {term} to the score's formula in docs/placement.md"


def test_nodes_with_equal_cpus_fill_in_proportion_to_their_memory():
    fleet = a_fleet(*(a_node(str(gib), allocatable=an_allocatable(memory_bytes=gib * GIB)) for gib in (16, 64)))

    assert Counter(fill(fleet, ONE_SIZE, SCORED, max_sandboxes=20)) == {"16": 4, "64": 16}


@pytest.mark.parametrize("requirements", [BURSTING, some_requirements(4_000, divides_cpu=True)], ids=["memory", "CPU"])
def test_node_that_is_smaller_than_the_sandbox_is_avoided_even_if_it_is_the_oldest(requirements):
    small = an_allocatable(2_000, 4 * GIB, pods=2)
    large = an_allocatable(pods=3)
    fleet = a_fleet(a_node("a", allocatable=small), a_node("b", allocatable=large))

    assert fill(fleet, requirements, replace(SCORED, target_load_percent=75)) == list("bbbaa")


@pytest.mark.parametrize(
    "key",
    ["", "karpenter.sh/disrupted", "ToBeDeletedByClusterAutoscaler", "cloud.google.com/impending-node-termination"],
)
def test_node_that_is_being_removed_counts_as_cordoned_whatever_is_tolerated(key):
    node = a_node("a", taints=(Taint(key, "", "NoSchedule"),)) if key else replace(a_node("a"), deleting=True)
    tolerant = some_requirements(constraints=Constraints(tolerations=(PodToleration(operator="Exists"),)))
    fleet = a_fleet(node)

    assert why_not(fleet, tolerant) is Rejection.CORDONED
    assert not admits_claim(fleet.by_name("a"), tolerant, SCORED, NOW_S)


def test_search_for_a_node_that_is_not_busy_is_limited():
    names = [str(number) for number in range(300)]
    checked = []
    fleet = fleet_of(*names)
    for name in names:
        report(fleet, name, used_cpu=8_000)

    def is_usable(node):
        checked.append(node)
        return True

    choice = choose_among(fleet, names, ONE_SIZE, usable=is_usable, parameters=ON, rng=Random(1), now_s=NOW_S)

    assert (choice.compared, len(checked)) == (3, MAX_NODES_SEARCHED)


@pytest.mark.parametrize("memory_gib", [128, 7], ids=["no other guess", "all are too small"])
def test_single_silent_node_gets_nothing_of_a_burst_of_ten_per_node(memory_gib):
    size = an_allocatable(32_000, memory_gib * GIB)
    fleet = a_fleet(*(a_node(name, allocatable=size) for name in "abcdefghij"))
    for name in "abcdefghij":
        report(fleet, name, age=240 if name == "a" else 0)
    sandbox = some_requirements(1_000, 1, requests=Requests(250, 1, memory_burst_bytes=8 * GIB))

    assert "a" not in fill(fleet, sandbox, SCORED, max_sandboxes=100)


def test_node_lacks_no_measurement_once_the_only_measured_one_is_gone():
    fleet = fleet_of("a", "measured")
    report(fleet, "measured")

    fleet.forget_node("uid-of-measured")

    assert best(fleet).guesses == ()
