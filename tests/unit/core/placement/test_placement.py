"""Tests best-of-K placement: which nodes are compared, which one wins, and why the others are rejected."""

from collections import Counter
from dataclasses import replace
from random import Random

import pytest

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.nodes.constraints import Constraints, PodToleration, Rejection, Requirement, Term
from sandberth.core.nodes.facts import NodeFacts, Taint
from sandberth.core.placement.choice import NodeChoice
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Fleet
from sandberth.core.placement.load import cpu_score
from sandberth.core.placement.parameters import Parameters
from sandberth.core.placement.sampling import Sampler
from sandberth.core.resources import Requests
from tests.long.prove.checks import ledger_state
from tests.support.builders import (
    GIB,
    NOW_S,
    a_fleet,
    a_node,
    a_pod,
    a_report,
    a_size,
    an_allocatable,
    hold,
    settings_of,
    some_requirements,
)
from tests.support.placing import choose, place

ALL = Parameters(sample_size=None, mode=AccountingMode.RECONCILED)
METRICS = Parameters(mode=AccountingMode.METRICS)


def nodes(count: int) -> list[NodeFacts]:
    return [a_node(f"n{number}") for number in range(count)]


def decide(
    fleet: Fleet,
    requirements: Requirements | None = None,
    parameters: Parameters = ALL,
    *,
    excluded: frozenset[str] = frozenset(),
    seed: int = 0,
    now_s: float = NOW_S,
) -> NodeChoice:
    return choose(
        fleet,
        requirements or some_requirements(),
        excluded=excluded,
        parameters=parameters,
        rng=Random(seed),
        now_s=now_s,
    )


def chosen_name(decision: NodeChoice) -> str | None:
    return None if decision.chosen is None else decision.chosen.node.facts.name


# --- Node scores ---


def test_node_score_divides_the_sum_of_load_and_weighted_usage_by_the_overcommitted_cpu_capacity() -> None:
    assert cpu_score(1_000, 2_000, 1_000, 4_000, alpha_percent=50, overcommit_percent=400) == 3_500 / 16_000
    assert cpu_score(1_000, 0, 9_999, 4_000, alpha_percent=0, overcommit_percent=100) == 0.25


@pytest.mark.parametrize(
    ("mode", "expected"),
    [
        (AccountingMode.METRICS, "n0"),
        (AccountingMode.IN_PROGRESS, "n1"),
        (AccountingMode.OPTIMISTIC, "n1"),
        (AccountingMode.RECONCILED, "n1"),
    ],
)
def test_reserving_capacity_makes_a_node_less_preferred_unless_accounting_uses_only_node_reports(
    mode: AccountingMode, expected: str
) -> None:
    fleet = a_fleet(*nodes(2))
    fleet.accept_report(a_report("uid-of-n1", 2, allocated=a_size(100)), NOW_S)
    fleet.ledger.reserve("pending.1", "uid-of-n0", a_size(500), Requests(500))

    assert chosen_name(decide(fleet, parameters=Parameters(sample_size=None, mode=mode))) == expected


def test_switching_the_accounting_mode_changes_the_next_chosen_node_but_not_the_ledger() -> None:
    fleet = a_fleet(*nodes(2))
    fleet.accept_report(a_report("uid-of-n1", 2, allocated=a_size(100)), NOW_S)
    fleet.ledger.pod_observed(a_pod(node_name="n0"))
    before = [repr(node.account) for node in fleet.nodes.values()]

    chosen = [
        chosen_name(decide(fleet, parameters=replace(ALL, mode=mode))) for mode in (*AccountingMode, *AccountingMode)
    ]

    assert chosen == ["n0", "n0", "n0", "n1"] * 2
    assert [repr(node.account) for node in fleet.nodes.values()] == before


def test_placement_prefers_the_node_with_lower_measured_cpu_usage_unless_the_weight_of_usage_is_zero() -> None:
    fleet = a_fleet(*nodes(2))
    fleet.accept_report(a_report("uid-of-n0", 2, used=a_size(900)), NOW_S)
    fleet.accept_report(a_report("uid-of-n1", 2, used=a_size(100), allocated=a_size(200)), NOW_S)

    assert chosen_name(decide(fleet, parameters=Parameters(None, alpha_percent=50))) == "n1"
    assert chosen_name(decide(fleet, parameters=Parameters(None, alpha_percent=0))) == "n0"


def test_placement_compares_nodes_of_different_sizes_by_the_fraction_of_their_cpu_that_is_allocated() -> None:
    fleet = a_fleet(a_node("small", allocatable=an_allocatable(4_000)), a_node("big"))
    hold(fleet, "small", pod_uid="p1", nominal=a_size(1_000))
    hold(fleet, "big", pod_uid="p2", nominal=a_size(1_800))

    assert chosen_name(decide(fleet)) == "big"


def test_each_node_is_scored_with_its_own_overcommit_ratio() -> None:
    fleet = a_fleet(*nodes(2))
    hold(fleet, "n0", pod_uid="p", nominal=a_size(100))
    fleet.set_settings("uid-of-n1", settings_of(overcommit_percent=100))

    assert chosen_name(decide(fleet)) == "n0"


# --- Sampling K nodes ---


def test_comparing_all_nodes_finds_the_least_loaded() -> None:
    fleet = a_fleet(*nodes(40))
    for number in range(40):
        hold(fleet, f"n{number}", pod_uid=f"p{number}", nominal=a_size(100 + (number * 7 + 11) % 40))

    for seed in range(10):
        decision = decide(fleet, seed=seed)
        assert decision.chosen is not None
        assert decision.chosen.score == min(candidate.score for candidate in decision.candidates)
        assert decision.chosen.accounted_cpu == 100
        assert (decision.compared, len(decision.candidates)) == (40, 10)


@pytest.mark.parametrize(("sample_size", "compared"), [(1, 1), (3, 3), (5, 5), (99, 5)])
def test_placement_compares_the_configured_number_of_distinct_nodes_and_lists_the_best_first(
    sample_size: int, compared: int
) -> None:
    fleet = a_fleet(*nodes(5))
    for number in range(5):
        hold(fleet, f"n{number}", pod_uid=f"p{number}", nominal=a_size(100 * number))

    decision = decide(fleet, parameters=replace(ALL, sample_size=sample_size))

    assert len({candidate.node.facts.uid for candidate in decision.candidates}) == compared
    assert list(decision.candidates) == sorted(decision.candidates, key=lambda candidate: candidate.score)
    assert decision.chosen is decision.candidates[0]


def test_ineligible_nodes_do_not_count_towards_the_number_of_nodes_that_placement_samples() -> None:
    full = [a_node(f"full{number}", allocatable=an_allocatable(pods=0)) for number in range(200)]
    fleet = a_fleet(*full, *nodes(3))

    for seed in range(20):
        decision = decide(fleet, parameters=Parameters(3), seed=seed)
        assert {candidate.node.facts.name for candidate in decision.candidates} == {"n0", "n1", "n2"}


@pytest.mark.slow
def test_tie_between_nodes_is_broken_uniformly_at_random() -> None:
    """The limit 18.5 is the 0.1 % bound of a chi-square test with 4 degrees of freedom."""
    fleet = a_fleet(*nodes(5))
    rng = Random(11)
    rounds = 5_000

    for parameters in (Parameters(3), Parameters(None)):
        wins = Counter(
            chosen_name(choose(fleet, some_requirements(), parameters=parameters, rng=rng, now_s=NOW_S))
            for _ in range(rounds)
        )
        assert sum((wins[f"n{number}"] - 1_000) ** 2 / 1_000 for number in range(5)) < 18.5


def test_same_seed_chooses_the_same_sequence_of_nodes() -> None:
    def sequence() -> list[str | None]:
        fleet = a_fleet(*nodes(10))
        rng = Random(5)
        return [
            chosen_name(place(fleet, f"s.{number}", some_requirements(), parameters=ALL, rng=rng, now_s=NOW_S))
            for number in range(30)
        ]

    assert sequence() == sequence()


def test_placement_is_perfectly_even_when_all_nodes_are_compared() -> None:
    fleet = a_fleet(*nodes(10))
    rng = Random(0)

    for number in range(100):
        place(fleet, f"s{number}.1", some_requirements(100, GIB // 8), parameters=ALL, rng=rng, now_s=NOW_S)

    assert {account.sandboxes for account in fleet.ledger.accounts()} == {10}


# --- Choosing a node and reserving capacity ---


def test_reserved_cpu_request_is_the_nominal_cpu_divided_by_the_overcommit_ratio_of_the_node() -> None:
    fleet = a_fleet()
    fleet.set_settings("uid-of-node-a", settings_of(overcommit_percent=200))

    decision = place(
        fleet, "s.1", some_requirements(1_000, divides_cpu=True), parameters=Parameters(), rng=Random(0), now_s=NOW_S
    )

    account = fleet.nodes["uid-of-node-a"].account
    assert decision.chosen is not None
    assert (account.held, account.requested.cpu) == (a_size(1_000), 500)
    assert (account.optimistic.creates_in_progress, account.starting) == (1, 1)


def test_choosing_a_node_does_not_by_itself_reserve_capacity_on_it() -> None:
    fleet = a_fleet()

    decide(fleet)

    assert fleet.nodes["uid-of-node-a"].account.sandboxes == 0


def test_placement_chooses_no_node_and_reserves_nothing_if_no_node_has_capacity() -> None:
    fleet = a_fleet(*nodes(2))

    decision = place(fleet, "s.1", some_requirements(10**9), parameters=Parameters(), rng=Random(0), now_s=NOW_S)

    assert decision.chosen is None
    assert decision.rejected == {Rejection.OVERCOMMIT: 2}
    assert fleet.ledger.attempt("s.1") is None


# --- Rejected nodes ---


def test_failed_placement_counts_every_node_once_by_rejection_reason() -> None:
    fleet = a_fleet(
        a_node("not-ready", ready=False),
        a_node("cordoned", cordoned=True),
        a_node("no-cpu", allocatable=an_allocatable(0)),
        a_node("tainted", taints=(Taint("k", "", "NoExecute"),)),
        a_node("wrong-label"),
        a_node("excluded", labels={"pick": "me"}),
        a_node("small", labels={"pick": "me"}, allocatable=an_allocatable(memory_bytes=1)),
        a_node("disabled"),
        a_node("never-reported", labels={"pick": "me"}, allocatable=an_allocatable(pods=0)),
    )
    fleet.set_settings("uid-of-disabled", settings_of(unschedulable=True))
    requirements = some_requirements(constraints=Constraints(node_selector=(("pick", "me"),)))

    decision = decide(fleet, requirements, excluded=frozenset({"uid-of-excluded"}))

    assert decision.chosen is None
    assert decision.rejected == {
        Rejection.NODE_NOT_READY: 1,
        Rejection.CORDONED: 1,
        Rejection.NO_ALLOCATABLE_CPU: 1,
        Rejection.DISABLED: 1,
        Rejection.TAINTED: 1,
        Rejection.NODE_SELECTOR: 1,
        Rejection.EXCLUDED: 1,
        Rejection.MEMORY: 1,
        Rejection.PODS: 1,
    }


def test_failed_placement_counts_each_node_with_an_expired_report_only_once_as_rejected() -> None:
    fleet = a_fleet(*nodes(4))

    decision = decide(fleet, some_requirements(10**9), now_s=NOW_S + 10_000)

    assert decision.rejected == {Rejection.OVERCOMMIT: 4}


def test_sandbox_with_affinity_to_a_tainted_node_is_placed_only_with_a_toleration() -> None:
    fleet = a_fleet(a_node("n0"), a_node("gpu", taints=(Taint("gpu", "", "NoSchedule"),), labels={"gpu": "1"}))
    wanted = Term((Requirement("gpu", "Exists"),))
    tolerant = Constraints(affinity=(wanted,), tolerations=(PodToleration("gpu", "Exists"),))

    assert chosen_name(decide(fleet, some_requirements(constraints=tolerant))) == "gpu"
    assert chosen_name(decide(fleet, some_requirements(constraints=Constraints(affinity=(wanted,))))) is None


def test_placement_never_chooses_a_node_that_the_caller_excludes() -> None:
    fleet = a_fleet(*nodes(3))

    for seed in range(20):
        decision = decide(fleet, excluded=frozenset({"uid-of-n0", "uid-of-n2"}), seed=seed)
        assert chosen_name(decision) == "n1"


def test_limit_on_starting_sandboxes_does_not_count_pods_of_other_workloads() -> None:
    fleet = a_fleet()
    capped = replace(ALL, starting_cap=2)
    fleet.ledger.pod_observed(a_pod(None, pod_uid="foreign", starting=True))
    fleet.ledger.pod_observed(a_pod("running.1", pod_uid="p1", starting=False))
    fleet.ledger.pod_observed(a_pod("pending.1", pod_uid="p2", starting=True))
    assert chosen_name(decide(fleet, parameters=capped)) == "node-a"

    fleet.ledger.reserve("s.1", "uid-of-node-a", a_size(), Requests(1))
    assert decide(fleet, parameters=capped).rejected == {Rejection.STARTING: 1}
    assert chosen_name(decide(fleet, parameters=ALL)) == "node-a"

    fleet.ledger.pod_observed(a_pod("pending.1", pod_uid="p2", starting=False))
    assert chosen_name(decide(fleet, parameters=capped)) == "node-a"


@pytest.mark.parametrize(("cap", "own", "fits"), [(1, 2, True), (5, 1, False), (None, 1, True), (2, None, True)])
def test_node_setting_overrides_the_default_cap_on_starting_sandboxes_only_if_the_cap_flag_is_on(
    cap: int | None, own: int | None, fits: bool
) -> None:
    fleet = a_fleet()
    fleet.set_settings("uid-of-node-a", settings_of(max_starting=own))
    fleet.ledger.reserve("s.1", "uid-of-node-a", a_size(), Requests(1))

    assert (decide(fleet, parameters=replace(ALL, starting_cap=cap)).chosen is not None) is fits


@pytest.mark.parametrize(("limit", "fits"), [(0, False), (1, False), (2, True), (None, True)])
def test_a_node_takes_no_more_sandboxes_than_its_administrator_allows(limit: int | None, fits: bool) -> None:
    fleet = a_fleet()
    fleet.set_settings("uid-of-node-a", settings_of(max_sandboxes=limit))
    fleet.ledger.pod_observed(a_pod())
    fleet.ledger.pod_observed(a_pod(None, pod_uid="foreign"))

    decision = decide(fleet)

    assert (decision.chosen is not None) is fits
    assert fits or decision.rejected == {Rejection.MAX_SANDBOXES: 1}


# --- Nodes without a fresh report ---


def test_node_without_a_report_loses_to_a_lightly_loaded_one() -> None:
    fleet = a_fleet(a_node("n0"))
    fleet.observe_node(a_node("silent"))
    hold(fleet, "n0", pod_uid="p", nominal=a_size(3_000))

    for seed in range(10):
        decision = decide(fleet, seed=seed)
        assert (chosen_name(decision), decision.fallback) == ("n0", False)

    decision = decide(fleet, excluded=frozenset({"uid-of-n0"}))
    assert (chosen_name(decision), decision.fallback) == ("silent", True)


def test_node_with_a_stale_report_has_a_penalty_until_its_next_report() -> None:
    fleet = a_fleet(*nodes(2))
    later = NOW_S + 1_000
    fleet.accept_report(a_report("uid-of-n0", 2, allocated=a_size(3_000)), later)

    for seed in range(10):
        assert chosen_name(decide(fleet, parameters=METRICS, now_s=later, seed=seed)) == "n0"

    fleet.accept_report(a_report("uid-of-n1", 2), later)
    assert chosen_name(decide(fleet, parameters=Parameters(None), now_s=later)) == "n1"


def test_node_without_a_report_is_scored_by_its_known_pods_even_if_accounting_normally_uses_only_reports() -> None:
    fleet = a_fleet(*nodes(2), reported=False)
    hold(fleet, "n0", pod_uid="p", nominal=a_size(500))

    decision = decide(fleet, parameters=Parameters(None))

    assert [candidate.accounted_cpu for candidate in decision.candidates] == [0, 500]
    assert decision.fallback
    assert decision.candidates[0].report_age_seconds is None


def test_node_without_a_report_is_sampled_like_any_other() -> None:
    fleet = a_fleet(a_node("n0"))
    fleet.observe_node(a_node("silent"))

    assert [each.penalty for each in decide(fleet).candidates] == pytest.approx([0, 0.1])


# --- Sandboxes with a preferred node ---


def test_preferred_node_is_chosen_even_if_other_nodes_have_less_load() -> None:
    fleet = a_fleet(*nodes(5))
    hold(fleet, "n3", pod_uid="p", nominal=a_size(5_000))

    decision = decide(fleet, some_requirements(preferred_node="n3"))

    assert (chosen_name(decision), decision.preferred, decision.preferred_rejection) == ("n3", True, None)
    assert len(decision.candidates) == 1


@pytest.mark.parametrize(
    ("facts", "why"),
    [
        (a_node("wanted", cordoned=True), Rejection.CORDONED),
        (a_node("wanted", allocatable=an_allocatable(0)), Rejection.NO_ALLOCATABLE_CPU),
        (a_node("wanted", allocatable=an_allocatable(memory_bytes=1)), Rejection.MEMORY),
        (a_node("wanted", taints=(Taint("k", "", "NoSchedule"),)), Rejection.TAINTED),
    ],
)
def test_ineligible_preferred_node_is_skipped_and_the_decision_records_why(facts: NodeFacts, why: Rejection) -> None:
    fleet = a_fleet(facts, a_node("n0"))

    decision = decide(fleet, some_requirements(preferred_node="wanted"))

    assert (chosen_name(decision), decision.preferred, decision.preferred_rejection) == ("n0", False, why)


def test_placement_decision_gives_no_rejection_reason_for_a_preferred_node_that_does_not_exist() -> None:
    decision = decide(a_fleet(), some_requirements(preferred_node="nobody"))

    assert (chosen_name(decision), decision.preferred, decision.preferred_rejection) == ("node-a", False, None)


def test_preferred_node_of_a_sandbox_is_not_chosen_if_the_caller_excludes_it_from_the_placement() -> None:
    decision = decide(a_fleet(*nodes(2)), some_requirements(preferred_node="n0"), excluded=frozenset({"uid-of-n0"}))

    assert (chosen_name(decision), decision.preferred_rejection) == ("n1", Rejection.EXCLUDED)


def test_placement_decision_records_why_the_preferred_node_was_rejected_even_if_no_node_fits() -> None:
    decision = decide(a_fleet(), some_requirements(10**9, preferred_node="node-a"))

    assert decision.chosen is None
    assert (decision.preferred, decision.preferred_rejection) == (False, Rejection.OVERCOMMIT)


def test_placement_decision_says_nothing_about_a_preferred_node_if_the_sandbox_names_none() -> None:
    assert decide(a_fleet()).preferred is None


def test_sampler_that_cycles_through_all_nodes_does_not_flood_a_node_that_always_reports_no_load() -> None:
    """The node's report never changes, so a uniform sampler would choose it whenever it is drawn."""
    fleet = a_fleet(*nodes(30))
    for number in range(1, 30):
        fleet.accept_report(a_report(f"uid-of-n{number}", 2, allocated=a_size(5_000)), NOW_S)
    rng = Random(0)
    chosen: Counter[str] = Counter()

    # Each placement samples the next two nodes of the cycle, so 300 placements go through all 30 nodes 20 times.
    for _ in range(300):
        parameters = Parameters(3, mode=AccountingMode.METRICS, sampler=Sampler.DECK)
        decision = choose(fleet, some_requirements(), parameters=parameters, rng=rng, now_s=NOW_S)
        chosen[chosen_name(decision) or "none"] += 1

    assert chosen["n0"] == pytest.approx(20, abs=1)


def test_sampler_that_cycles_through_all_nodes_keeps_the_second_best_node_for_the_next_placement() -> None:
    fleet = a_fleet(*nodes(30))
    rng = Random(0)
    parameters = Parameters(3, sampler=Sampler.DECK)
    runner_up = None

    for _ in range(50):
        decision = choose(fleet, some_requirements(), parameters=parameters, rng=rng, now_s=NOW_S)
        if runner_up is not None:
            assert runner_up in [candidate.node for candidate in decision.candidates]
        runner_up = decision.candidates[1].node


def test_pod_with_astronomically_large_requests_fills_only_its_own_node_and_leaves_no_load_when_it_ends() -> None:
    """A quantity may have up to 64 digits, and its exponent can add as many more."""
    fleet = a_fleet(a_node("n0"), a_node("n1"))
    before = ledger_state(fleet.ledger)["accounts"]["uid-of-n0"]
    hold(fleet, "n0", pod_uid="huge", nominal=a_size(10**130 + 1, 10**130 + 1))

    decision = choose(fleet, some_requirements(), parameters=Parameters(None), rng=Random(0), now_s=NOW_S)

    assert decision.chosen is not None
    assert decision.chosen.node.facts.name == "n1"
    fleet.ledger.pod_ended("huge", None, "n0")
    assert ledger_state(fleet.ledger)["accounts"]["uid-of-n0"] == before | {"changes": 1}


@pytest.mark.parametrize("sampler", list(Sampler))
def test_each_placement_counts_the_capacity_reserved_by_earlier_placements(sampler: Sampler) -> None:
    fleet = a_fleet(a_node("n0"), a_node("n1"))
    parameters = Parameters(2, mode=AccountingMode.RECONCILED, sampler=sampler)

    for number in range(6):
        place(fleet, f"box-{number}.1", some_requirements(), parameters=parameters, rng=Random(number), now_s=NOW_S)

    assert [len(account.allocations) for account in fleet.ledger.accounts()] == [3, 3]


@pytest.mark.parametrize("cpu_millicores", [0, 1])
@pytest.mark.parametrize("warm", [False, True])
@pytest.mark.parametrize("mode", [AccountingMode.OPTIMISTIC, AccountingMode.RECONCILED])
def test_burst_of_sandboxes_with_almost_no_cpu_evens_out_a_difference_between_nodes(mode, warm, cpu_millicores):
    fleet = a_fleet(a_node("busy"), a_node("idle"))
    fleet.accept_report(a_report("uid-of-busy", 2, allocated=a_size(1_000, 0)), NOW_S)
    hold(fleet, "busy", pod_uid="other", nominal=a_size(1_000, 0))
    tiny = replace(some_requirements(cpu_millicores, 0), warm=warm)
    options = {"parameters": Parameters(mode=mode), "rng": Random(1), "now_s": NOW_S}

    chosen = Counter(place(fleet, f"s.{number}", tiny, **options).chosen.node.facts.name for number in range(50))

    assert chosen == {"busy": 20, "idle": 30}


def test_minimum_scored_cpu_does_not_limit_how_many_small_sandboxes_fit():
    fleet = a_fleet(a_node(allocatable=an_allocatable(100)))
    options = {"parameters": Parameters(mode=AccountingMode.OPTIMISTIC), "rng": Random(1), "now_s": NOW_S}

    placed = [place(fleet, f"s.{number}", some_requirements(1, 0), **options).chosen for number in range(101)]

    assert sum(1 for each in placed if each is not None) == 100


@pytest.mark.parametrize("mode", AccountingMode)
def test_small_sandboxes_count_in_the_score_after_a_report_but_small_warm_pods_do_not(mode):
    fleet = a_fleet()
    for name in ("sandbox", "warm"):
        fleet.ledger.pod_observed(a_pod(f"{name}.1", pod_uid=name, nominal=a_size(0, 0)))
    fleet.ledger.set_warm("warm.1", warm=True)
    fleet.accept_report(a_report(sequence=2, sandboxes=dict.fromkeys(("sandbox.1", "warm.1"), a_size(0, 0))), NOW_S)

    choice = choose(fleet, some_requirements(), parameters=Parameters(mode=mode), rng=Random(1), now_s=NOW_S)

    assert choice.chosen.accounted_cpu == 100
