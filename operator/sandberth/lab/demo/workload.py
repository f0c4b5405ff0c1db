"""The demo's Sandboxes and foreign Pods, and the check that each Sandbox ended up with one running Pod."""

import random
from collections import defaultdict
from collections.abc import Iterable
from itertools import groupby

from sandberth.core.quantity import format_cpu
from sandberth.lab.burst.recorder import SeenObject, SeenPod
from sandberth.lab.burst.resources import Body, pod, sandbox
from sandberth.lab.demo.parameters import DemoParameters

NAMESPACE = "demo"
FOREIGN_NAMESPACE = "demo-others"


def demo_sandbox(name: str) -> Body:
    resources = {"cpu": "1", "memory": "1Gi"}
    return sandbox(name, {"image": "busybox:1.36", "command": ["sleep", "infinity"], "resources": resources})


def between_reports(parameters: DemoParameters) -> list[list[int]]:
    """Return the numbers of a burst's Sandboxes, split where the nodes would report if the burst kept its rate."""
    per_interval = parameters.rate * parameters.interval_seconds
    return [list(numbers) for _, numbers in groupby(range(parameters.count), lambda number: number // per_interval)]


def foreign_pods(parameters: DemoParameters) -> dict[str, Body]:
    """Return a Pod of random size for each node, by name."""
    rng = random.Random(parameters.seed)
    pods = {}
    for number in range(parameters.nodes):
        requests = {"cpu": format_cpu(rng.randint(0, parameters.foreign_millicores))}
        containers = [{"name": "main", "image": "foreign", "resources": {"requests": requests}}]
        spec = {"nodeName": f"node-{number}", "automountServiceAccountToken": False, "containers": containers}
        pods[f"other-{number}"] = pod(f"other-{number}", spec)
    return pods


def faults(sandboxes: Iterable[SeenObject], pods: Iterable[SeenPod]) -> tuple[str, ...]:
    by_owner: defaultdict[str, list[SeenPod]] = defaultdict(list)
    for each in pods:
        for uid in each.owners:
            by_owner[uid].append(each)
    lost = []
    doubled = []
    elsewhere = []
    for seen in sandboxes:
        own = by_owner.pop(seen.uid, [])
        if len(own) > 1:
            doubled.append(seen.name)
        elif not own or not own[0].running:
            lost.append(seen.name)
        elif own[0].node != (seen.status or {}).get("nodeName"):
            elsewhere.append(seen.name)
    found = {
        "without a running Pod": lost,
        "with more than one Pod": doubled,
        "on another node than the status names": elsewhere,
        "without a Sandbox": [each.name for left in by_owner.values() for each in left],
    }
    return tuple(f"{len(these)} {what}, {min(these)} first" for what, these in found.items() if these)
