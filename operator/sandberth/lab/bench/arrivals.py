"""Computes when the benchmark should create each object of a run."""

from random import Random

from sandberth.lab.bench.parameters import Arrivals


def due_seconds(count: int, rate: float | None, arrivals: Arrivals, rng: Random) -> list[float]:
    """Return each object's create time in seconds from the start. Without a rate, all times are 0.

    Poisson arrivals have the same mean rate as even ones, with gaps that are drawn independently of each other.
    """
    if rate is None:
        return [0.0] * count
    if arrivals is Arrivals.EVEN:
        return [number / rate for number in range(count)]
    times = []
    now = 0.0
    for _ in range(count):
        times.append(now)
        now += rng.expovariate(rate)
    return times
