"""Chooses the nodes in a replay: with the production code for Sandboxes, and like kube-scheduler for plain Pods."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from itertools import count
from random import Random

from sandberth.core.accounting.ledger import Ledger, PodAllocation
from sandberth.core.nodes.facts import Allocatable, NodeFacts
from sandberth.core.nodes.report import Report
from sandberth.core.placement.bestofk import choose, reserve
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Fleet
from sandberth.core.placement.parameters import Parameters
from sandberth.core.placement.request import Request
from sandberth.core.resources import Requests, Resources
from sandberth.lab.sim.replay import REPORT_SECONDS


@dataclass(frozen=True, slots=True)
class ReplayedPod:
    attempt_id: str
    node_name: str
    size: Resources
    requests: Requests


class SandboxPlacer:
    """Drives the placement code and the ledger, as an operator would whose API calls take no time."""

    def __init__(self, nodes: Mapping[str, Allocatable], parameters: Parameters, rng: Random) -> None:
        self._parameters = parameters
        self._rng = rng
        self._attempt_ids = map(str, count())
        self._fleet = Fleet(Ledger())
        for name, allocatable in nodes.items():
            self._fleet.observe_node(NodeFacts(name, name, {}, (), True, False, allocatable))

    def place(self, requirements: Requirements, now_s: int) -> ReplayedPod | None:
        attempt_id = next(self._attempt_ids)
        request = Request(self._fleet, requirements, self._parameters, self._rng, now_s)
        chosen = choose(request).chosen
        if chosen is None:
            return None
        reserve(request, attempt_id, chosen.node)
        node_name = chosen.node.facts.name
        size = requirements.nominal
        requests = requirements.requests_at(self._parameters.overcommit_percent)
        pod = PodAllocation(_uid(attempt_id), attempt_id, node_name, size, requests, namespace=requirements.namespace)
        self._fleet.ledger.create_answered(pod, 1)
        self._fleet.ledger.pod_observed(pod)
        return ReplayedPod(attempt_id, node_name, size, requests)

    def end(self, pod: ReplayedPod) -> None:
        self._fleet.ledger.pod_ended(_uid(pod.attempt_id), pod.attempt_id, pod.node_name)

    def set_cordoned(self, node_name: str, *, cordoned: bool) -> None:
        self._fleet.observe_node(replace(self._fleet.nodes[node_name].facts, cordoned=cordoned))

    def report(
        self,
        node_name: str,
        pods: Iterable[ReplayedPod],
        now_s: int,
        *,
        used_millicores: int,
        sandbox_memory: Mapping[str, int],
        sandbox_cpu: Mapping[str, int] | None = None,
    ) -> None:
        sizes = {pod.attempt_id: pod.size for pod in pods}
        allocated_millicores = sum(size.cpu_millicores for size in sizes.values())
        allocated_bytes = sum(size.memory_bytes for size in sizes.values())
        report = Report(
            history=node_name,
            epoch=1,
            sequence=now_s,
            node_uid=node_name,
            interval_seconds=REPORT_SECONDS,
            allocated=Resources(allocated_millicores, allocated_bytes),
            used=Resources(used_millicores, sum(sandbox_memory.values())),
            sandboxes=sizes,
            sandbox_memory=sandbox_memory,
            sandbox_cpu=sandbox_cpu,
        )
        self._fleet.accept_report(report, now_s)


def _uid(attempt_id: str) -> str:
    return f"pod {attempt_id}"


class PodPlacer:
    """Takes the least allocated of all nodes that fit a Pod's requests. It knows nothing of usage."""

    def __init__(self, nodes: Mapping[str, Allocatable], rng: Random) -> None:
        self._nodes = nodes
        self._rng = rng
        self._attempt_ids = map(str, count())
        self._millicores = dict.fromkeys(nodes, 0)
        self._bytes = dict.fromkeys(nodes, 0)
        self._pods = dict.fromkeys(nodes, 0)

    def place(self, requirements: Requirements, _now_s: int) -> ReplayedPod | None:
        requests = requirements.requests
        scored = []
        for name, allocatable in self._nodes.items():
            cpu_ratio = (self._millicores[name] + requests.cpu_millicores) / allocatable.cpu_millicores
            memory_ratio = (self._bytes[name] + requests.memory_bytes) / allocatable.memory_bytes
            if cpu_ratio <= 1 and memory_ratio <= 1 and self._pods[name] < allocatable.pods:
                scored.append((cpu_ratio + memory_ratio, self._rng.random(), name))
        if not scored:
            return None
        *_, best = min(scored)
        pod = ReplayedPod(next(self._attempt_ids), best, requirements.nominal, requests)
        self._count(pod, 1)
        return pod

    def end(self, pod: ReplayedPod) -> None:
        self._count(pod, -1)

    def _count(self, pod: ReplayedPod, sign: int) -> None:
        self._millicores[pod.node_name] += sign * pod.requests.cpu_millicores
        self._bytes[pod.node_name] += sign * pod.requests.memory_bytes
        self._pods[pod.node_name] += sign
