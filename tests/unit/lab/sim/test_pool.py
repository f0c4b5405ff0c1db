"""Tests simulated warm pools on workloads whose results can be calculated in advance."""

from dataclasses import replace

import pytest

from sandberth.control.pools.refill import MAX_STARTING_PER_NODE
from sandberth.core.accounting.modes import AccountingMode
from sandberth.lab.sim.distributions import fixed
from sandberth.lab.sim.settings import SimulationSettings
from tests.support.lab import CHURN, run

# With the STEADY settings, the simulated pool replaces a claimed warm Pod within 2.5 s.
STEADY = SimulationSettings(rate=4, duration=50, create_latency=fixed(2.2))


@pytest.mark.parametrize(("size", "hits"), [(0, 0), (5, 100), (9, 180), (10, 200)])
def test_simulated_sandboxes_all_start_warm_only_if_the_pool_is_large_enough_for_the_request_rate(
    size: int, hits: int
) -> None:
    tally = run(replace(STEADY, pool=size)).tally

    assert (tally.hits, tally.misses) == (hits, 200 - hits)
    assert sorted(tally.start_us.values()) == [15_000] * hits + [2_200_000] * (200 - hits)


def test_simulated_pool_starts_only_a_limited_number_of_pods_on_a_node_at_once() -> None:
    tally = run(replace(STEADY, nodes=1, pool=10)).tally

    assert tally.hits == pytest.approx(10 + 19 * MAX_STARTING_PER_NODE, abs=4)


def test_simulated_warm_pods_are_evicted_to_make_room_for_a_sandbox_that_cannot_use_them() -> None:
    outcome = run(SimulationSettings(nodes=2, node_cpu=(8,), noise=0, rate=1, duration=20, sandbox_cpu=(1, 3), pool=64))

    assert sum(outcome.counts) == 20
    assert outcome.tally.preempted == 3 * outcome.tally.misses > 0


@pytest.mark.slow
def test_simulated_pool_of_size_zero_does_not_change_placement() -> None:
    assert (
        run(replace(CHURN, pool=0), AccountingMode.OPTIMISTIC).history == run(CHURN, AccountingMode.OPTIMISTIC).history
    )


@pytest.mark.parametrize(
    "settings",
    [
        replace(CHURN, exit_watch_delay=None),
        replace(CHURN, node_cpu=(16,), sandbox_cpu=(1, 2)),
        replace(CHURN, node_failures=4, failure_detection=2, node_repair=0, claim_latency=fixed(3)),
    ],
)
@pytest.mark.slow
def test_simulation_with_a_pool_loses_no_sandbox_and_never_underestimates_node_load(
    settings: SimulationSettings,
) -> None:
    outcome = run(replace(settings, pool=20))

    tally = outcome.tally
    assert sum(outcome.counts) + tally.waiting + tally.starting + tally.ended == tally.asked
    assert tally.hits > 100
    assert tally.undercount == 0
