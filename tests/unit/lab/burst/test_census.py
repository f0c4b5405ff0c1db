import asyncio
import json
from typing import Any, cast

import pytest

from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError
from sandberth.lab.burst.census import take_census


class FakeClient:
    """An API client that lists the given nodes and returns 404 for every other resource."""

    def __init__(self, *nodes: dict[str, Any]) -> None:
        self.nodes = nodes

    async def list(self, path: str, _params: Any, **_options) -> bytes:
        if path != "/api/v1/nodes":
            raise ApiError(404, "NotFound", "not served")
        return json.dumps({"metadata": {}, "items": self.nodes}).encode()


def a_node(name: str, *, ready: str = "True", **spec: Any) -> dict[str, Any]:
    return {
        "metadata": {"name": name, "uid": name, "resourceVersion": "1", "labels": {"pool": name[0]}},
        "spec": spec,
        "status": {"allocatable": {"cpu": "4"}, "conditions": [{"type": "Ready", "status": ready}]},
    }


def a_taint(effect: str) -> dict[str, Any]:
    return {"taints": [{"key": "node-role.kubernetes.io/control-plane", "effect": effect}]}


@pytest.mark.parametrize(("labels", "names"), [({}, {"a1", "a2", "b1"}), ({"pool": "a"}, {"a1", "a2"})])
def test_bench_counts_only_schedulable_ready_nodes_that_match_the_node_selector(
    labels: dict[str, str], names: set[str]
) -> None:
    client = FakeClient(
        a_node("a1"),
        a_node("a2", **a_taint("PreferNoSchedule")),
        a_node("a3", **a_taint("NoSchedule")),
        a_node("a4", **a_taint("NoExecute")),
        a_node("a5", unschedulable=True),
        a_node("a6", ready="False"),
        a_node("b1"),
    )

    census, _ = asyncio.run(take_census(cast("Client", client), labels))

    assert census is not None
    assert census.nodes == dict.fromkeys(names, 4000)
