"""Benchmarks a metrics scrape of a large cluster, which blocks the event loop while it runs."""

import asyncio
import ssl
from typing import Any

import pytest

from sandberth.control.cache.cachedsandbox import cached_sandbox
from sandberth.control.leaderelection.leadership import Leadership
from sandberth.control.manager import Operator
from sandberth.control.settings import Settings
from sandberth.kube.api.client import Client
from sandberth.kube.api.kubeconfig import ClusterAccess
from tests.support.builders import a_node, a_pod, a_report, a_size

pytestmark = pytest.mark.bench

NODES = 1_000
SANDBOXES = 10_000


def a_large_operator() -> Operator:
    """Return an operator whose caches hold a large cluster. The node reports list half of the Sandboxes."""
    access = ClusterAccess("https://127.0.0.1:1", tls=ssl.create_default_context())
    client = Client(access)
    leadership = Leadership(uses_election=False)
    operator = Operator(Settings(), access, client, leadership=leadership, lease_client=client)
    state = operator.state
    listed: dict[str, dict[str, Any]] = {}
    for number in range(SANDBOXES):
        listed.setdefault(f"node-{number % NODES}", {})[f"s{number}.1"] = a_size()
    for number in range(NODES):
        name = f"node-{number}"
        state.fleet.observe_node(a_node(name))
        half = dict(list(listed[name].items())[::2])
        state.fleet.accept_report(a_report(f"uid-of-{name}", sandboxes=half, used=a_size()), state.now_s())
    for number in range(SANDBOXES):
        pod = a_pod(f"s{number}.1", pod_uid=f"pod-{number}", node_name=f"node-{number % NODES}")
        state.ledger.pod_observed(pod)
        metadata = {"uid": f"s{number}", "namespace": "team", "name": f"s{number}", "resourceVersion": str(number + 1)}
        body = {"metadata": metadata, "spec": {"image": "busybox"}, "status": {"phase": "Running"}}
        state.stores.sandboxes.observe(cached_sandbox(body))
    return operator


def test_speed_of_rendering_the_operator_metrics_for_a_large_cluster(benchmark: Any) -> None:
    async def make() -> Operator:
        return a_large_operator()

    operator = asyncio.run(make())

    text = benchmark(operator.render_metrics).decode()

    assert f'sandberth_sandboxes{{phase="Running"}} {SANDBOXES}.0' in text
    assert text.count("sandberth_node_accounted_cpu_cores{") == NODES
