"""Sets up a chaos run: a local cluster, operators behind fault proxies, a reporter, and a history recorder."""

import asyncio
import os
import signal
import ssl
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import aiohttp

from sandberth.core.errors import SandberthError
from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.kubeconfig import cluster_access
from sandberth.kube.api.paths import node_path
from sandberth.lab.burst.namespaces import create_namespace
from sandberth.lab.cluster import services
from sandberth.lab.cluster.local import LocalCluster
from sandberth.lab.cluster.nodes import NodeSize, node_object
from tests.long.chaos.history import History
from tests.long.chaos.load import Load
from tests.long.chaos.programs import Availability, Replica, Supervised, elects_leaders, replica, reporter
from tests.long.chaos.proxy import Proxy
from tests.long.chaos.waiting import until
from tests.support.occupancy import Occupancy

NAMESPACE = "chaos"
# Ten of these hold 60 small Sandboxes or 40 large ones, so the number of Pods, CPU and memory all become scarce.
_SMALL_NODE = NodeSize("2", "8Gi", 6)
_LARGE_NODE = NodeSize("16", "32Gi", 100)
_SANDBOXES_PER_NEW_NODE = 4
_READY_SECONDS = 120.0


@dataclass(frozen=True, slots=True)
class Settings:
    seed: int = 1
    nodes: int = 10
    size: NodeSize = _LARGE_NODE
    replicas: int = field(default_factory=lambda: 2 if elects_leaders() else 1)
    lease_seconds: float = 5.0
    exiting: float = 0.0  # `exiting` is the fraction of Sandboxes whose program exits by itself.
    pool: int = 0  # `pool` is the size of the SandboxPool. With 0, no pool is created.
    # `start` becomes the SandboxPool's `spec.start`, which says when a warm Pod starts its program.
    start: str = "AtOnce"
    all_lead: bool = False  # `all_lead` disables leader election, so that all operator replicas write concurrently.
    unbound: bool = False  # With `unbound`, Sandboxes and pools that wait for a node get Pods without one.
    report_seconds: float = 2.0
    name: str = field(default_factory=lambda: f"chaos-{os.getpid()}")

    def with_unbound_pods(self) -> Settings:
        return replace(self, unbound=True, size=_SMALL_NODE)

    def operator_options(self) -> tuple[str, ...]:
        if not elects_leaders():
            return ()
        lease = f"{self.lease_seconds:g}s" if self.replicas > 1 and not self.all_lead else "0"
        return ("--lease-duration", lease, *(("--scheduler-after", "1") if self.unbound else ()))


@dataclass(slots=True)
class Environment:
    """The cluster, programs and records of one chaos run."""

    settings: Settings
    rng: Random
    cluster: LocalCluster
    client: Client  # This client has administrator rights and bypasses the fault proxies.
    session: aiohttp.ClientSession
    replicas: list[Replica]
    reporter: Supervised
    history: History
    load: Load
    availability: Availability
    folder: Path
    tasks: asyncio.TaskGroup
    removed_nodes: set[str] = field(default_factory=set)
    removed_pods: set[str] = field(default_factory=set)
    journal: list[tuple[float, str]] = field(default_factory=list)

    @property
    def active(self) -> Replica:
        """The operator replica that wrote to the API server most recently."""
        return max(self.replicas, key=lambda each: each.proxy.wrote_at)

    @property
    def programs(self) -> list[Supervised]:
        return [*self.replicas, self.reporter]

    def asked(self, *verbs: str, resource: str | None = None) -> int:
        """Return how many requests of these verbs all operators have sent."""
        return sum(
            count
            for each in self.replicas
            for (verb, about), count in each.proxy.asked.items()
            if verb in verbs and resource in {None, about}
        )

    def disturbed(self, resource: str) -> int:
        """Return how many requests for this resource the proxies have disturbed."""
        return sum(each.proxy.disturbed[resource] for each in self.replicas)

    def written(self) -> int:
        """Return how many Sandbox and Pod writes the API server has executed for the operators."""
        return sum(each.written() for each in self.replicas)

    def note(self, what: str) -> None:
        self.journal.append((time.monotonic(), what))

    async def ready(self, seconds: float = _READY_SECONDS) -> None:
        """Return once every replica is ready. Raises TimeoutError."""
        async with asyncio.timeout(seconds):
            await until(lambda: all(each.ready for each in self.replicas), 0.1)

    async def make_room(self) -> None:
        """Add enough nodes for all Sandboxes and the pool, as an autoscaler would."""
        for number in range((len(self.load.present) + self.settings.pool) // _SANDBOXES_PER_NEW_NODE):
            node = node_object(f"new-{number}", self.settings.size)
            await self.until_success(partial(self.client.post, node_path(), node))

    async def all_ran(self, seconds: float) -> bool:
        """Return whether all Sandboxes that were not deleted are Running or Succeeded within `seconds`."""
        try:
            async with asyncio.timeout(seconds):
                await until(self._all_run, 0.05)
        except TimeoutError:
            return False
        return True

    def _all_run(self) -> bool:
        known = self.history.sandboxes
        return all(uid in known and known[uid].has_started for uid in self.load.present.values())

    async def until_success(self, request: Any) -> Any:
        """Retry `request` until it succeeds. Raises ApiError if the API server definitely rejects it."""
        while True:
            try:
                return await request()
            except ApiError as error:
                if error.is_definite_refusal:
                    raise
            except SandberthError:
                pass
            await asyncio.sleep(0.3)


async def _start_cluster(stack: AsyncExitStack, settings: Settings) -> LocalCluster:
    """Start a local cluster, and let `stack` remove it even if the run is interrupted during start-up."""
    size = settings.size
    up = partial(LocalCluster.up, node_cpu=size.cpu, node_memory=size.memory, node_pods=size.pods)
    starting = asyncio.create_task(asyncio.to_thread(up, settings.name, nodes=settings.nodes))

    async def take_down() -> None:
        await asyncio.wait([starting])
        await asyncio.to_thread(LocalCluster(settings.name).down)

    stack.push_async_callback(take_down)
    return await asyncio.shield(starting)


@asynccontextmanager
async def chaos_environment(settings: Settings) -> AsyncIterator[Environment]:
    """Yield a ready cluster with all programs running, and remove it afterwards."""
    rng = Random(settings.seed)
    async with AsyncExitStack() as stack:
        folder = Path(tempfile.mkdtemp(prefix=f"sandberth-{settings.name}-"))
        cluster = await _start_cluster(stack, settings)
        await asyncio.to_thread(services.install, cluster)
        client = await stack.enter_async_context(Client(cluster_access(cluster.kubeconfig)))
        session = await stack.enter_async_context(aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=2)))
        await create_namespace(client, NAMESPACE)
        replicas = []
        for number in range(settings.replicas):
            name = f"operator-{number}"
            proxy = await _proxy(stack, settings, cluster, number)
            replicas.append(replica(cluster, folder / name, proxy, *settings.operator_options()))
        # Two leaders do not know each other's reservations, so they can overfill a node.
        occupancy = Occupancy(settings.size) if settings.unbound and not settings.all_lead else None
        group = await stack.enter_async_context(asyncio.TaskGroup())
        env = Environment(
            settings=settings,
            rng=rng,
            cluster=cluster,
            client=client,
            session=session,
            replicas=replicas,
            reporter=reporter(cluster, folder, f"{settings.report_seconds:g}s"),
            history=History(client, NAMESPACE, occupancy),
            load=Load(client, NAMESPACE, Random(settings.seed), exiting=settings.exiting),
            availability=Availability(replicas),
            folder=folder,
            tasks=group,
        )
        env.load.asked = env.history.note
        running = [group.create_task(env.history.run())]
        stack.callback(lambda: [task.cancel() for task in running])
        for program in env.programs:
            running.append(group.create_task(program.run()))
            stack.callback(program.end)
        running += [group.create_task(each.probe(session)) for each in replicas]
        await env.history.begun()
        await env.ready()
        if settings.pool:
            await env.load.create_pool(settings.pool, settings.start)
        running.append(group.create_task(env.availability.run()))
        try:
            yield env
        finally:
            for program in env.programs:
                program.signal(signal.SIGCONT)
            for task in running:
                task.cancel()


async def _proxy(stack: AsyncExitStack, settings: Settings, cluster: LocalCluster, number: int) -> Proxy:
    # The proxy has no client certificate, so the API server authenticates each request by the caller's token.
    tls = ssl.create_default_context(cafile=str(cluster.ca_file))
    proxy = Proxy(cluster.server, tls, Random(settings.seed * 100 + number))
    return await stack.enter_async_context(proxy)
