"""A NodeCapacity is recreated only after the API server confirms that the cached Node still exists."""

import pytest

from sandberth.control.nodes.capacities import Capacities
from sandberth.kube import names
from sandberth.kube.api.paths import node_path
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
