"""One run: objects created on schedule, watched until all have run, measured, deleted."""

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from random import Random

from sandberth.bench.arrivals import due_seconds
from sandberth.bench.errors import BenchError
from sandberth.bench.meters import Meters
from sandberth.bench.milestones import Milestones
from sandberth.bench.namespaces import GONE_SECONDS
from sandberth.bench.nodeload import Census
from sandberth.bench.parameters import Parameters
from sandberth.bench.pools import Pool
from sandberth.bench.recorder import Recorder
from sandberth.bench.retiring import Retiring
from sandberth.bench.sending import Sender
from sandberth.bench.summary import Reading, Readings, Run, failures, summarize
from sandberth.bench.target import SANDBOXES, Target
from sandberth.bench.watching import Watches
from sandberth.cluster.display import Advance, Display
from sandberth.kube.api.client import Client
from sandberth.sim.distributions import parse_times

_POLL_SECONDS = 0.1
_SINGLE_SECONDS = 60.0  # The timeout for an object that is measured on its own.
_SCHEDULER_SECONDS = 20.0  # This is longer than kube-scheduler needs to elect a new leader.
_TRIED = 10
_LATE_WRITES_SECONDS = 1.0  # Claiming a warm Pod causes one more write after the Sandbox has started.
_MAX_FAILURES = 3  # consecutive failures after which the remaining objects are skipped


@dataclass(frozen=True, slots=True)
class Stage:
    """What all runs of a benchmark share."""

    client: Client
    parameters: Parameters
    display: Display
    watches: Watches
    probe_watches: Watches | None
    probe_namespace: str
    census: Census | None
    pids: Mapping[str, int]
    scrape: bool

    def meters(self) -> Meters:
        """Return the meters of one run."""
        return Meters(self.client, self.pids, scrape=self.scrape)

    def pool(self, target: Target, *, trial: bool = False) -> Pool:
        """Return the pool of one run. A trial needs only a few Pods."""
        asked = replace(self.parameters, pool=min(self.parameters.pool, _TRIED)) if trial else self.parameters
        return Pool(self.client, target, asked, self.watches)


class _Scene:
    """The recorder and sender of one namespace, with a wake-up at each change."""

    def __init__(self, stage: Stage, target: Target, watches: Watches, namespace: str, began: float) -> None:
        self.recorder = Recorder(
            lambda: time.monotonic() - began,
            target.readiness,
            is_pod=target.is_pod,
            named_in_status=bool(target.pool) and target.resource != SANDBOXES,
        )
        self._has_pool = bool(target.pool)
        if target.pool:
            for pod in watches.pods.store:
                self.recorder.pod_seen(pod)
        self.sender = Sender(stage.client, target, namespace, self.recorder)
        self.watches = watches
        self.began = began
        self.on_run: Callable[[Milestones], None] = lambda _record: None
        self._changed = asyncio.Event()
        self.recorder.listener = self._hear
        watches.recorder = self.recorder

    async def until(self, claim: Callable[[], bool], seconds: float) -> bool:
        """Return whether the predicate became true before the timeout. It is checked after every change."""
        try:
            async with asyncio.timeout(seconds):
                while not claim():
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            return claim()
        return True

    async def one_after_another(
        self,
        jobs: Iterable[tuple[str, str]],
        seconds: float,
        *,
        got_there: Callable[[Milestones], bool] | None = None,
        enough: Callable[[], bool] = lambda: False,
    ) -> None:
        """Create objects (name, size), each after the previous one reached the goal (default: has run).

        Stops when enough are done, or when several in a row miss the goal within `seconds`.
        """
        got_there = got_there or self.recorder.has_run
        failed = 0
        for name, cpu in jobs:
            if enough() or failed >= _MAX_FAILURES:
                return
            record = self.recorder.expect(name, self._now())
            await self.sender.create(record, cpu)
            if not record.error:
                await self.until(lambda record=record: got_there(record), seconds)  # type: ignore[misc]
            failed = 0 if got_there(record) else failed + 1

    async def gone(self, retiring: Retiring) -> int:
        """Delete all objects; return how many remain at the timeout."""
        retiring.end(self.recorder.records.values())
        deadline = time.monotonic() + GONE_SECONDS
        with suppress(TimeoutError):
            async with asyncio.timeout(GONE_SECONDS):
                await retiring.done()
        while True:
            left = self.watches.left
            if self._has_pool:  # The pool's unclaimed Pods are never deleted, so do not wait for them.
                left -= len(self.watches.pods.store) - sum(
                    len(each.live_pods) for each in self.recorder.records.values()
                )
            if not left or time.monotonic() > deadline:
                return left
            await asyncio.sleep(_POLL_SECONDS)

    def close(self) -> None:
        self.watches.recorder = None

    def _now(self) -> float:
        return time.monotonic() - self.began

    def _hear(self, record: Milestones) -> None:
        if self.recorder.has_run(record):
            self.on_run(record)
        self._changed.set()


async def try_out(stage: Stage, target: Target, number: int) -> str:
    """Run a few unmeasured objects to exclude one-time costs. Return the error, or ""."""
    asked = stage.parameters
    scene = _Scene(stage, target, stage.watches, asked.namespace, time.monotonic())
    count = min(_TRIED, asked.count or asked.singles)
    jobs = [(scene.recorder.expect(f"bench-{number:03}-{index:05}", 0.0), asked.cpu[0]) for index in range(count)]
    try:
        async with Retiring(scene.sender, parse_times("0"), Random(0), asked.concurrency) as retiring:
            with stage.display.step(f"{target.name}: warming up"):
                if target.scheduler:
                    await _require_scheduler(scene, target, jobs[0], min(asked.deadline_seconds, _SCHEDULER_SECONDS))
                    jobs = jobs[1:]
                await _create(scene, jobs, asked.concurrency, asked.deadline_seconds)
                left = await scene.gone(retiring)
    finally:
        scene.close()
    records, needs_ready = list(scene.recorder.records.values()), target.readiness is not None
    wrong = failures(
        summarize(Run(target.name, "trial", 0, records, needs_ready, left=left, has_pool=bool(target.pool)))
    )
    return "; ".join(wrong)


async def run_load(stage: Stage, target: Target, repeat: int, number: int) -> list[Run]:
    """Return one run under load and, if requested, its concurrent probes."""
    asked = stage.parameters
    kind = "burst" if asked.rate is None else "rate"
    label = f"{target.name}, {kind} {repeat + 1} of {asked.repeat}"
    lifetime = parse_times(asked.lifetime)
    due = due_seconds(asked.count, asked.rate, asked.arrivals, Random(f"{asked.seed}/{repeat}/due"))
    sizes = _sizes(asked, repeat)
    if asked.pool:  # Open the connections first, because a TLS handshake takes about as long as claiming a warm Pod.
        await asyncio.gather(*(stage.client.get("/version") for _ in range(min(asked.concurrency, asked.count))))
    async with stage.meters() as meters:
        start = await meters.begin(Counter())
        scene = _Scene(stage, target, stage.watches, asked.namespace, time.monotonic())
        recorder, sender = scene.recorder, scene.sender
        records = [recorder.expect(f"bench-{number:03}-{index:05}", at) for index, at in enumerate(due)]
        rng = Random(f"{asked.seed}/{repeat}/lifetime")
        try:
            async with Retiring(sender, lifetime, rng, asked.concurrency) as retiring:
                scene.on_run = retiring.let_live
                with stage.display.count(f"{label}: {asked.count} until all have run", asked.count) as advance:
                    async with _shown(advance, lambda: recorder.settled):
                        probes = asyncio.create_task(_probe(stage, target, repeat, number, scene))
                        try:
                            await _create(
                                scene, list(zip(records, sizes, strict=True)), asked.concurrency, asked.deadline_seconds
                            )
                            ran = await meters.end(sender.sent)
                            after = Reading({**ran.cpu_seconds, **meters.cpu().cpu_seconds})
                            probed = await probes
                        finally:
                            probes.cancel()
                            await asyncio.gather(probes, return_exceptions=True)
                if target.pool:
                    await asyncio.sleep(_LATE_WRITES_SECONDS)
                with stage.display.count(f"{label}: deleting them", asked.count) as advance:
                    async with _shown(advance, lambda: recorder.counts["gone"]):
                        left = await scene.gone(retiring)
                await stage.pool(target).until_full()  # The total cost of a run includes refilling the pool.
                end = await meters.end(sender.sent)
        finally:
            scene.close()
    run = Run(
        target=target.name,
        kind=kind,
        repeat=repeat,
        records=records,
        needs_ready=target.readiness is not None,
        at_once=lifetime.is_zero,
        census=stage.census,
        readings=Readings(start, ran, after, end, meters.rss_bytes),
        generator=_generator(stage, records, meters),
        left=left,
        has_pool=bool(target.pool),
        of_sandboxes=target.resource == SANDBOXES,
    )
    return [run, *probed]


async def run_singles(stage: Stage, target: Target, number: int) -> Run:
    """Return a run of objects one after another, each created once the one before has run."""
    asked = stage.parameters
    label = f"{target.name}, {asked.singles} one after another"
    sizes = _sizes(asked, 0, asked.singles)
    jobs = [(f"bench-{number:03}-{index:05}", size) for index, size in enumerate(sizes)]
    async with stage.meters() as meters:
        scene = _Scene(stage, target, stage.watches, asked.namespace, time.monotonic())
        try:
            async with Retiring(scene.sender, parse_times("0"), Random(0), asked.concurrency) as retiring:
                with stage.display.count(label, asked.singles) as advance:
                    async with _shown(advance, lambda: scene.recorder.settled):
                        await scene.one_after_another(jobs, min(asked.deadline_seconds, _SINGLE_SECONDS))
                with stage.display.count(f"{label}: deleting them", asked.singles) as advance:
                    async with _shown(advance, lambda: scene.recorder.counts["gone"]):
                        left = await scene.gone(retiring)
        finally:
            scene.close()
    records = list(scene.recorder.records.values())
    needs_ready = target.readiness is not None
    generator = _generator(stage, records, meters)
    return Run(
        target.name,
        "singles",
        0,
        records,
        needs_ready,
        generator=generator,
        census=stage.census,
        left=left,
        has_pool=bool(target.pool),
    )


async def _create(scene: _Scene, jobs: list[tuple[Milestones, str]], concurrency: int, seconds: float) -> None:
    """Create all; return when all have run or were rejected, or when the deadline has passed."""
    creating = asyncio.create_task(scene.sender.create_all(jobs, scene.began, concurrency))
    try:
        last_due = max((record.due for record, _ in jobs), default=0.0)
        await scene.until(lambda: scene.recorder.settled >= len(scene.recorder.records), last_due + seconds)
    finally:
        creating.cancel()
        (outcome,) = await asyncio.gather(creating, return_exceptions=True)
    if isinstance(outcome, BaseException) and not isinstance(outcome, asyncio.CancelledError):
        raise outcome


async def _require_scheduler(scene: _Scene, target: Target, job: tuple[Milestones, str], seconds: float) -> None:
    """Raise BenchError unless a first Pod gets a node. The API server accepts any `schedulerName`."""
    record, cpu = job
    await scene.sender.create(record, cpu)
    if not record.error and not await scene.until(lambda: record.placed is not None, seconds):
        raise BenchError(
            f"{target.source}: no scheduler named {target.scheduler} placed a Pod within {seconds:g} s; install it "
            "(docs/scheduler.md) or use --bed. If it runs, check that --cpu and --memory fit on a node"
        )


async def _probe(stage: Stage, target: Target, repeat: int, number: int, load: _Scene) -> list[Run]:
    """Return the run of single objects in the other namespace while the load is in progress."""
    asked = stage.parameters
    if stage.probe_watches is None:
        return []
    scene = _Scene(stage, target, stage.probe_watches, stage.probe_namespace, load.began)
    jobs = [(f"bench-{number:03}-p{index:04}", asked.cpu[0]) for index in range(asked.probes)]
    try:
        async with Retiring(scene.sender, parse_times("0"), Random(0), asked.concurrency) as retiring:
            await load.until(lambda: load.recorder.counts["created"] > 0, asked.deadline_seconds)
            seconds = min(asked.deadline_seconds, _SINGLE_SECONDS)
            # Wait only until the Pod has a node, because its start queues behind thousands of other Pods.
            await scene.one_after_another(
                jobs,
                seconds,
                got_there=lambda record: record.placed is not None,
                enough=lambda: load.recorder.settled >= asked.count,
            )
            await scene.until(lambda: scene.recorder.settled >= len(scene.recorder.records), seconds)
            left = await scene.gone(retiring)
    finally:
        scene.close()
    records = list(scene.recorder.records.values())
    return [Run(target.name, "probes", repeat, records, target.readiness is not None, left=left)]


def _sizes(asked: Parameters, repeat: int, count: int | None = None) -> list[str]:
    rng = Random(f"{asked.seed}/{repeat}/sizes")
    return [rng.choice(asked.cpu) for _ in range(asked.count if count is None else count)]


def _generator(stage: Stage, records: Iterable[Milestones], meters: Meters) -> dict[str, float | int]:
    retried = sum(record.tries > 1 for record in records)
    return {**meters.lateness(), "retried": retried, "relists": stage.watches.relists}


@asynccontextmanager
async def _shown(advance: Advance, count: Callable[[], int]) -> AsyncIterator[None]:
    """Update the progress bar within the context."""

    async def show() -> None:
        while True:
            advance(count())
            await asyncio.sleep(_POLL_SECONDS)

    task = asyncio.create_task(show())
    try:
        yield
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        advance(count())
