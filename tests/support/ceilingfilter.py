"""Runs the extender with `--ceilings` on nodes of 16 CPUs and 64Gi, and plays kube-scheduler and the reporters."""

import json
from collections import Counter
from dataclasses import replace
from itertools import count
from types import SimpleNamespace

from sandberth.control.extender.filter import CeilingFilter
from sandberth.control.extender.protocol import decode_request
from sandberth.control.extender.waiters import Waiters
from sandberth.control.extender.waking import Waker
from tests.support.builders import GIB, a_fleet, a_node, a_report, a_size, an_allocatable
from tests.support.extender import Extender, a_pod, body

SIZE = an_allocatable(cpu_millicores=16_000, memory_bytes=64 * GIB, pods=500)


def sized(requests=None, limits=None):
    return {"containers": [{"name": "main", "resources": {"requests": requests or {}, "limits": limits or {}}}]}


CI = sized({"cpu": "100m", "memory": "512Mi"}, {"memory": "8Gi"})


class FilteredCluster(Extender):
    def __init__(self, nodes="ab", **flags):
        super().__init__(a_fleet(*(a_node(name, allocatable=SIZE) for name in nodes)), ceilings=True, **flags)
        self.nodes = nodes
        self.pods = {}
        self.woken = []
        self.refuses = lambda _name: None  # Returns the error with which the API server answers a patch.
        self._versions = count(100)
        self.state.api = SimpleNamespace(client=SimpleNamespace(patch=self._patch))
        self.waiters = Waiters(self.state)
        self.filter = CeilingFilter(self.state, self.scorer, self.waiters)
        self.waker = Waker(self.state, self.scorer, self.waiters)

    def store(self, pod):
        """Show a new version of a Pod to the extender."""
        pod["metadata"]["resourceVersion"] = str(next(self._versions))
        self.pods[pod["metadata"]["name"]] = pod
        self.show(pod)

    def create(self, name, **spec):
        pod = a_pod(name, **spec)
        pod["metadata"]["creationTimestamp"] = f"2030-01-01T00:{len(self.pods) // 60:02}:{len(self.pods) % 60:02}Z"
        self.store(pod)
        return pod

    def delete(self, name):
        self.show(self.pods.pop(name), deleted=True)

    def response(self, pod, nodes=None):
        _, response = self.filter.filter(decode_request(body(pod, nodes or self.nodes)))
        return json.loads(response)

    def schedule(self, name, nodes=None):
        """Do as kube-scheduler does: bind the Pod and return its node, or write the reasons into its condition."""
        pod = self.pods[name]
        response = self.response(pod, nodes)
        if response["NodeNames"]:
            (node,) = response["NodeNames"]
            pod["spec"]["nodeName"] = node
            pod["status"] = {"phase": "Running"}
            self.store(pod)
            return node
        reasons = Counter(response["FailedAndUnresolvableNodes"].values())
        self.mark_unschedulable(name, ", ".join(f"{number} {reason}" for reason, number in reasons.items()))
        return None

    def mark_unschedulable(self, name, reasons):
        condition = {"type": "PodScheduled", "status": "False", "message": f"0/2 nodes are available: {reasons}."}
        self.pods[name]["status"] = {"phase": "Pending", "conditions": [condition]}
        self.store(self.pods[name])

    def start(self, name, nodes=None, **spec):
        self.create(name, **spec)
        return self.schedule(name, nodes)

    def burst(self, number, **spec):
        """Start Pods, and return how many of them each node has got."""
        nodes = Counter(self.start(f"pod-{next(self._versions)}", **spec) for _ in range(number))
        return [nodes[name] for name in self.nodes]

    def report(self, *hidden_gib, each_gib=0, each_cpu=0):
        """Report this much memory beside the Pods of each node, and this usage for each Pod."""
        for name, hidden in zip(self.nodes, hidden_gib or [0] * len(self.nodes), strict=True):
            account = self.state.fleet.by_name(name).account
            uids = [uid for uid, pod in self.pods.items() if pod["spec"].get("nodeName") == name]
            used = a_size(each_cpu * len(uids), int((hidden + each_gib * len(uids)) * GIB))
            report = a_report(
                account.node_uid, account.report.sequence + 1, used=used, sandbox_memory={}, sandbox_cpu={}
            )
            samples = {"pod_memory": dict.fromkeys(uids, int(each_gib * GIB)), "pod_cpu": dict.fromkeys(uids, each_cpu)}
            self.state.fleet.accept_report(replace(report, pods=len(uids), **samples), self.now_s)

    def teach(self, each_gib=0, each_cpu=0, **spec):
        """Let a Pod on each node use this much, and end."""
        for node in self.nodes:
            self.start(f"teacher-{node}", node, **spec)
        self.report(each_gib=each_gib, each_cpu=each_cpu)
        for node in self.nodes:
            self.delete(f"teacher-{node}")
        self.report()

    async def _patch(self, path, _body):
        name = path.removesuffix("/status").rpartition("/")[2]
        if error := self.refuses(name):
            raise error
        self.woken.append(name)
        self.store(self.pods[name])
