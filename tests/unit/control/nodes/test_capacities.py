"""Tests when a NodeCapacity is recreated, and when its node counts as saturated."""

import pytest

from sandberth.control.nodes.capacities import Capacities, is_cpu_saturated
from sandberth.kube import names
from sandberth.kube.api.paths import node_path
from tests.support.builders import GIB, NOW_S, a_fleet, a_node, a_pod, a_report, a_size, an_allocatable
from tests.unit.fake_api import Harness, Object


class CapacityApi:
    """A fake API that returns one Node and records the writes to its NodeCapacity."""

    def __init__(self, node_uid: str | None) -> None:
        self.node_uid = node_uid
        self.calls: list[str] = []

    async def get(self, path: str) -> Object | None:
        assert path == node_path("node-a")
        return None if self.node_uid is None else {"metadata": {"uid": self.node_uid}}

    async def delete_capacity(self, _: str, uid: str) -> bool:
        self.calls.append(f"delete {uid}")
        return True

    async def create_capacity(self, body: Object) -> Object:
        self.calls.append("create")
        return {**body, "metadata": {**body["metadata"], "uid": "made", "resourceVersion": "9"}}


@pytest.mark.parametrize(
    ("node_uid", "expected"),
    [
        pytest.param("ours", ["delete of-another-node", "create"], id="the Node is the one that we know"),
        pytest.param("another", [], id="the Node has been recreated"),
        pytest.param(None, [], id="the Node is gone"),
    ],
)
async def test_nodecapacity_with_the_wrong_owner_is_recreated_only_if_the_api_server_confirms_the_node_uid(
    node_uid: str | None, expected: list[str]
) -> None:
    harness = Harness()
    node = harness.state.fleet.by_name("node-a")
    assert node is not None
    api = CapacityApi(node.facts.uid if node_uid == "ours" else node_uid)
    harness.state.api = api
    owner = {"apiVersion": "v1", "kind": "Node", "name": "node-a", "uid": "another"}
    metadata = {"name": "node-a", "uid": "of-another-node", "resourceVersion": "5", "ownerReferences": [owner]}
    body = {"apiVersion": names.API_VERSION, "kind": names.NODECAPACITY_KIND, "metadata": metadata, "spec": {}}
    harness.state.stores.observe_capacity(body)

    await Capacities(harness.state).ensure("node-a")

    assert api.calls == expected


@pytest.mark.parametrize(
    ("size", "used", "age_seconds", "expected"),
    [
        pytest.param(8000, 3900, 0, True, id="overcommitted and busy"),
        pytest.param(8000, 3600, 0, False, id="some CPU is idle"),
        pytest.param(4000, 4000, 0, False, id="not overcommitted"),
        pytest.param(8000, 3900, 100, False, id="old report"),
    ],
)
def test_node_is_saturated_only_if_it_is_overcommitted_and_known_to_be_busy(size, used, age_seconds, expected):
    fleet = a_fleet(a_node(allocatable=an_allocatable(cpu_millicores=4000)))
    fleet.ledger.pod_observed(a_pod(nominal=a_size(size, GIB)))
    fleet.accept_report(a_report(sequence=2, used=a_size(used, GIB)), NOW_S)

    assert is_cpu_saturated(fleet.by_name("node-a").account, NOW_S + age_seconds) is expected
