"""Checks for leaks while Sandboxes are created and deleted: `python -m tests.long.chaos.churn --minutes 10`.

After a warm-up of three minutes, the memory and open connections of the operator and the reporter, and the operator's
queue, must not grow. The exit code is 1 if they do, or if an invariant is violated at the end.
"""

import argparse
import asyncio
import os
import time
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.long.chaos.audit import report, settled
from tests.long.chaos.environment import Environment, Settings, chaos_environment
from tests.long.chaos.figures import percentile, table
from tests.long.chaos.programs import Supervised
from tests.long.running import run_script

PER_SECOND = 20.0
LIFE_SECONDS = 15.0
WARM_UP_SECONDS = 180.0
SAMPLE_SECONDS = 5.0
MAX_GROWTH = 0.05
MAX_EXTRA_CONNECTIONS = 8
MAX_QUEUE_LENGTH = 200
SETTLE_SECONDS = 300.0
_PAGE = os.sysconf("SC_PAGE_SIZE")


@dataclass(frozen=True, slots=True)
class Sample:
    at: float
    resident: int
    connections: int
    queue: float


def resident_bytes(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * _PAGE


def open_connections(pid: int) -> int:
    links = []
    for entry in Path(f"/proc/{pid}/fd").iterdir():
        try:
            links.append(str(entry.readlink()))
        except OSError:  # The process may have closed the file descriptor since /proc listed it.
            continue
    return sum(link.startswith("socket:") for link in links)


def slope_per_hour(samples: Sequence[Sample]) -> float:
    """Return the memory growth in bytes per hour, from a least-squares fit."""
    if len(samples) < 2:
        return 0.0
    middle = sum(s.at for s in samples) / len(samples)
    mean = sum(s.resident for s in samples) / len(samples)
    spread = sum((s.at - middle) ** 2 for s in samples)
    return sum((s.at - middle) * (s.resident - mean) for s in samples) / spread * 3600 if spread else 0.0


def growth(samples: Sequence[Sample]) -> float:
    """Return the relative growth of the median memory use from the first quarter of the samples to the last."""
    quarter = max(1, len(samples) // 4)
    first = percentile([s.resident for s in samples[:quarter]], 0.5)
    last = percentile([s.resident for s in samples[-quarter:]], 0.5)
    return last / first - 1 if first else 0.0


async def churn(env: Environment, per_second: float, seconds: float) -> None:
    """Create Sandboxes at a fixed rate, and delete each one after LIFE_SECONDS."""
    born: deque[tuple[float, str]] = deque()
    started = time.monotonic()
    made_so_far = 0
    async with asyncio.TaskGroup() as group:

        async def one() -> None:
            names = await env.load.create()
            born.append((time.monotonic(), names[0]))

        while (now := time.monotonic()) - started < seconds:
            due = int((now - started) * per_second) - made_so_far
            made_so_far += due
            for _ in range(due):
                group.create_task(one())
            while born and now - born[0][0] > LIFE_SECONDS:
                group.create_task(env.load.delete(born.popleft()[1]))
            await asyncio.sleep(0.05)


async def sample(env: Environment, programs: Sequence[Supervised], into: dict[str, list[Sample]]) -> None:
    """Record each program's memory, connections and queue length periodically until cancelled."""
    while True:
        await asyncio.sleep(SAMPLE_SECONDS)
        metrics = await env.active.metrics(env.session)
        for program in programs:
            if program.pid is not None:
                queue = waiting(metrics) if program is env.active else 0.0
                measured = Sample(time.monotonic(), resident_bytes(program.pid), open_connections(program.pid), queue)
                into[program.name].append(measured)


def waiting(metrics: Mapping[str, float]) -> float:
    """Return the total length of the operator's work queues."""
    return sum(value for name, value in metrics.items() if name.startswith("sandberth_queue_length"))


def judge(name: str, samples: Sequence[Sample]) -> list[str]:
    """Return a message for each resource that grew too much."""
    wrong = []
    if growth(samples) > MAX_GROWTH:
        wrong.append(f"the memory of {name} grew by {growth(samples):.1%}")
    half = len(samples) // 2
    early = max((s.connections for s in samples[:half]), default=0)
    late = max((s.connections for s in samples[half:]), default=0)
    if late > early + MAX_EXTRA_CONNECTIONS:
        wrong.append(f"the open connections of {name} grew from {early} to {late}")
    if percentile([s.queue for s in samples[half:]], 0.5) > MAX_QUEUE_LENGTH:
        wrong.append(f"the queue of {name} does not empty")
    return wrong


async def run(settings: Settings, minutes: float, per_second: float) -> int:
    async with chaos_environment(settings) as env:
        programs: list[Supervised] = [env.active, env.reporter]
        samples: dict[str, list[Sample]] = {program.name: [] for program in programs}
        sampling = asyncio.create_task(sample(env, programs, samples))
        began = time.monotonic()
        await churn(env, per_second, minutes * 60)
        sampling.cancel()
        created = env.load.created
        await env.load.delete(*env.load.present)
        findings = await settled(env, SETTLE_SECONDS)
        rows: list[tuple[str, object]] = [
            ("Sandboxes", created),
            ("per second", f"{created / (minutes * 60):.1f}"),
            ("requests per Sandbox", f"{env.asked('create', 'patch', 'update', 'delete', 'get') / created:.2f}"),
        ]
        wrong = [] if created > 0.9 * per_second * minutes * 60 else ["the rate was not reached"]
        for program in programs:
            steady = [s for s in samples[program.name] if s.at - began > min(WARM_UP_SECONDS, minutes * 60 / 3)]
            wrong += judge(program.name, steady)
            wrong += [f"{program.name} was restarted"] if program.exits else []
            last = steady[-1]
            rows += [
                (f"{program.name}: resident at the end", f"{last.resident / 2**20:.0f} MiB"),
                (f"{program.name}: growth after the warm-up", f"{growth(steady):+.1%}"),
                (f"{program.name}: slope", f"{slope_per_hour(steady) / 2**20:+.1f} MiB an hour"),
                (
                    f"{program.name}: open connections",
                    f"{min(s.connections for s in steady)} to {max(s.connections for s in steady)}",
                ),
            ]
        queues = [s.queue for s in samples[env.active.name]]
        rows.append(("queue length", f"p50 {percentile(queues, 0.5):.0f}, max {max(queues, default=0):.0f}"))
        print(table(rows))
        for line in wrong:
            print(f"VIOLATION (seed {settings.seed}): {line}")
        if findings:
            print(report(env, findings))
        failed = bool(wrong or findings)
    print(f"churn: {'FAILED' if failed else 'passed'}, {minutes:g} min at {per_second:g} a second")
    return 1 if failed else 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=10)
    parser.add_argument("--per-second", type=float, default=PER_SECOND)
    parser.add_argument("--seed", type=int, default=1)
    given = parser.parse_args()
    return asyncio.run(
        run(Settings(seed=given.seed, replicas=1, nodes=20, report_seconds=10), given.minutes, given.per_second)
    )


if __name__ == "__main__":
    run_script(main)
