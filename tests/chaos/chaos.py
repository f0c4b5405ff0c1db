"""Injects random faults from a seed for some minutes: `python -m tests.chaos.chaos --seed 1 --minutes 3`.

Sandboxes come and go while the network, the API server, etcd, the operators, the reporter and the nodes fail. Then the
faults end and the invariants are checked. The exit code is 1 if one was violated, and otherwise 0.
"""

import argparse
import asyncio
import sys
import time
from random import Random

from tests.chaos.audit import repeated_attempts, report, settled, warm_starts
from tests.chaos.figures import spread, table
from tests.chaos.mischief import Mischief
from tests.chaos.stage import Setting, Stage, stage

POPULATION = 150
PER_SECOND = 3.0
BURST = 25
REST_SECONDS = 150.0
MOST_REQUESTS_EACH = 40.0


async def live(made: Stage, rng: Random, seconds: float) -> None:
    """Create and delete Sandboxes for `seconds`: a few at a time, with an occasional burst."""
    ends_at = time.monotonic() + seconds
    async with asyncio.TaskGroup() as group:
        while time.monotonic() < ends_at:
            count = BURST if rng.random() < 0.05 else 1
            group.create_task(made.load.create(count))
            surplus = len(made.load.present) + count - POPULATION
            if surplus > 0 or rng.random() < 0.2:
                group.create_task(made.load.delete(*made.load.some(max(surplus, 1))))
            await asyncio.sleep(rng.expovariate(PER_SECOND))


def figures(made: Stage, mischief: Mischief, rested_seconds: float) -> str:
    """Return the table of one run."""
    lives = made.history.sandboxes.values()
    waits = [
        life.running_at - life.began_at for life in lives if life.running_at is not None and life.began_at is not None
    ]
    struck = sum((each.proxy.struck for each in made.replicas), start=type(made.replicas[0].proxy.struck)())
    requests = made.asked("create", "patch", "update", "delete", "get") / made.load.created
    return table(
        [
            ("Sandboxes created, deleted", f"{made.load.created}, {made.load.deleted}"),
            ("started warm", warm_starts(made)),
            ("their Pods", sum(len(life.pods) for life in lives)),
            *((name, count) for name, count in sorted(mischief.done.items())),
            *((f"requests struck: {name}", count) for name, count in sorted(struck.items())),
            ("replicas", made.setting.replicas),
            ("operator restarts", sum(each.kills + len(each.exits) for each in made.replicas)),
            ("of these by itself", sum(len(each.exits) for each in made.replicas)),
            ("takeovers", made.availability.takeovers),
            ("longest time without a ready operator", f"{made.availability.longest_unready:.1f} s"),
            ("from create to Running", spread(waits)),
            ("creates sent twice", repeated_attempts(made)),
            ("requests a Sandbox", f"{requests:.1f}"),
            ("POSTs a Sandbox", f"{made.asked('create', resource='pods') / made.load.created:.2f}"),
            ("at rest after", f"{rested_seconds:.1f} s"),
            ("doubled", len(made.history.doubled)),
            ("gaps in the bench's own watches", made.history.gaps),
        ]
    )


async def run(setting: Setting, minutes: float) -> int:
    async with stage(setting) as made:
        mischief = Mischief(made, Random(setting.seed))
        async with asyncio.TaskGroup() as group:
            group.create_task(live(made, Random(setting.seed + 1), minutes * 60))
            group.create_task(mischief.run(minutes * 60))
        rest_began = time.monotonic()
        findings = await settled(made, REST_SECONDS, most_requests_each=MOST_REQUESTS_EACH)
        print(figures(made, mischief, time.monotonic() - rest_began))
        if findings:
            print(report(made, findings))
    end = f"seed {setting.seed}, {minutes:g} min"
    print(f"chaos: FAILED, {len(findings)} violations, {end}" if findings else f"chaos: passed, 0 violations, {end}")
    return 1 if findings else 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--minutes", type=float, default=3)
    parser.add_argument("--replicas", type=int, default=None)
    parser.add_argument("--lease", type=float, default=5.0, help="lease duration in seconds, with two replicas")
    parser.add_argument("--pool", type=int, default=0, help="size of a SandboxPool that most Sandboxes match")
    parser.add_argument("--start", choices=("AtOnce", "OnClaim"), default="AtOnce", help="of that pool")
    given = parser.parse_args()
    extra = {} if given.replicas is None else {"replicas": given.replicas}
    setting = Setting(given.seed, lease_seconds=given.lease, exiting=0.1, pool=given.pool, start=given.start, **extra)
    return asyncio.run(run(setting, given.minutes))


if __name__ == "__main__":
    sys.exit(main())
