from itertools import pairwise
from random import Random

from sandberth.lab.bench.arrivals import due_seconds
from sandberth.lab.bench.parameters import Arrivals


def test_bench_schedules_all_creates_at_time_zero_if_no_rate_is_given() -> None:
    assert due_seconds(3, None, Arrivals.EVEN, Random(0)) == [0.0, 0.0, 0.0]


def test_bench_spaces_creates_equally_with_the_even_arrival_pattern() -> None:
    assert due_seconds(4, 2.0, Arrivals.EVEN, Random(0)) == [0.0, 0.5, 1.0, 1.5]


def test_bench_poisson_arrival_pattern_creates_objects_at_random_times_at_the_requested_rate() -> None:
    times = due_seconds(10_000, 50.0, Arrivals.POISSON, Random(1))

    assert times == sorted(times)
    assert times == due_seconds(10_000, 50.0, Arrivals.POISSON, Random(1))
    assert 190 < times[-1] < 210
    gaps = [after - before for before, after in pairwise(times)]
    # Evenly spaced arrivals would all be 0.02 s apart. With Poisson arrivals, only about 37 % of gaps are longer.
    assert sum(gap > 0.02 for gap in gaps) / len(gaps) < 0.4
