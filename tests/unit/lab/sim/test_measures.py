import pytest

from sandberth.core.evenness import Evenness, evenness
from sandberth.lab.sim.measures import averaged, summary


def test_load_balance_is_measured_separately_for_sandbox_count_and_allocated_load() -> None:
    seen = evenness([5, 5], [0.5, 0.3])

    assert seen.cv_count == 0
    assert seen.cv_allocated == pytest.approx(0.25)
    assert seen.max_over_mean == pytest.approx(1.25)


def test_empty_or_idle_cluster_counts_as_perfectly_even() -> None:
    assert evenness([], []) == evenness([0, 0], [0.0, 0.0]) == Evenness(0, 0, 1)


def test_averaging_load_balance_measurements_gives_the_mean_of_each_field() -> None:
    assert averaged([Evenness(0, 1, 1), Evenness(1, 2, 3)]) == Evenness(0.5, 1.5, 2)


def test_95th_percentile_of_simulation_runs_is_not_interpolated() -> None:
    values = [float(number) for number in range(20, 0, -1)]

    assert summary(values) == {"mean": 10.5, "p95": 19.0, "min": 1.0, "max": 20.0}
    assert summary([3.0]) == {"mean": 3.0, "p95": 3.0, "min": 3.0, "max": 3.0}
