"""Synthetic agents for `agent_cost.py`, and what each kind of user would reserve for them. It needs no cluster.

An agent grows for 15 s to about 2400Mi, and lives for one to three minutes. One in five briefly needs 7800Mi.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import cache
from itertools import count
from random import Random
from statistics import fmean

from sandberth.core.nodes.report import DEFAULT_INTERVAL_SECONDS
from sandberth.core.quantity import whole_bytes
from sandberth.core.usage.advice import advised_memory_bytes
from sandberth.core.usage.held import HeldMemory
from tests.long.autoscaler.karpenter import NODE_SIZE, RESERVED_MIB
from tests.support.builders import MIB

NODE_MIB = whole_bytes(NODE_SIZE.memory) // MIB - RESERVED_MIB
LIMIT_MIB = 8000
PEAK_MIB = 7800
TOO_LITTLE_MIB = 300
_LEVEL_MIB = 2400
_GROWTH_SECONDS = 15
_PEAK_SECONDS = 4
_BATCH = 60
_STREAM_SECONDS = 240
_MAX_ARRIVALS_PER_SECOND = 0.5
_TRIAL = 8
_REPLAYED = 3000
_MAX_LOSS = 1 / 60


@dataclass(frozen=True, slots=True)
class Agent:
    due_seconds: float
    usage_mib: Sequence[int]  # For each second of its life.


def draw_batch(rng: Random) -> list[Agent]:
    return [Agent(0, _draw_usage(rng)) for _ in range(_BATCH)]


def draw_stream(rng: Random) -> list[Agent]:
    """Return about as many agents as a batch has. Their arrivals rise for two minutes, and then fall for two."""
    middle = _STREAM_SECONDS / 2
    due = []
    for tenth in range(10 * _STREAM_SECONDS):
        seconds = tenth / 10
        per_second = _MAX_ARRIVALS_PER_SECOND * (1 - abs(seconds - middle) / middle)
        if rng.random() < per_second / 10:
            due.append(seconds)
    return [Agent(seconds, _draw_usage(rng)) for seconds in due]


def _draw_usage(rng: Random) -> list[int]:
    life_seconds = rng.randint(60, 180)
    level = _LEVEL_MIB * rng.uniform(0.85, 1.15)
    usage = [round(level * min(1, (second + 1) / _GROWTH_SECONDS)) for second in range(life_seconds)]
    if rng.random() < 0.2:
        peak_at = rng.randint(_GROWTH_SECONDS, life_seconds - _PEAK_SECONDS)
        usage[peak_at : peak_at + _PEAK_SECONDS] = [PEAK_MIB] * _PEAK_SECONDS
    return usage


def mean_mib(agents: Iterable[Agent]) -> float:
    return fmean(mib for agent in agents for mib in agent.usage_mib)


def advised_mib(agents: Sequence[Agent]) -> int:
    """Return what the client advises after a trial of the first agents, which reserve too little."""
    records = Counter()
    for agent in agents[:_TRIAL]:
        held = HeldMemory()
        for mib in agent.usage_mib[:: round(DEFAULT_INTERVAL_SECONDS)]:
            held.add_sample("trial", mib * MIB, reserved_bytes=TOO_LITTLE_MIB * MIB)
        records[held.highest_bytes] += 1
    without_record = records.pop(0, 0)
    return advised_memory_bytes(records, without_record=without_record) // MIB


@cache
def well_sized_mib() -> int:
    """Return the request that lets the most agents onto a node, if that may lose at most one in sixty.

    The agents are many more than those of a run, and the same for all runs, so that luck does not decide.
    """
    rng = Random(0)
    lives = [_draw_usage(rng) for _ in range(_REPLAYED)]
    too_many = next(at_once for at_once in count(1) if _lost_on_a_full_node(lives, at_once) > _MAX_LOSS * len(lives))
    return NODE_MIB // (too_many - 1)


def _lost_on_a_full_node(lives: Sequence[Sequence[int]], at_once: int) -> int:
    """Return how many agents are killed on a node on which each that ends is replaced at once."""
    waiting = list(lives)
    running = []  # What each is yet to use, backwards, so that the last value is its present usage.
    lost = 0
    while waiting or running:
        while waiting and len(running) < at_once:
            running.append(list(reversed(waiting.pop())))
        victims = out_of_memory({index: usage.pop() for index, usage in enumerate(running)})
        lost += len(victims)
        running = [usage for index, usage in enumerate(running) if usage and index not in victims]
    return lost


def out_of_memory(usage_mib: dict) -> list:
    """Return the keys of the agents that a node kills. As their requests are equal, a kubelet takes the largest."""
    left = dict(usage_mib)
    victims = []
    while sum(left.values()) > NODE_MIB:
        victims.append(max(left, key=left.get))
        del left[victims[-1]]
    return victims
