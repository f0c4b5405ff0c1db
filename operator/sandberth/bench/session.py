"""A whole benchmark: checks first, then the runs of all targets in turn, and always the clean-up."""

import asyncio
import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field

from sandberth.bench.census import take_census
from sandberth.bench.comparison import interleaved
from sandberth.bench.errors import BenchError
from sandberth.bench.meters import may_scrape
from sandberth.bench.namespaces import empty, prepare, remove
from sandberth.bench.parameters import Parameters
from sandberth.bench.runs import Stage, run_load, run_singles, try_out
from sandberth.bench.summary import Run
from sandberth.bench.target import Target, check_accepted, find_targets
from sandberth.bench.watching import Watches
from sandberth.cluster.display import Display
from sandberth.core.errors import SandberthError
from sandberth.flags import read_configmap
from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.api.installedflags import read_installed_flags
from sandberth.kube.api.kubeconfig import ClusterAccess
from sandberth.kube.api.paths import configmap_path
from sandberth.kube.names import FLAGS_CONFIGMAP, NAMESPACE

Show = Callable[[Run], None]
_CONNECTIONS_BESIDE = 20  # Extra connections for watches, probes and reading metrics.
_REQUEST_SECONDS = 60.0
_PAUSE_SECONDS = 1.0  # The pause between two runs.


@dataclass(slots=True)
class Surroundings:
    """The description of the cluster and the machine in the results."""

    kubernetes: str = ""
    flags: Mapping[str, str] = field(default_factory=dict)
    cpus: int = 0
    load_average: tuple[float, ...] = ()  # The load average of this machine before the first run.
    notes: list[str] = field(default_factory=list)


async def run_benchmark(
    access: ClusterAccess, parameters: Parameters, display: Display, show: Show, pids: Mapping[str, int], *, clean: bool
) -> Surroundings:
    """Run the benchmark; `show` is called with each run as it ends.

    It always cleans up, also on errors and cancellation. Raises BenchError before anything is created if it cannot run,
    else an error of the API.
    """
    connections = parameters.concurrency + _CONNECTIONS_BESIDE
    async with Client(access, connections=connections, timeout_seconds=_REQUEST_SECONDS) as client:
        surroundings = await _read_surroundings(client, access)
        targets = await find_targets(client, parameters)
        namespaces = [parameters.namespace, *([f"{parameters.namespace}-probe"] if parameters.probes else [])]
        async with AsyncExitStack() as stack:
            for namespace in namespaces:
                made = await prepare(client, namespace, targets, clean=clean)
                stack.push_async_callback(_clean_up, client, namespace, targets, parameters, display, made=made)
                if not made and clean:
                    await empty(client, namespace, targets, parameters.concurrency)
            for target in targets:
                for each in (*target.pool, target):
                    await check_accepted(client, each, parameters.namespace, parameters.cpu[0])
            stage = await _stage(
                client,
                parameters=parameters,
                display=display,
                namespaces=namespaces,
                targets=targets,
                pids=pids,
                surroundings=surroundings,
                stack=stack,
            )
            await _run_all(stage, targets, show)
        return surroundings


async def _run_all(stage: Stage, targets: Sequence[Target], show: Show) -> None:
    by_name = {target.name: target for target in targets}
    for number, target in enumerate(targets):
        async with stage.pool(target, trial=True).filled(stage.display):
            if wrong := await try_out(stage, target, number):
                raise BenchError(wrong)
    number = len(targets)
    if stage.parameters.count:
        for repeat, name in interleaved(tuple(by_name), stage.parameters.repeat):
            async with stage.pool(by_name[name]).filled(stage.display):
                for run in await run_load(stage, by_name[name], repeat, number):
                    show(run)
            number += 1
            await asyncio.sleep(_PAUSE_SECONDS)
    if stage.parameters.singles:
        for target in targets:
            async with stage.pool(target).filled(stage.display):
                show(await run_singles(stage, target, number))
            number += 1
            await asyncio.sleep(_PAUSE_SECONDS)


async def _stage(
    client: Client,
    *,
    parameters: Parameters,
    display: Display,
    namespaces: Sequence[str],
    targets: Sequence[Target],
    pids: Mapping[str, int],
    surroundings: Surroundings,
    stack: AsyncExitStack,
) -> Stage:
    refusal = await may_scrape(client)
    if refusal:
        surroundings.notes.append(f"requests are not counted: the API server denies access to its /metrics ({refusal})")
    census, notes = await take_census(client, parameters.node_labels)
    surroundings.notes += notes
    if census is not None and not census.nodes:
        raise BenchError("no node is Ready, may be used, and has the labels of --nodes-selector")
    probed = await _watched(client, namespaces[1], targets, stack) if len(namespaces) > 1 else None
    watches = await _watched(client, namespaces[0], targets, stack)
    for note in surroundings.notes:
        display.say(f"note: {note}")
    return Stage(
        client, parameters, display, watches, probed, namespaces[-1], census=census, pids=pids, scrape=not refusal
    )


async def _watched(client: Client, namespace: str, targets: Sequence[Target], stack: AsyncExitStack) -> Watches:
    return await stack.enter_async_context(Watches(client, namespace, targets))


async def _read_surroundings(client: Client, access: ClusterAccess) -> Surroundings:
    try:
        version = await client.get("/version")
    except (Unreachable, ApiError) as error:
        raise BenchError(f"the cluster at {access.server} does not respond: {error}") from error
    try:
        body = await client.get(configmap_path(NAMESPACE, FLAGS_CONFIGMAP))
        reading = read_configmap(body, installed_lines=await read_installed_flags(client, NAMESPACE, body))
        flags = {key: reading.flags.by_key()[key] for key in sorted(reading.installed)} | (body.get("data") or {})
    except SandberthError:
        flags = {}
    cpus = os.cpu_count() or 1
    load = tuple(round(each, 2) for each in os.getloadavg())
    surroundings = Surroundings(str(version.get("gitVersion", "")), flags, cpus, load)
    if load[0] > 0.5 * cpus:
        surroundings.notes.append(f"this machine is busy (load {load[0]:g} on {cpus} CPUs): the figures are unreliable")
    return surroundings


async def _clean_up(
    client: Client, namespace: str, targets: Sequence[Target], parameters: Parameters, display: Display, *, made: bool
) -> None:
    """Delete our remaining objects, and the namespace if it was made here; a second interrupt ends the waiting."""
    trouble, interrupted = "", False
    try:
        if left := await empty(client, namespace, targets, parameters.concurrency):
            trouble = f"{left} objects are left"
    except asyncio.CancelledError:
        trouble, interrupted = "interrupted", True
    except SandberthError as error:
        trouble = str(error)
    rest = "finish it with: sandberth bench --clean"
    if made:
        try:
            await remove(client, namespace)
            rest = "the namespace is being deleted with all that is in it"
        except SandberthError as error:
            trouble = trouble or str(error)
    if trouble:
        display.say(f"cleaning up namespace {namespace}: {trouble}; {rest}")
    if interrupted:
        raise asyncio.CancelledError
