"""Injects seeded random faults for some minutes: `python -m tests.long.chaos.chaos --seed 1 --minutes 3`.

Sandboxes are created and deleted while the network, API server, etcd, operators, reporter and nodes fail. Then the
faults end and the invariants are checked. The exit code is 1 if one was violated, and otherwise 0.

With `--unbound`, the nodes are too small, so Sandboxes and the pool wait with unbound Pods until others are deleted.
"""

import argparse
import asyncio
import time
from random import Random

from tests.long.chaos.audit import binding_figures, repeated_attempts, report, settled, warm_starts
from tests.long.chaos.environment import Environment, Settings, chaos_environment
from tests.long.chaos.faults import FaultInjector
from tests.long.chaos.figures import spread, table
from tests.long.running import run_script

POPULATION = 150
# With unbound Pods the population falls this low from time to time, because the pool gets only what Sandboxes leave.
LOW_POPULATION = 25
LOW_SECONDS = 10
CYCLE_SECONDS = 40
PER_SECOND = 3.0
BURST = 25
SETTLE_SECONDS = 150.0
MAX_REQUESTS_PER_SANDBOX = 40.0


async def live(env: Environment, rng: Random, seconds: float) -> None:
    """Create and delete Sandboxes for `seconds`: a few at a time, with an occasional burst."""
    began = time.monotonic()
    async with asyncio.TaskGroup() as group:
        while (elapsed := time.monotonic() - began) < seconds:
            is_low = env.settings.unbound and elapsed % CYCLE_SECONDS > CYCLE_SECONDS - LOW_SECONDS
            count = BURST if rng.random() < 0.05 else 1
            group.create_task(env.load.create(count))
            surplus = len(env.load.present) + count - (LOW_POPULATION if is_low else POPULATION)
            if surplus > 0 or rng.random() < 0.2:
                # Random deletions would remove most waiting Sandboxes before their turn, and few would be bound.
                choose = env.load.oldest if env.settings.unbound and rng.random() < 0.8 else env.load.some
                group.create_task(env.load.delete(*choose(max(surplus, 1))))
            await asyncio.sleep(rng.expovariate(PER_SECOND))


def figures(env: Environment, injector: FaultInjector, rested_seconds: float) -> str:
    """Return the statistics of a chaos run as a Markdown table."""
    lives = env.history.sandboxes.values()
    waits = [
        life.running_at - life.began_at for life in lives if life.running_at is not None and life.began_at is not None
    ]
    injected = sum((each.proxy.injected for each in env.replicas), start=type(env.replicas[0].proxy.injected)())
    requests = env.asked("create", "patch", "update", "delete", "get") / env.load.created
    return table(
        [
            ("Sandboxes created, deleted", f"{env.load.created}, {env.load.deleted}"),
            ("started warm", warm_starts(env)),
            ("their Pods", sum(len(life.pods) for life in lives)),
            *binding_figures(env),
            *((name, count) for name, count in sorted(injector.done.items())),
            *((f"faults injected: {name}", count) for name, count in sorted(injected.items())),
            ("replicas", env.settings.replicas),
            ("operator restarts", sum(each.kills + len(each.exits) for each in env.replicas)),
            ("restarts not caused by the test", sum(len(each.exits) for each in env.replicas)),
            ("takeovers", env.availability.takeovers),
            ("longest time without a ready operator", f"{env.availability.longest_unready:.1f} s"),
            ("from create to Running", spread(waits)),
            ("creates sent twice", repeated_attempts(env)),
            ("requests per Sandbox", f"{requests:.1f}"),
            ("POSTs per Sandbox", f"{env.asked('create', resource='pods') / env.load.created:.2f}"),
            ("settled after", f"{rested_seconds:.1f} s"),
            ("doubled", len(env.history.doubled)),
            ("gaps in the test's watches", env.history.gaps),
        ]
    )


async def run(settings: Settings, minutes: float) -> int:
    async with chaos_environment(settings) as env:
        injector = FaultInjector(env, Random(settings.seed))
        async with asyncio.TaskGroup() as group:
            group.create_task(live(env, Random(settings.seed + 1), minutes * 60))
            group.create_task(injector.run(minutes * 60))
        if settings.unbound:
            await env.make_room()
        rest_began = time.monotonic()
        findings = await settled(env, SETTLE_SECONDS, max_requests_per_sandbox=MAX_REQUESTS_PER_SANDBOX)
        print(figures(env, injector, time.monotonic() - rest_began))
        if findings:
            print(report(env, findings))
    end = f"seed {settings.seed}, {minutes:g} min"
    print(f"chaos: FAILED, {len(findings)} violations, {end}" if findings else f"chaos: passed, 0 violations, {end}")
    return 1 if findings else 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--minutes", type=float, default=3)
    parser.add_argument("--replicas", type=int, default=None)
    parser.add_argument("--lease", type=float, default=5.0, help="lease duration in seconds, with two replicas")
    parser.add_argument("--pool", type=int, default=0, help="size of a SandboxPool that most Sandboxes match")
    parser.add_argument("--start", choices=("AtOnce", "OnClaim"), default="AtOnce", help="start mode of the pool")
    parser.add_argument("--unbound", action="store_true", help="let Sandboxes and the pool wait with unbound Pods")
    given = parser.parse_args()
    extra = {} if given.replicas is None else {"replicas": given.replicas}
    settings = Settings(given.seed, lease_seconds=given.lease, exiting=0.1, pool=given.pool, start=given.start, **extra)
    return asyncio.run(run(settings.with_unbound_pods() if given.unbound else settings, given.minutes))


if __name__ == "__main__":
    run_script(main)
