"""Runs agents in a fleet. Simulated nodes have no memory, so this also plays their evictions and their reporters."""

import asyncio
import time
from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from math import inf

import msgspec

from sandberth.core.nodes.report import DEFAULT_INTERVAL_SECONDS
from sandberth.core.resources import ZERO, Resources
from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.informer import Informer
from sandberth.kube.api.kubeconfig import cluster_access
from sandberth.kube.api.paths import capacity_path, pod_path
from sandberth.kube.api.store import Store, mapping_key
from sandberth.lab.burst.resources import SANDBOXES, ApiResource, Body, pod, sandbox
from sandberth.lab.cluster.local import LocalCluster
from sandberth.reporter.snapshot import report_body, take_snapshot
from tests.integration.support.harness import Object
from tests.integration.support.sandboxes import simulate
from tests.long.autoscaler.agents import LIMIT_MIB, Agent, out_of_memory
from tests.long.autoscaler.fleet import Fleet
from tests.support.builders import MIB

_USED_MILLICORES = 50  # Of 400m, so that memory alone decides how many fit on a node.
_RETRY_SECONDS = 10
# A batch and its nodes keep two cores busy for a while, which would delay a fleet that began at the same moment.
_STAGGER_SECONDS = 25
_MAX_SECONDS = 900
_EVICTED = {"phase": "Failed", "reason": "Evicted", "message": "The node was low on resource: memory."}


@dataclass(slots=True)
class Attempt:
    """One Sandbox or Pod of an agent. Times are monotonic."""

    name: str
    agent: Agent
    due_at: float
    is_retry: bool = False
    is_sent: bool = False
    is_lost: bool = False
    node_name: str = ""
    started_at: float = inf
    ended_at: float = inf

    def used_mib(self, now: float) -> int:
        usage = self.agent.usage_mib
        return usage[min(len(usage) - 1, int(now - self.started_at))]


@dataclass(slots=True)
class AgentRun:
    """Agents that all reserve the same, as Sandboxes or as plain Pods. One that is lost is submitted once more."""

    agents: Sequence[Agent]
    resource: ApiResource
    reserved_mib: int
    fleet: Fleet
    attempts: list[Attempt] = field(default_factory=list)
    most_on_a_node: int = 0

    @property
    def is_over(self) -> bool:
        return all(each.ended_at < inf for each in self.attempts) and not self.fleet.node_claims()

    def begin(self, at: float) -> None:
        for number, agent in enumerate(self.agents):
            self.attempts.append(Attempt(f"agent-{number}", agent, at + agent.due_seconds))

    def running_by_node(self, now: float) -> dict[str, list[Attempt]]:
        """Note which attempts have started or ended since the last call, and return those that run."""
        running = defaultdict(list)
        for attempt in tuple(self.attempts):
            if attempt.name not in self.fleet.running_at or attempt.ended_at < inf:
                continue
            attempt.started_at = min(now, self.fleet.running_at[attempt.name])
            if live := self.fleet.pods.get(attempt.name):
                attempt.node_name = live.node_name
            if attempt.name in self.fleet.succeeded:
                attempt.ended_at = now
            elif attempt.name in self.fleet.evicted:
                self.lose(attempt, now)
            else:
                running[attempt.node_name].append(attempt)
        self.most_on_a_node = max(self.most_on_a_node, *map(len, running.values()), 0)
        return running

    def lose(self, attempt: Attempt, now: float) -> None:
        attempt.is_lost = True
        attempt.ended_at = now
        if not attempt.is_retry:
            self.attempts.append(Attempt(f"{attempt.name}-again", attempt.agent, now + _RETRY_SECONDS, is_retry=True))

    def manifest(self, attempt: Attempt) -> Body:
        annotations = simulate(exit="0", exit_after=f"{len(attempt.agent.usage_mib)}s")
        memory = f"{self.reserved_mib}Mi"
        limit = f"{LIMIT_MIB}Mi"
        if self.resource == SANDBOXES:
            size = {"cpu": "400m", "memory": memory, "memoryLimit": limit}
            body = sandbox(attempt.name, self.fleet.sandbox_spec() | {"resources": size, "recovery": "Never"})
        else:
            body = pod(attempt.name, self.fleet.pod_spec())
            (container,) = body["spec"]["containers"]
            requests = {"cpu": "100m", "memory": memory}
            container["resources"] = {"requests": requests, "limits": {"cpu": "400m", "memory": limit}}
            annotations["karpenter.sh/do-not-disrupt"] = "true"  # Sandboxes get it from the operator.
        body["metadata"]["annotations"] = annotations
        return body


class _Driver:
    """Acts once a second. `late_seconds` is the longest that any of its writes has taken from when it was due."""

    def __init__(self, client: Client, tasks: asyncio.TaskGroup, capacities: Store) -> None:
        self.late_seconds = 0.0
        self._client = client
        self._tasks = tasks
        self._capacities = capacities
        self._reports = Counter()  # These three are by node.
        self._report_due_at = {}
        self._sampled = defaultdict(tuple)

    def step(self, run: AgentRun, due_at: float) -> None:
        now = time.monotonic()
        self.late_seconds = max(self.late_seconds, now - due_at)
        for attempt in run.attempts:
            if not attempt.is_sent and attempt.due_at <= now:
                attempt.is_sent = True
                self._send(self._client.post(run.resource.path(run.fleet.name), run.manifest(attempt)), due_at)

        running = run.running_by_node(now)
        for node_name in run.fleet.node_names():
            attempts = {each.name: each for each in running[node_name]}
            usage_mib = {name: attempt.used_mib(now) for name, attempt in attempts.items()}
            for name in out_of_memory(usage_mib):
                del usage_mib[name]
                run.lose(attempts[name], now)
                self._patch_status(pod_path(run.fleet.name, name), _EVICTED, due_at)
            # A reporter writes its first report as soon as it can.
            capacity = self._capacities.by_name("", node_name)
            if capacity is not None and now >= self._report_due_at.get(node_name, now):
                self._report_due_at[node_name] = due_at + DEFAULT_INTERVAL_SECONDS
                report = self._next_report(capacity, run.fleet, usage_mib)
                self._patch_status(capacity_path(node_name), {"report": report}, due_at)

    def _next_report(self, capacity: Object, fleet: Fleet, usage_mib: dict[str, int]) -> Object:
        """Return the merge patch that the reporter source `kubelet` would write."""
        node_name = capacity["metadata"]["name"]
        node_uid = capacity["metadata"]["ownerReferences"][0]["uid"]
        pods = [each for each in tuple(fleet.pods.values()) if each.node_name == node_name and not each.terminal]
        used = Resources(_USED_MILLICORES * len(usage_mib), sum(usage_mib.values()) * MIB)
        report = report_body(take_snapshot(pods), node_uid, ZERO, used, interval_seconds=DEFAULT_INTERVAL_SECONDS)

        sandboxes = [each for each in pods if each.attempt_id and each.name in usage_mib]
        samples = {each.attempt_id: usage_mib[each.name] * MIB for each in sandboxes}
        without_old_samples = dict.fromkeys(self._sampled[node_name])
        report["sandboxMemory"] = without_old_samples | samples
        report["sandboxCpu"] = without_old_samples | dict.fromkeys(samples, _USED_MILLICORES)
        self._sampled[node_name] = tuple(samples)
        self._reports[node_name] += 1
        return report | {"epoch": 1, "sequence": self._reports[node_name]}

    def _patch_status(self, path: str, status: Object, due_at: float) -> None:
        async def patch() -> None:
            try:
                await self._client.patch(f"{path}/status", {"status": status})
            except ApiError as error:
                if not error.not_found:  # Karpenter may have just removed the node.
                    raise

        self._send(patch(), due_at)

    def _send(self, request, due_at: float) -> None:
        async def timed() -> None:
            await request
            self.late_seconds = max(self.late_seconds, time.monotonic() - due_at)

        self._tasks.create_task(timed())


async def play(cluster: LocalCluster, runs: Sequence[AgentRun]) -> float:
    """Play the runs side by side until their nodes are gone. Return by how many seconds this was late at most."""
    capacities = Store(mapping_key)
    async with Client(cluster_access(cluster.kubeconfig)) as client, asyncio.TaskGroup() as tasks:
        informer = tasks.create_task(Informer(client, capacity_path(), capacities, msgspec.json.decode).run())
        driver = _Driver(client, tasks, capacities)
        began_at = time.monotonic()
        for number, run in enumerate(runs):
            run.begin(began_at + number * _STAGGER_SECONDS)
        for second in range(_MAX_SECONDS):
            await asyncio.sleep(began_at + second - time.monotonic())
            for run in runs:
                driver.step(run, began_at + second)
            if all(run.is_over for run in runs):
                break
        informer.cancel()
    unfinished = [run.fleet.name for run in runs if not run.is_over]
    assert not unfinished, f"these fleets still have agents or nodes after {_MAX_SECONDS} s: {unfinished}"
    return max(driver.late_seconds, *(run.fleet.max_watch_delay_seconds for run in runs))
