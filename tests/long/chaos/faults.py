"""Defines the faults of a chaos run, and injects them in a seeded random order.

Faults that conflict, such as two control-plane outages or two rule sets on one proxy, run one after the other. All
others may overlap.
"""

import asyncio
import signal
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any

from sandberth.core.errors import SandberthError
from sandberth.kube import names
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import configmap_path, node_path, pod_path
from sandberth.lab.cluster.nodes import node_object
from tests.long.chaos.environment import NAMESPACE, Environment
from tests.long.chaos.programs import Replica
from tests.long.chaos.rules import Fault, Rule

_FLAGS = (
    ("sandbox-placement-optimistic-resource-accounting", ("true", "false", "maybe")),
    ("sandbox-placement-id-reconciliation", ("true", "false")),
    ("best-of-k-sample-size", ("1", "3", "all", "none at all")),
    ("best-of-k-max-overcommit", ("200", "400", "-1")),
    ("best-of-k-sampler", ("uniform", "deck")),
    ("best-of-k-too-many-starting", ("true", "false")),
    ("best-of-k-projected-usage", ("true", "false")),
    ("best-of-k-image-locality", ("true", "false")),
    ("best-of-k-memory-score", ("true", "false")),
)
_READY = "kwok.sandberth.test/ready"
# The probability that an injected API fault spares Lease requests. It is high so that leader election usually works.
_LEASE_IS_SPARED = 0.7
# A late request arrives before the Lease runs out. A new leader could not know of a binding that is still on its way.
_LATEST_SECONDS = 3.0
_WRITES = ("create", "patch", "update", "delete")
_STATUS = ("update",), ("sandboxes/status",)
_STREAMS = ("pods", "sandboxes", "nodes", "nodecapacities", "configmaps")


@dataclass(frozen=True, slots=True)
class FaultType:
    """One type of fault: its name in the results, its relative frequency, and the function that injects it."""

    name: str
    weight: float
    act: Callable[[], Awaitable[None]]


class FaultInjector:
    """Injects random faults. `done` counts them by name."""

    def __init__(self, env: Environment, rng: Random) -> None:
        self.done: Counter[str] = Counter()
        self._env = env
        self._rng = rng
        self._control_plane = asyncio.Lock()
        self._nodes_away: set[str] = set()
        self._rules_at: set[str] = set()
        self._fault_types = (
            FaultType("proxy: busy server", 4, partial(self._rules, self._busy)),
            FaultType("proxy: bad network", 4, partial(self._rules, self._bad_network)),
            FaultType("proxy: refusals", 1, partial(self._rules, self._refusals)),
            FaultType("proxy: watches refused", 1.5, partial(self._rules, self._no_watches)),
            FaultType("watches reset", 2, self._reset_watches),
            FaultType("watches half-open", 0.5, self._silence_watches),
            FaultType("errors in watches", 1.5, self._inject_watch_event),
            FaultType("operator cut off", 1, self._cut_off),
            FaultType("operator killed", 2, self._kill_operator),
            FaultType("operator frozen", 1.5, self._freeze_operator),
            FaultType("reporter killed", 1, self._kill_reporter),
            FaultType("reporter frozen", 1, self._freeze_reporter),
            FaultType("API server restarted", 0.7, partial(self._restart, "kube-apiserver", crash=False)),
            FaultType("API server crashed", 0.7, partial(self._restart, "kube-apiserver", crash=True)),
            FaultType("etcd crashed", 0.5, partial(self._restart, "etcd", crash=True)),
            FaultType("node not Ready", 2, self._flap_node),
            FaultType("node deleted", 1.5, self._delete_node),
            FaultType("Pod deleted", 2, self._delete_pod),
            FaultType("flag flipped", 2, self._flip_flag),
        )

    async def run(self, seconds: float) -> None:
        """Inject faults for `seconds`, and return when all of them have been undone."""
        ends_at = asyncio.get_running_loop().time() + seconds
        for replica in self._env.replicas:
            replica.proxy.standing_rules = self._disturbed_bindings() if self._env.settings.unbound else ()
        async with asyncio.TaskGroup() as group:
            while asyncio.get_running_loop().time() < ends_at:
                (fault,) = self._rng.choices(self._fault_types, [fault.weight for fault in self._fault_types])
                group.create_task(self._do(fault))
                await asyncio.sleep(self._rng.uniform(1, 5))
        for replica in self._env.replicas:
            replica.proxy.standing_rules = ()
            replica.proxy.heal()

    async def _do(self, fault: FaultType) -> None:
        self._env.note(f"{fault.name} ...")
        with suppress(SandberthError):  # Give up injecting a fault if the API server is unavailable.
            await fault.act()
            self.done[fault.name] += 1
        self._env.note(f"... {fault.name}")

    def _replica(self) -> Replica:
        """Return the operator replica to inject a fault into, which is usually the leader."""
        if self._rng.random() < 0.7:
            return self._env.active
        return self._rng.choice(self._env.replicas)

    # --- Network faults and API errors ---

    async def _rules(self, make: Callable[[], list[Rule]]) -> None:
        replica = self._replica()
        if replica.name in self._rules_at:
            return
        self._rules_at.add(replica.name)
        rules = make()
        if self._rng.random() < _LEASE_IS_SPARED:
            for rule in rules:
                rule.spared = ("leases",)
        replica.proxy.rules = rules
        await asyncio.sleep(self._rng.uniform(2, 8))
        replica.proxy.rules = ()
        self._rules_at.discard(replica.name)

    def _busy(self) -> list[Rule]:
        share = self._rng.uniform(0.05, 0.3)
        return [
            Rule(Fault.STATUS, _WRITES, status=429, retry_after_seconds=self._rng.choice((1, 2)), probability=share),
            Rule(Fault.STATUS, ("get", "list"), status=429, probability=share / 2),
            Rule(Fault.STATUS, _WRITES, status=500, probability=share / 3),
            Rule(Fault.STATUS, _WRITES, status=503, probability=share / 3),
            Rule(Fault.STATUS, _WRITES, status=504, probability=share / 3),
            Rule(Fault.DELAY, seconds=self._rng.uniform(0.1, 2), probability=share),
            Rule(Fault.THROTTLE, ("list",), bytes_per_second=100_000, probability=0.5),
        ]

    def _bad_network(self) -> list[Rule]:
        share = self._rng.uniform(0.05, 0.3)
        return [
            Rule(Fault.CUT, _WRITES, probability=share),
            Rule(Fault.DROP, probability=share),
            Rule(Fault.RESET, _WRITES, probability=share / 3),
            Rule(Fault.DELAY, seconds=self._rng.uniform(0.1, 4), probability=share),
            Rule(Fault.UNHEARD, _WRITES, probability=share, count=2),
            Rule(Fault.BLACKHOLE, ("create", "patch", "get", "list"), probability=share, count=2),
            Rule(Fault.BLACKHOLE, *_STATUS, probability=share, count=2),
        ]

    def _refusals(self) -> list[Rule]:
        return [
            Rule(Fault.STATUS, ("create",), ("pods",), status=403, message="exceeded quota: injected", probability=0.1),
            Rule(Fault.STATUS, ("create",), ("pods",), status=422, probability=0.05),
            Rule(Fault.STATUS, ("create", "patch", "delete"), status=409, probability=0.2),
            Rule(Fault.STATUS, *_STATUS, status=409, probability=0.2),
        ]

    def _disturbed_bindings(self) -> list[Rule]:
        """Return rules for a whole run. Bindings come in bursts, which faults of a few seconds would mostly miss."""
        rule = partial(Rule, resources=("pods/binding", "pods/status"))
        return [
            rule(Fault.CUT, probability=0.08),
            rule(Fault.LATE, seconds=0.3, probability=0.04),
            rule(Fault.LATE, seconds=_LATEST_SECONDS, probability=0.04),
            rule(Fault.DROP, probability=0.02),
            rule(Fault.STATUS, status=504, probability=0.02),
            rule(Fault.UNHEARD, probability=0.02, count=2),
        ]

    def _no_watches(self) -> list[Rule]:
        status = self._rng.choice((403, 410, 429, 500, 503))
        self._env.active.proxy.reset_watches()
        return [Rule(Fault.STATUS, ("watch",), status=status, probability=0.7)]

    async def _reset_watches(self) -> None:
        self._replica().proxy.reset_watches((self._rng.choice(_STREAMS),))

    async def _silence_watches(self) -> None:
        self._replica().proxy.silence((self._rng.choice(_STREAMS),))

    async def _inject_watch_event(self) -> None:
        code, reason = self._rng.choice(((410, "Expired"), (500, "InternalError"), (504, "Timeout")))
        status = Rule(Fault.STATUS, status=code, reason=reason).status_object()
        event = self._rng.choice(
            ({"type": "ERROR", "object": status}, {"type": "BOOKMARK", "object": {"metadata": {}}})
        )
        await self._replica().proxy.inject_event(event, (self._rng.choice(_STREAMS),))

    async def _cut_off(self) -> None:
        replica = self._replica()
        if replica.name in self._rules_at:
            return
        self._rules_at.add(replica.name)
        replica.proxy.silence()
        replica.proxy.rules = [Rule(Fault.BLACKHOLE)]
        await asyncio.sleep(self._rng.uniform(2, 15))
        replica.proxy.heal()
        self._rules_at.discard(replica.name)

    # --- Process faults ---

    async def _kill_operator(self) -> None:
        self._replica().signal(signal.SIGKILL)

    async def _freeze_operator(self) -> None:
        await self._freeze(self._replica())

    async def _kill_reporter(self) -> None:
        self._env.reporter.signal(signal.SIGKILL)

    async def _freeze_reporter(self) -> None:
        await self._freeze(self._env.reporter)

    async def _freeze(self, program: Any) -> None:
        if program.frozen or not program.signal(signal.SIGSTOP):
            return
        await asyncio.sleep(self._rng.uniform(1, 15))
        if program.frozen:
            program.signal(signal.SIGCONT)

    async def _restart(self, program: str, *, crash: bool) -> None:
        down_seconds = self._rng.uniform(0, 5)
        async with self._control_plane:
            await asyncio.to_thread(partial(self._env.cluster.stop_program, program, crash=crash))
            await asyncio.sleep(down_seconds)
            await asyncio.to_thread(self._env.cluster.start_program, program)

    # --- Changes to Nodes, Pods and feature flags ---

    def _node(self) -> str:
        here = [name for name in self._names() if name not in self._nodes_away]
        return self._rng.choice(here)

    def _names(self) -> list[str]:
        return [f"node-{number}" for number in range(self._env.settings.nodes)]

    async def _flap_node(self) -> None:
        if len(self._nodes_away) > 2:
            return
        name = self._node()
        self._nodes_away.add(name)
        self._env.note(f"{name} loses Ready")
        await self._annotate(name, self._rng.choice(("False", "Unknown")))
        await asyncio.sleep(self._rng.uniform(1, 12))
        await self._env.until_success(lambda: self._annotate(name, None))
        self._nodes_away.discard(name)

    async def _annotate(self, name: str, ready: str | None) -> None:
        await self._env.client.patch(node_path(name), {"metadata": {"annotations": {_READY: ready}}})

    async def _delete_node(self) -> None:
        if len(self._nodes_away) > 2:
            return
        name = self._node()
        self._nodes_away.add(name)
        node = await self._env.until_success(lambda: self._env.client.get(node_path(name)))
        self._env.note(f"{name} is deleted, UID {node['metadata']['uid']}")
        self._env.removed_nodes.add(node["metadata"]["uid"])
        with suppress(ApiError):  # A delete request whose response was lost may already have removed the Node.
            await self._env.until_success(lambda: self._env.client.delete(node_path(name)))
        await asyncio.sleep(self._rng.uniform(0.5, 8))
        with suppress(ApiError):
            await self._env.until_success(
                lambda: self._env.client.post(node_path(), node_object(name, self._env.settings.size))
            )
        self._nodes_away.discard(name)

    async def _delete_pod(self) -> None:
        for sandbox in self._env.load.some(1):
            life = self._env.history.sandboxes.get(self._env.load.present[sandbox])
            name = life.pod_name if life and life.pod_name else sandbox
            with suppress(ApiError):  # The Sandbox may have no Pod yet.
                pod = await self._env.client.get(pod_path(NAMESPACE, name))
                self._env.removed_pods.add(pod["metadata"]["uid"])
                await self._env.client.delete(pod_path(NAMESPACE, name), uid=pod["metadata"]["uid"])

    async def _flip_flag(self) -> None:
        key, values = self._rng.choice(_FLAGS)
        path = configmap_path(names.NAMESPACE, names.FLAGS_CONFIGMAP)
        await self._env.client.patch(path, {"data": {key: self._rng.choice(values)}})
