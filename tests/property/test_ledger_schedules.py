"""Runs the random schedules of `tests/long/prove` against the ledger, both in a seeded loop and through Hypothesis.

`make prove` runs far more of them. `python -m tests.long.prove.prove --seed N` repeats a schedule that failed.
"""

from collections.abc import Callable
from dataclasses import fields
from random import Random
from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule, run_state_machine_as_test

from sandberth.core.nodes.report import Report
from tests.long.prove import cases
from tests.long.prove.checks import ledger_state
from tests.long.prove.mutants import MUTANTS, Mutant
from tests.long.prove.prove import MOVES, first_fault
from tests.long.prove.rules import WEIGHTS, Schedule
from tests.long.prove.simulated_operator import SimulatedOperator, facts_as_answers
from tests.support.seeds import FIRST_SEED

BATCH = 250
FIRST = 1_000_000 * FIRST_SEED
CLOCKS = {"seen_at_s", "usage_counts_until_s", "counts_until_s"}


@pytest.mark.slow
@pytest.mark.parametrize("batch", range(8))
def test_capacity_ledger_invariants_hold_in_random_sequences_of_cluster_events(batch: int) -> None:
    first = FIRST + batch * BATCH

    _, _, seed, text = first_fault(range(first, first + BATCH))

    assert seed < 0, f"python -m tests.long.prove.prove --seed {seed}: {text}"


@pytest.mark.parametrize("case", cases.CASES, ids=lambda case: case.__name__)
def test_capacity_ledger_invariants_hold_in_each_hand_written_sequence_of_cluster_events(
    case: Callable[[type[SimulatedOperator]], None],
) -> None:
    cases.run_case(case)


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_hand_written_scenarios_catch_every_bug_that_is_deliberately_injected_into_capacity_accounting(
    mutant: Mutant,
) -> None:
    assert mutant.killed_by_case()


def played(seed: int, operator_type: type[SimulatedOperator]) -> Any:
    """Return the ledger's state after 100 random moves, without the timestamps from the operator's clock."""
    rng = Random(seed)
    with facts_as_answers():
        schedule = Schedule(lambda count: int(rng.random() * count), operator_type=operator_type)
        for _ in range(100):
            getattr(schedule, MOVES[int(rng.random() * len(MOVES))])()
    whole = ledger_state(schedule.operator.ledger)
    # These two entries hold memory addresses from id(), which differ between runs and so cannot be compared.
    del whole["attempts"], whole["pods"]
    for account in whole["accounts"].values():
        for name in CLOCKS:
            del account["last_report"][name]
    return whole


class SkewedClockOperator(SimulatedOperator):
    """A simulated operator whose clock runs a million times slower and starts at a different time."""

    def __init__(self) -> None:
        super().__init__()
        self.now_s = -3_600.0

    def report(self, *args: Any) -> bool:
        self.now_s -= 1 - 1e-6
        return super().report(*args)


@pytest.mark.parametrize("seed", range(30))
def test_same_events_give_the_same_capacity_ledger_state_even_if_the_clock_of_the_operator_is_wrong(seed: int) -> None:
    assert played(seed, SkewedClockOperator) == played(seed, SimulatedOperator)


def test_capacity_ledger_cannot_depend_on_node_clocks_because_a_parsed_report_has_no_timestamp_or_boot_id() -> None:
    assert not {field.name for field in fields(Report)} & {"reported_at", "reported_at_s", "boot_id", "now_s"}


class ScheduleMachine(RuleBasedStateMachine):
    """Lets Hypothesis choose the simulation's events, so that it can shrink a failing sequence."""

    def __init__(self) -> None:
        super().__init__()
        self.patch = facts_as_answers()
        self.patch.__enter__()
        self.schedule: Schedule | None = None

    @initialize(data=st.data())
    def begin(self, data: st.DataObject) -> None:
        self.schedule = Schedule(drawing(data))

    @invariant()
    def everything_holds(self) -> None:
        if self.schedule is not None:
            self.schedule.check()
            self.schedule.check_sums()

    def teardown(self) -> None:
        try:
            if self.schedule is not None:
                self.schedule.below = lambda count: count - 1
                self.schedule.settle()
        finally:
            self.patch.__exit__(None, None, None)


def drawing(data: st.DataObject) -> Callable[[int], int]:
    """Return a function that lets Hypothesis draw a non-negative integer below its argument."""
    return lambda count: data.draw(st.integers(0, count - 1))


def a_rule(name: str) -> Any:
    """Wrap the `Schedule` method with this name as a Hypothesis rule."""

    def move(self: ScheduleMachine, data: st.DataObject) -> None:
        assert self.schedule is not None
        self.schedule.below = drawing(data)
        getattr(self.schedule, name)()

    move.__name__ = name
    return rule(data=st.data())(move)


for _name in WEIGHTS:
    setattr(ScheduleMachine, f"do_{_name}", a_rule(_name))


@pytest.mark.parametrize("examples", [20, pytest.param(100, marks=pytest.mark.slow)])
def test_invariants_hold_in_any_schedule(examples):
    run_state_machine_as_test(ScheduleMachine, settings=settings(max_examples=examples, stateful_step_count=60))
