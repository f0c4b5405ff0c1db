from itertools import pairwise

import pytest

from sandberth.lab.sim.distributions import parse_times
from sandberth.lab.sim.settings import SimulationSettings
from sandberth.lab.sim.workload import requests


def test_default_simulation_workload_has_500_requests_at_20_per_second() -> None:
    arrivals = list(requests(SimulationSettings(), 0))

    assert len(arrivals) == 500
    assert [request.at_us for request in arrivals[:3]] == [0, 50_000, 100_000]
    assert {request.cpu_millicores for request in arrivals} == {1000}
    assert all(request.lifetime_us is None and request.exit_us is None for request in arrivals)


def test_simulation_workload_merges_a_burst_and_a_steady_rate_in_time_order() -> None:
    arrivals = list(requests(SimulationSettings(rate=2, duration=10, burst=30, burst_seconds=3), 0))

    assert len(arrivals) == 30 + 20
    assert all(before.at_us <= after.at_us for before, after in pairwise(arrivals))
    assert [request.number for request in arrivals] == list(range(50))
    assert sum(request.at_us < 3_000_000 for request in arrivals) == 30 + 6


def test_poisson_arrivals_have_the_given_average_rate_and_varying_gaps() -> None:
    arrivals = list(requests(SimulationSettings(rate=50, duration=100, arrivals="poisson"), 0))

    gaps = {after.at_us - before.at_us for before, after in pairwise(arrivals)}
    assert 4_700 < len(arrivals) < 5_300
    assert len(gaps) > 1_000


def test_simulated_request_rate_given_per_node_is_multiplied_by_the_number_of_nodes() -> None:
    assert len(list(requests(SimulationSettings(nodes=7, rate=2, rate_is_per_node=True, duration=10), 0))) == 140


def test_simulation_workload_picks_each_sandbox_size_equally_often() -> None:
    arrivals = list(requests(SimulationSettings(sandbox_cpu=(1, 2, 0.5), rate=300), 0))

    for size in (1000, 2000, 500):
        assert sum(r.cpu_millicores == size for r in arrivals) == pytest.approx(2500, rel=0.08)


def test_configured_share_of_simulated_sandboxes_exits_by_itself_before_its_lifetime_ends() -> None:
    arrivals = list(requests(SimulationSettings(rate=400, self_exit=0.3, lifetime=parse_times("exp:60")), 0))

    exits = [request for request in arrivals if request.exit_us is not None]
    assert len(exits) == pytest.approx(3000, rel=0.06)
    assert all(
        request.lifetime_us is not None and 0 < (request.exit_us or 0) <= request.lifetime_us for request in exits
    )


def test_simulated_lifetimes_and_latencies_do_not_depend_on_other_workload_settings() -> None:
    plain = list(requests(SimulationSettings(lifetime=parse_times("exp:60")), 3))
    changed = list(requests(SimulationSettings(lifetime=parse_times("exp:60"), self_exit=0.5, sandbox_cpu=(1, 2)), 3))

    assert [r.lifetime_us for r in plain] == [r.lifetime_us for r in changed]
    assert [r.create_us for r in plain] == [r.create_us for r in changed]


def test_simulation_workload_differs_between_runs_and_between_seeds() -> None:
    def lifetimes(seed: int, run: int) -> tuple[int | None, ...]:
        return tuple(
            r.lifetime_us for r in requests(SimulationSettings(seed=seed, lifetime=parse_times("exp:60")), run)
        )

    assert len({lifetimes(0, 0), lifetimes(0, 1), lifetimes(1, 0)}) == 3
