"""Runs random schedules of events against the ledger: `python -m tests.long.prove.prove`. `--seed N` repeats one.

Each schedule makes 100 to 140 random moves in a simulated cluster, and checks the invariants after each move. In one
schedule of eight, the ledger gets each event twice, and the second must change nothing (I5). The running sums are
recomputed at every eighth move.
"""

import argparse
import os
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor, as_completed
from random import Random
from typing import Any

from sandberth.core.accounting.ledger import Ledger
from tests.long.prove.checks import InvariantError, ledger_state
from tests.long.prove.rules import WEIGHTS, Schedule
from tests.long.prove.simulated_operator import SimulatedOperator, facts_as_answers

SCHEDULES = 100_000
MIN_STEPS = 100
MAX_STEPS = 140
BATCH = 500
SUMS_EVERY = 8
ECHO_EVERY = 8
MOVES = [name for name, weight in WEIGHTS.items() for _ in range(weight)]
EVENTS = (
    "node_appeared",
    "node_vanished",
    "reserve",
    "release",
    "create_answered",
    "delete_answered",
    "pod_observed",
    "pod_ended",
    "pod_cache_reached",
    "accept_report",
)


def _echoed(name: str) -> Callable[..., Any]:
    def event(self: Ledger, *args: Any) -> Any:
        result = getattr(Ledger, name)(self, *args)
        before = ledger_state(self)
        getattr(Ledger, name)(self, *args)
        if ledger_state(self) != before:
            raise InvariantError("I5", f"{name}{args} changes the ledger when it is repeated")
        return result

    return event


class RepeatingOperator(SimulatedOperator):
    """A simulated operator whose ledger receives every event twice."""

    ledger_type = type("EchoLedger", (Ledger,), {name: _echoed(name) for name in EVENTS})


def run(seed: int, operator_type: type[SimulatedOperator] = SimulatedOperator, *, echo: bool | None = None) -> int:
    """Run the random schedule for a seed, and return its number of moves. Raises at the first violated invariant."""
    rng = Random(seed)
    chance = rng.random
    if operator_type is SimulatedOperator and (seed % ECHO_EVERY == 0 if echo is None else echo):
        operator_type = RepeatingOperator
    schedule = Schedule(lambda count: int(chance() * count), operator_type=operator_type)
    steps = MIN_STEPS + int(chance() * (MAX_STEPS - MIN_STEPS))
    for step in range(steps):
        getattr(schedule, MOVES[int(chance() * len(MOVES))])()
        schedule.check()
        if step % SUMS_EVERY == 0:
            schedule.check_sums()
    schedule.settle()
    return steps


def first_fault(seeds: range, operator_type: type[SimulatedOperator] = SimulatedOperator) -> tuple[int, int, int, str]:
    """Run schedules until one fails. Return (schedules run, moves made, failing seed or -1, error text)."""
    moves = 0
    with facts_as_answers():
        for done, seed in enumerate(seeds, 1):
            try:
                moves += run(seed, operator_type)
            except Exception as error:  # noqa: BLE001 - An exception in the ledger is also a failure.
                return done, moves, seed, f"{type(error).__name__}: {error}"
    return len(seeds), moves, -1, ""


def _batches(first: int, count: int) -> Iterator[range]:
    for start in range(first, first + count, BATCH):
        yield range(start, min(start + BATCH, first + count))


def prove(first: int, count: int, workers: int) -> int:
    started = time.monotonic()
    done = 0
    moves = 0
    faults = 0
    undercounts = 0
    with ProcessPoolExecutor(workers) as pool:
        for future in as_completed([pool.submit(first_fault, batch) for batch in _batches(first, count)]):
            schedules, steps, seed, text = future.result()
            done = done + schedules
            moves = moves + steps
            if seed >= 0:
                faults += 1
                undercounts += text.startswith("InvariantError: I1:")
                print(f"\nseed {seed}: {text}\nagain: python -m tests.long.prove.prove --seed {seed}", flush=True)
            if sys.stderr.isatty() or done % (count // 20 // BATCH * BATCH or BATCH) == 0:
                print(
                    f"\r{done:>9,} schedules, {moves:>12,} moves, {time.monotonic() - started:6.0f} s",
                    end="",
                    file=sys.stderr,
                )
    print(file=sys.stderr)
    print(f"{done:,} schedules, {moves:,} moves in {time.monotonic() - started:.0f} s on {workers} cores")
    print(f"{undercounts} undercounts, {faults - undercounts} other faults")
    return faults


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--schedules", type=int, default=SCHEDULES)
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--workers", type=int, default=os.cpu_count() or 1)
    parser.add_argument("--seed", type=int, help="run this one alone, and show where it breaks")
    arguments = parser.parse_args()
    if arguments.seed is not None:
        with facts_as_answers():
            print(f"seed {arguments.seed}: {run(arguments.seed)} moves, nothing broken")
        return 0
    return min(prove(arguments.first, arguments.schedules, arguments.workers), 1)


if __name__ == "__main__":
    sys.exit(main())
