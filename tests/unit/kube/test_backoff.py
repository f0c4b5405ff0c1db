"""Tests exponential backoff with jitter."""

from random import Random

from sandberth.kube.api.retries import pause_seconds


class NoJitter(Random):
    def uniform(self, a: float, b: float) -> float:
        return (a + b) / 2


def test_backoff_doubles_with_each_failure_up_to_the_maximum() -> None:
    pauses = [pause_seconds(count, NoJitter(), first_seconds=1, max_seconds=10) for count in range(1, 8)]

    assert pauses == [1, 2, 4, 8, 10, 10, 10]


def test_backoff_jitter_is_at_most_20_percent() -> None:
    rng = Random(1)

    pauses = [pause_seconds(1, rng, first_seconds=10) for _ in range(1000)]

    assert 8 <= min(pauses) < 8.2
    assert 11.8 < max(pauses) <= 12


def test_backoff_stays_within_bounds_for_zero_or_very_many_failures() -> None:
    assert pause_seconds(0, NoJitter()) == 1
    assert pause_seconds(10**9, NoJitter(), max_seconds=60) == 60
