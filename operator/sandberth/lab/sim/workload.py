"""Generates sandbox requests independently of placement, so that all accounting modes get the same workload."""

import heapq
import math
from collections.abc import Iterator
from dataclasses import dataclass
from hashlib import sha256
from itertools import accumulate, count, repeat, takewhile
from random import Random

from sandberth.lab.sim.distributions import MICROSECONDS, Distribution
from sandberth.lab.sim.settings import SimulationSettings

DAY_SECONDS = 86_400
FIRST_MIDNIGHT_SECONDS = 16 * 3600


def stream(seed: int, run: int, name: str) -> Random:
    """Return a separate random generator for each name, so that one setting does not change another's draws."""
    return Random(int.from_bytes(sha256(f"{seed}/{run}/{name}".encode()).digest()[:8], "big"))


@dataclass(frozen=True, slots=True)
class SandboxRequest:
    """A request for one sandbox. Times are in microseconds, and None means never."""

    number: int
    at_us: int
    cpu_millicores: int
    create_us: int
    delete_us: int  # How long the request to delete this Sandbox takes.
    lifetime_us: int | None  # The time from the Sandbox's start until it is deleted.
    exit_us: int | None  # The time from the Sandbox's start until it exits by itself.
    image: str | None


def requests(settings: SimulationSettings, run: int) -> Iterator[SandboxRequest]:
    """Yield the sandbox requests of one run in order of arrival."""
    sizes = stream(settings.seed, run, "sizes")
    latencies = stream(settings.seed, run, "latencies")
    lifetimes = stream(settings.seed, run, "lifetimes")
    exits = stream(settings.seed, run, "exits")
    choices = [round(cpu * 1000) for cpu in settings.sandbox_cpu]
    groups = zip(_groups(settings, stream(settings.seed, run, "arrivals")), _images(settings, run), strict=False)
    arrivals = ((at_us, image) for (at_us, size), image in groups for _ in range(size))
    for number, (at_us, image) in enumerate(arrivals):
        lifetime_us = None if settings.lifetime.is_zero else max(1, settings.lifetime.draw(lifetimes))
        if settings.max_lifetime is not None:
            lifetime_us = int(min(lifetime_us or math.inf, settings.max_lifetime * MICROSECONDS))
        yield SandboxRequest(
            number,
            at_us,
            choices[int(sizes.random() * len(choices))],
            settings.create_latency.draw(latencies),
            settings.create_latency.draw(latencies),
            lifetime_us,
            _exit_us(settings, lifetime_us, at_us, exits),
            image,
        )


def _images(settings: SimulationSettings, run: int) -> Iterator[str | None]:
    """Return an endless series of random images. The image of rank r has the weight 1 / (r + 10)."""
    if not settings.images:
        return repeat(None)
    rng = stream(settings.seed, run, "images")
    ranks = range(settings.images)
    # Hash the image names, so that their order is unrelated to popularity. The order matters because a simulated Node
    # lists only its alphabetically first images.
    names = [f"registry.example/task@sha256:{sha256(str(rank).encode()).hexdigest()}" for rank in ranks]
    weights = list(accumulate(1 / (rank + 10) for rank in ranks))
    return (rng.choices(names, cum_weights=weights)[0] for _ in count())


def _groups(settings: SimulationSettings, rng: Random) -> Iterator[tuple[int, int]]:
    """Return the arrival time and the size of each group of Sandboxes, in order of arrival."""
    burst = [
        (
            round(settings.burst_seconds * MICROSECONDS * i / settings.burst),
            min(settings.group_size, settings.burst - i),
        )
        for i in range(0, settings.burst, settings.group_size)
    ]
    return heapq.merge(burst, zip(_steady_times(settings, rng), repeat(settings.group_size)))


def _steady_times(settings: SimulationSettings, rng: Random) -> Iterator[int]:
    rate = settings.sandboxes_per_second / settings.group_size
    end_us = round(settings.duration * MICROSECONDS)
    if not rate:
        return iter(())
    gap = Distribution("exp", 1 / rate)
    even = (round(number * MICROSECONDS / rate) for number in count())
    poisson = accumulate(gap.draw(rng) for _ in count())
    times = takewhile(lambda at_us: at_us < end_us, poisson if settings.arrivals == "poisson" else even)
    return (at_us for at_us in times if rng.random() < _share_of_peak(at_us)) if settings.daily else times


def _share_of_peak(at_us: int) -> float:
    return 0.6 - 0.4 * math.cos(math.tau * (at_us / MICROSECONDS - FIRST_MIDNIGHT_SECONDS) / DAY_SECONDS)


def _exit_us(settings: SimulationSettings, lifetime_us: int | None, at_us: int, rng: Random) -> int | None:
    """Return how long a sandbox runs before it exits by itself, or None if it does not."""
    ends = rng.random() < settings.self_exit
    share = rng.random()
    if not ends:
        return None
    span_us = lifetime_us if lifetime_us is not None else round(settings.duration * MICROSECONDS) - at_us
    return max(1, round(share * max(1, span_us)))
