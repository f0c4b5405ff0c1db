"""Kills the leading operator with SIGKILL during bursts: `python -m tests.long.chaos.killtest --kills 30`.

Every second kill comes at a random moment. The proxy triggers the others at the riskiest points: before a Pod create is
delivered, before its response arrives, and before the status is written. After each kill the burst must still run, and
the previous burst is deleted. At the end the invariants are checked.

With `--pool`, bursts are partly warm and partly cold, and kills also occur around each write that claims a warm Pod or
refills the pool. With `--two-leaders`, both replicas write at the same time.

With `--unbound`, the nodes hold only one burst and the pool. Each burst waits with unbound Pods until the previous one
is deleted, and the kills occur around the writes that mark and bind those Pods.
"""

import argparse
import asyncio
import signal
import time
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import cycle

from sandberth.kube.names import CLAIMED_ANNOTATION, RESYNC_ANNOTATION
from tests.long.chaos.audit import binding_figures, repeated_attempts, report, settled, warm_starts
from tests.long.chaos.environment import Environment, Settings, chaos_environment
from tests.long.chaos.figures import spread, table
from tests.long.chaos.programs import Replica
from tests.long.chaos.rules import Fault, Rule
from tests.long.chaos.waiting import until
from tests.long.running import run_script

BURST = 40
PER_SECOND = 50.0
RUN_SECONDS = 120.0
SETTLE_SECONDS = 120.0
MAX_REQUESTS_PER_SANDBOX = 20.0
MOMENTS = ("any moment", "before a POST", "any moment", "between POST and answer", "any moment", "before the status")
POOL_MOMENTS = (
    "before a claim's patch",
    "any moment",
    "after a claim's status",
    "after a claim's patch",
    "any moment",
    "after a refill's POST",
)
UNBOUND_MOMENTS = (
    "before a binding",
    "any moment",
    "after a binding",
    "before a mark",
    "during a late binding",
    "any moment",
    "after a mark",
    "during a late mark",
    "after an unbound POST",
)
# The previous burst stays at least this long after a burst begins, and until new Sandboxes have unbound Pods.
CROWDED_SECONDS = 3.0
UNBOUND_SECONDS = 30.0
LATE_SECONDS = 0.5  # The late request arrives before its sender restarts, so it is not taken for a successor's write.
RESYNC = "before the second patch"
# The test kills the operator while a proxy intercepts one of the API requests in TRAPS. Each entry holds the proxy's
# action, the request's verb, its resource, and a text that its body must contain.
TRAPS = {
    "before a POST": (Fault.TRAP, "create", "pods", '"Sandbox"'),
    "between POST and answer": (Fault.TRAP_AFTER, "create", "pods", '"Sandbox"'),
    "before the status": (Fault.TRAP, "update", "sandboxes/status", ""),
    "after a claim's status": (Fault.TRAP_AFTER, "update", "sandboxes/status", '"podUID"'),
    "before a claim's patch": (Fault.TRAP, "patch", "pods", CLAIMED_ANNOTATION),
    "after a claim's patch": (Fault.TRAP_AFTER, "patch", "pods", CLAIMED_ANNOTATION),
    "after a refill's POST": (Fault.TRAP_AFTER, "create", "pods", '"SandboxPool"'),
    RESYNC: (Fault.TRAP, "patch", "pods", f'"{RESYNC_ANNOTATION}":null'),
    "after an unbound POST": (Fault.TRAP_AFTER, "create", "pods", '"schedulerName":"sandberth-operator"'),
    "before a mark": (Fault.TRAP, "patch", "pods/status", ""),
    "during a late mark": (Fault.LATE, "patch", "pods/status", ""),
    "after a mark": (Fault.TRAP_AFTER, "patch", "pods/status", ""),
    "before a binding": (Fault.TRAP, "create", "pods/binding", ""),
    "during a late binding": (Fault.LATE, "create", "pods/binding", ""),
    "after a binding": (Fault.TRAP_AFTER, "create", "pods/binding", ""),
}


@dataclass(slots=True)
class Kill:
    """Records when an operator replica was killed, which one it was, and when writes resumed."""

    moment: str
    at: float = 0.0
    victim: Replica | None = None
    pid: int | None = None
    served_after: float | None = None
    all_ran_after: float = 0.0


def moments(settings: Settings) -> tuple[str, ...]:
    """Return the kill points that the run cycles through."""
    if settings.unbound:
        return UNBOUND_MOMENTS
    if not settings.pool:
        return MOMENTS
    return (*POOL_MOMENTS, *([RESYNC] if settings.start == "OnClaim" else []), *MOMENTS)


def kill_replica(kill: Kill, victim: Replica) -> None:
    """Kill the replica unless this kill has already happened, and record the time."""
    if kill.victim is not None:
        return
    kill.at = time.monotonic()
    kill.victim = victim
    kill.pid = victim.pid
    victim.signal(signal.SIGKILL)
    # Mark the killed replica as not ready at once. Otherwise the test could finish its wait for ready replicas before
    # the readiness probe notices the kill.
    victim.ready = False


def trap(kill: Kill, victim: Replica) -> Rule:
    """Return a proxy rule that kills the replica when it sends the request named by `kill.moment`."""
    fault, verb, resource, text = TRAPS[kill.moment]
    action = partial(kill_replica, kill, victim)
    return Rule(fault, [verb], [resource], containing=text.encode(), count=1, seconds=LATE_SECONDS, action=action)


async def delete_burst(env: Environment, burst: list[str]) -> None:
    if env.settings.unbound:
        await asyncio.sleep(CROWDED_SECONDS)
        with suppress(TimeoutError):  # The audit reports a lack of bindings.
            await asyncio.wait_for(until(lambda: len(env.history.unbound) > env.settings.pool), UNBOUND_SECONDS)
    await env.load.delete(*burst)


async def kill_once(env: Environment, moment: str, previous: list[str]) -> tuple[Kill, list[str], bool]:
    """Kill the operator during a burst of creates. Return the kill, the Sandbox names, and whether all of them ran."""
    kill = Kill(moment)
    creating = asyncio.create_task(env.load.create(BURST, PER_SECOND))
    deleting = asyncio.create_task(delete_burst(env, previous))
    await asyncio.sleep(env.rng.uniform(0.05, BURST / PER_SECOND))
    more: list[str] = []
    if moment == "any moment":
        if env.settings.unbound:
            await asyncio.sleep(env.rng.uniform(0, CROWDED_SECONDS + 1))
        kill_replica(kill, env.active)
    else:
        # Give every replica's proxy the rule that kills the operator, because the leader may change.
        for each in env.replicas:
            each.proxy.rules = [trap(kill, each)]
        deadline = time.monotonic() + RUN_SECONDS
        while kill.victim is None:
            if time.monotonic() > deadline:
                raise TimeoutError(f"no request reached the trap {moment!r}; logs: {env.folder}")
            # Keep creating Sandboxes until the operator sends the request at which the test kills it. On small nodes
            # they would not fit, and the waiting burst causes that request anyway.
            if not env.settings.unbound:
                more += await env.load.create()
            await asyncio.sleep(0.2)
        for each in env.replicas:
            each.proxy.rules = ()
    watching = asyncio.create_task(_served(env, kill))
    burst = await creating + more
    await deleting
    ran = await env.all_ran(RUN_SECONDS)
    kill.all_ran_after = time.monotonic() - kill.at
    watching.cancel()
    await env.ready()
    return kill, burst, ran


async def _served(env: Environment, kill: Kill) -> None:
    """Record when a replica writes about Sandboxes again after the kill."""
    before = {each.name: each.written() for each in env.replicas}

    def is_served() -> bool:
        for each in env.replicas:
            if each is kill.victim and each.pid in {None, kill.pid}:
                # Late responses to the killed operator's writes must not count as writes of its successor.
                before[each.name] = each.written()
            elif each.written() > before[each.name]:
                return True
        return False

    await until(is_served)
    kill.served_after = time.monotonic() - kill.at


async def run(settings: Settings, kills: int) -> int:
    async with chaos_environment(settings) as env:
        done: list[Kill] = []
        burst = await env.load.create(BURST, PER_SECOND)
        findings = [] if await env.all_ran(RUN_SECONDS) else ["the first burst did not run"]
        for number, moment in zip(range(kills), cycle(moments(settings)), strict=False):
            kill, burst, ran = await kill_once(env, moment, burst)
            done.append(kill)
            served = f"{kill.served_after:.2f}" if kill.served_after is not None else "?"
            print(f"kill {number + 1:3} {moment:23} served again after {served} s,", end=" ")
            print(f"all ran after {kill.all_ran_after:.1f} s", flush=True)
            if not ran:
                findings.append(f"the burst of kill {number + 1} ({moment}) did not run within {RUN_SECONDS:g} s")
                # Stop killing the operator, because the next round would delete the stuck Sandboxes before the final
                # check can report them.
                break
        if settings.pool and not warm_starts(env):
            findings.append("no Sandbox started warm")
        if settings.unbound:
            await env.make_room()
        rest = await settled(env, SETTLE_SECONDS, max_requests_per_sandbox=MAX_REQUESTS_PER_SANDBOX)
        times = [kill.served_after for kill in done if kill.served_after is not None]
        requests = env.asked("create", "patch", "update", "delete", "get") / env.load.created
        print(
            table(
                [
                    ("replicas", settings.replicas),
                    ("kills", sum(each.kills for each in env.replicas)),
                    ("Sandboxes", env.load.created),
                    ("started warm", warm_starts(env)),
                    *binding_figures(env),
                    ("claims lost to another", sum(life.lost_claims for life in env.history.sandboxes.values())),
                    ("warm Pods used twice", len(env.history.reused)),
                    ("doubled", len(env.history.doubled)),
                    ("lost", sum(each.text.startswith("lost") for each in rest)),
                    ("leaked", sum(each.text.startswith(("ledger", "leaked")) for each in rest)),
                    ("creates sent twice", repeated_attempts(env)),
                    ("served again after", spread(times)),
                    ("whole burst ran after", spread([kill.all_ran_after for kill in done])),
                    ("requests per Sandbox", f"{requests:.1f}"),
                    ("POSTs per Sandbox", f"{env.asked('create', resource='pods') / env.load.created:.2f}"),
                    ("operator exits not caused by the test", sum(len(each.exits) for each in env.replicas)),
                ]
            )
        )
        for line in findings:
            print(f"VIOLATION (seed {settings.seed}): {line}")
        if rest:
            print(report(env, rest))
        failed = bool(findings or rest)
    print(f"killtest: {'FAILED' if failed else 'passed'}, {len(done)} kills, seed {settings.seed}")
    return 1 if failed else 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kills", type=int, default=30)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--replicas", type=int, default=None)
    parser.add_argument("--lease", type=float, help="lease duration in seconds, with two replicas: 5, with --pool 3")
    parser.add_argument("--pool", type=int, default=0, help="size of a SandboxPool that most Sandboxes match")
    parser.add_argument("--start", choices=("AtOnce", "OnClaim"), default="AtOnce", help="start mode of the pool")
    parser.add_argument("--two-leaders", action="store_true", help="run the replicas without an election")
    parser.add_argument("--unbound", action="store_true", help="let Sandboxes and the pool wait with unbound Pods")
    given = parser.parse_args()
    extra = {} if given.replicas is None else {"replicas": given.replicas}
    lease = given.lease if given.lease is not None else 3.0 if given.pool else 5.0
    all_lead = given.two_leaders or not lease
    settings = Settings(given.seed, lease_seconds=lease, pool=given.pool, start=given.start, all_lead=all_lead, **extra)
    return asyncio.run(run(settings.with_unbound_pods() if given.unbound else settings, given.kills))


if __name__ == "__main__":
    run_script(main)
