"""Executes one benchmark run: creates objects on schedule, waits until they start, and deletes them."""

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from random import Random
from typing import Any, Self

from sandberth.kube.api.client import Client
from sandberth.lab.bench.arrivals import due_seconds
from sandberth.lab.bench.deleting import Deleter
from sandberth.lab.bench.errors import BenchError
from sandberth.lab.bench.meters import Meters
from sandberth.lab.bench.namespaces import GONE_SECONDS
from sandberth.lab.bench.parameters import Parameters
from sandberth.lab.bench.pools import Pool
from sandberth.lab.bench.summary import Reading, Readings, Run, failures, summarize
from sandberth.lab.bench.target import SANDBOXES, Target
from sandberth.lab.burst.milestones import Milestones
from sandberth.lab.burst.nodeload import Census
from sandberth.lab.burst.recorder import Recorder
from sandberth.lab.burst.sending import Sender
from sandberth.lab.burst.tasks import in_background
from sandberth.lab.burst.watching import Watches
from sandberth.lab.cluster.display import Display
from sandberth.lab.sim.distributions import parse_times

_POLL_SECONDS = 0.1
_SINGLE_SECONDS = 60.0  # How long the benchmark waits for each object when it creates objects one at a time.
# How long to wait for a scheduler to place the first Pod. It allows for kube-scheduler's leader election.
_SCHEDULER_SECONDS = 20.0
_WARM_UP_OBJECTS = 10
# How long a benchmark with a warm pool waits before it deletes its objects. Taking over a warm Pod ends with an API
# write after the Sandbox has started, and the wait lets the results count that write.
_LATE_WRITES_SECONDS = 1.0
_MAX_FAILURES = 3  # Creating objects one at a time stops after this many in a row have failed.


@dataclass(frozen=True, slots=True)
class RunContext:
    """The client, settings and watches that all runs of a benchmark share."""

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
        """Return a new object that measures resource use during one run."""
        return Meters(self.client, self.pids, scrape=self.scrape)

    def pool(self, target: Target, *, trial: bool = False) -> Pool:
        """Return the target's warm pool for one run. A warm-up run (`trial`) needs only a few Pods."""
        parameters = (
            replace(self.parameters, pool=min(self.parameters.pool, _WARM_UP_OBJECTS)) if trial else self.parameters
        )
        return Pool(self.client, target, parameters, self.watches)


class _Batch:
    """Creates, tracks and deletes the objects of one run in one namespace."""

    def __init__(
        self, context: RunContext, target: Target, repeat: int = 0, *, lifetime: str = "0", probes: bool = False
    ) -> None:
        watches = context.probe_watches if probes and context.probe_watches else context.watches
        namespace = context.probe_namespace if probes else context.parameters.namespace
        self.began = time.monotonic()
        self.left = 0
        self._target, self._repeat, self._concurrency = target, repeat, context.parameters.concurrency
        self.recorder = Recorder(
            self._now,
            target.readiness,
            is_pod=target.is_pod,
            named_in_status=bool(target.pool) and target.resource != SANDBOXES,
        )
        if target.pool:
            for pod in watches.pods.store:
                self.recorder.pod_seen(pod)
        self.sender = Sender(context.client, target, namespace, self.recorder)
        self.watches = watches
        rng = Random(f"{context.parameters.seed}/{repeat}/lifetime")
        self._deleter = Deleter(self.sender, parse_times(lifetime), rng)
        self._changed = asyncio.Event()
        self.recorder.listener = self._record_changed

    @asynccontextmanager
    async def active(self) -> AsyncIterator[Self]:
        """Record watch events and process deletions during the `async with` block."""
        self.watches.recorder = self.recorder
        try:
            async with in_background(*(self._deleter.work() for _ in range(self._concurrency))):
                yield self
        finally:
            self.watches.recorder = None

    def result(self, kind: str, **fields: Any) -> Run:
        """Return the recorded objects as a Run, with the given additional fields."""
        target, records = self._target, list(self.recorder.records.values())
        fields |= {"left": self.left, "has_pool": bool(target.pool)}
        return Run(target.name, kind, self._repeat, records, target.readiness is not None, **fields)

    async def until(self, predicate: Callable[[], bool], seconds: float) -> bool:
        """Return whether the predicate became true before the timeout. It is checked after every change."""
        try:
            async with asyncio.timeout(seconds):
                while not predicate():
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            return predicate()
        return True

    async def one_after_another(
        self,
        jobs: Iterable[tuple[str, str]],
        seconds: float,
        *,
        is_done: Callable[[Milestones], bool] | None = None,
        should_stop: Callable[[], bool] = lambda: False,
    ) -> None:
        """Create objects from (name, CPU size) pairs, each after the previous one is done (by default: started).

        Stops when `should_stop()` is true, or when several objects in a row are not done within `seconds`.
        """
        is_done = is_done or self.recorder.has_run
        failed = 0
        for name, cpu in jobs:
            if should_stop() or failed >= _MAX_FAILURES:
                return
            record = self.recorder.expect(name, self._now())
            await self.sender.create(record, cpu)
            if not record.error:
                await self.until(lambda record=record: is_done(record), seconds)  # type: ignore[misc]
            failed = 0 if is_done(record) else failed + 1

    async def delete_all(self) -> None:
        """Delete all objects of the run and wait until they are gone. Count those that remain in `left`."""
        self._deleter.delete_now(self.recorder.records.values())
        deadline = time.monotonic() + GONE_SECONDS
        with suppress(TimeoutError):
            async with asyncio.timeout(GONE_SECONDS):
                await self._deleter.done()
        while True:
            left = self.watches.left
            # Do not wait for unclaimed warm Pods to disappear, because they stay after the
            # benchmarked objects are deleted.
            if self._target.pool:
                left -= len(self.watches.pods.store) - sum(
                    len(each.live_pods) for each in self.recorder.records.values()
                )
            if not left or time.monotonic() > deadline:
                self.left = left
                return
            await asyncio.sleep(_POLL_SECONDS)

    def _now(self) -> float:
        return time.monotonic() - self.began

    def _record_changed(self, record: Milestones) -> None:
        if self.recorder.has_run(record):
            self._deleter.delete_after_lifetime(record)
        self._changed.set()


async def warm_up(context: RunContext, target: Target, number: int) -> str:
    """Start a few unmeasured objects to exclude one-time costs. Return the failures, or an empty string."""
    parameters = context.parameters
    count = min(_WARM_UP_OBJECTS, parameters.count or parameters.singles)
    async with _Batch(context, target).active() as batch:
        jobs = [
            (batch.recorder.expect(f"bench-{number:03}-{index:05}", 0.0), parameters.cpu[0]) for index in range(count)
        ]
        with context.display.step(f"{target.name}: warming up"):
            if target.scheduler:
                await _require_scheduler(
                    batch, target, jobs.pop(0), min(parameters.deadline_seconds, _SCHEDULER_SECONDS)
                )
            await _create(batch, jobs, parameters)
            await batch.delete_all()
    return "; ".join(failures(summarize(batch.result("trial"))))


async def run_load(context: RunContext, target: Target, repeat: int, number: int) -> list[Run]:
    """Measure a burst or a fixed rate of creates.

    Return that run. With --probes, also return a run of the objects that were created one at a time alongside it.
    """
    parameters = context.parameters
    kind = "burst" if parameters.rate is None else "rate"
    label = f"{target.name}, {kind} {repeat + 1} of {parameters.repeat}"
    due = due_seconds(parameters.count, parameters.rate, parameters.arrivals, Random(f"{parameters.seed}/{repeat}/due"))
    sizes = _sizes(parameters, repeat, parameters.count)
    if parameters.pool:
        # Open the API connections before measuring, because a TLS handshake takes about as long as a warm start.
        await asyncio.gather(
            *(context.client.get("/version") for _ in range(min(parameters.concurrency, parameters.count)))
        )
    meters = context.meters()
    async with in_background(meters.sample()):
        start = await meters.begin(Counter())
        async with _Batch(context, target, repeat, lifetime=parameters.lifetime).active() as batch:
            recorder = batch.recorder
            records = [recorder.expect(f"bench-{number:03}-{index:05}", at) for index, at in enumerate(due)]
            async with (
                _progress(
                    context,
                    f"{label}: {parameters.count} until all have run",
                    parameters.count,
                    lambda: recorder.settled,
                ),
                in_background(_probe(context, target, repeat, number, batch)) as (probes,),
            ):
                await _create(batch, list(zip(records, sizes, strict=True)), parameters)
                ran = await meters.end(batch.sender.sent)
                after = Reading({**ran.cpu_seconds, **meters.cpu().cpu_seconds})
                probed = await probes
            if target.pool:
                await asyncio.sleep(_LATE_WRITES_SECONDS)
            async with _progress(context, f"{label}: deleting them", parameters.count, lambda: recorder.counts["gone"]):
                await batch.delete_all()
            # Wait until the warm pool is full again, so that the measured CPU time and API requests
            # include refilling it.
            await context.pool(target).until_full()
            end = await meters.end(batch.sender.sent)
    run = batch.result(
        kind,
        at_once=parse_times(parameters.lifetime).is_zero,
        census=context.census,
        readings=Readings(start, ran, after, end, meters.rss_bytes),
        generator=_generator(context, records, meters),
        of_sandboxes=target.resource == SANDBOXES,
    )
    return [run, *probed]


async def run_singles(context: RunContext, target: Target, number: int) -> Run:
    """Measure objects one at a time, creating each after the previous one has started."""
    parameters = context.parameters
    label = f"{target.name}, {parameters.singles} one after another"
    jobs = [
        (f"bench-{number:03}-{index:05}", size) for index, size in enumerate(_sizes(parameters, 0, parameters.singles))
    ]
    meters = context.meters()
    async with in_background(meters.sample()), _Batch(context, target).active() as batch:
        async with _progress(context, label, parameters.singles, lambda: batch.recorder.settled):
            await batch.one_after_another(jobs, min(parameters.deadline_seconds, _SINGLE_SECONDS))
        async with _progress(
            context, f"{label}: deleting them", parameters.singles, lambda: batch.recorder.counts["gone"]
        ):
            await batch.delete_all()
    generator = _generator(context, batch.recorder.records.values(), meters)
    return batch.result("singles", generator=generator, census=context.census)


async def _create(batch: _Batch, jobs: list[tuple[Milestones, str]], parameters: Parameters) -> None:
    """Create the objects, and wait until each has started or been rejected, or until the deadline."""
    seconds = max((record.due for record, _ in jobs), default=0.0) + parameters.deadline_seconds
    async with in_background(batch.sender.create_all(jobs, batch.began, parameters.concurrency)) as (creating,):
        await batch.until(lambda: batch.recorder.settled >= len(batch.recorder.records), seconds)
    if not creating.cancelled():
        creating.result()  # This call raises the error, if any, of the task that sent the create requests.


async def _require_scheduler(batch: _Batch, target: Target, job: tuple[Milestones, str], seconds: float) -> None:
    """Raise BenchError unless a first Pod gets a node. The API server accepts any `schedulerName`."""
    record, cpu = job
    await batch.sender.create(record, cpu)
    if not record.error and not await batch.until(lambda: record.placed is not None, seconds):
        raise BenchError(
            f"{target.source}: no scheduler named {target.scheduler} placed a Pod within {seconds:g} s; install it "
            "(docs/scheduler.md) or use --bed. If it runs, check that --cpu and --memory fit on a node"
        )


async def _probe(context: RunContext, target: Target, repeat: int, number: int, load: _Batch) -> list[Run]:
    """Measure how fast objects created one at a time in a second namespace get a node during the run `load`."""
    parameters = context.parameters
    if context.probe_watches is None:
        return []
    jobs = [(f"bench-{number:03}-p{index:04}", parameters.cpu[0]) for index in range(parameters.probes)]
    async with _Batch(context, target, repeat, probes=True).active() as batch:
        batch.began = load.began
        await load.until(lambda: load.recorder.counts["created"] > 0, parameters.deadline_seconds)
        seconds = min(parameters.deadline_seconds, _SINGLE_SECONDS)
        # Create the next probe object as soon as the previous one has a node. Waiting for a probe to start could take
        # until all Pods of the main benchmark run have started.
        await batch.one_after_another(
            jobs,
            seconds,
            is_done=lambda record: record.placed is not None,
            should_stop=lambda: load.recorder.settled >= parameters.count,
        )
        await batch.until(lambda: batch.recorder.settled >= len(batch.recorder.records), seconds)
        await batch.delete_all()
    return [batch.result("probes")]


def _sizes(parameters: Parameters, repeat: int, count: int) -> list[str]:
    rng = Random(f"{parameters.seed}/{repeat}/sizes")
    return [rng.choice(parameters.cpu) for _ in range(count)]


def _generator(context: RunContext, records: Iterable[Milestones], meters: Meters) -> dict[str, float | int]:
    retried = sum(record.tries > 1 for record in records)
    return {**meters.lateness(), "retried": retried, "relists": context.watches.relists}


@asynccontextmanager
async def _progress(context: RunContext, label: str, total: int, count: Callable[[], int]) -> AsyncIterator[None]:
    """Show a progress bar that follows `count()` during the `async with` block."""
    with context.display.count(label, total) as advance:

        async def show() -> None:
            while True:
                advance(count())
                await asyncio.sleep(_POLL_SECONDS)

        async with in_background(show()):
            yield
        advance(count())
