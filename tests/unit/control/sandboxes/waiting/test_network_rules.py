"""Tests that a change of a namespace's network labels reaches every Sandbox in its queues."""

import asyncio

import msgspec
import pytest

from sandberth.control.settings import Settings
from sandberth.kube.names import Network, PlacedReason
from sandberth.kube.resources.network import NamespaceFacts, build_policy, decode_policy
from tests.support.virtualcluster import a_spec, virtual_cluster
from tests.support.virtualtime import in_virtual_time


def label_namespace(cluster, version, *, allows_internet):
    facts = NamespaceFacts("uid", "team", version, Network.OPEN, allows_internet, is_terminating=False)
    cluster.leader.state.networks.namespaces.observe(facts)


def add_policies(cluster):
    networks = cluster.leader.state.networks
    networks.why_unreadable = lambda: ""
    for name, spec in networks.specs.items():
        policy = build_policy("team", name, spec)
        policy["metadata"] |= {"uid": name, "resourceVersion": "1"}
        networks.policies[name].observe(decode_policy(msgspec.json.encode(policy)))


def reasons(cluster):
    return [seen.waiting_reason for seen in cluster.leader.state.stores.sandboxes]


@pytest.mark.parametrize(
    ("cpu", "reason"), [("100", PlacedReason.NO_ELIGIBLE_NODE), ("1", PlacedReason.QUOTA_EXCEEDED)]
)
@in_virtual_time
async def test_withdrawn_internet_shows_at_once_for_every_queued_sandbox_that_needs_it(cpu, reason):
    async with virtual_cluster(settings=Settings(trust_network_policies=True)) as cluster:
        cluster.add_node("a")
        cluster.api.quotas["team"] = 0
        add_policies(cluster)
        label_namespace(cluster, 1, allows_internet=True)
        await asyncio.sleep(2)
        for number, network in enumerate(["Internet", "Open", "Internet", "Internet", "Isolated"]):
            cluster.submit("team", f"box-{number}", a_spec(cpu) | {"network": network})
        await asyncio.sleep(200)
        assert set(reasons(cluster)) == {reason}
        written = []
        cluster.api.watchers.append(lambda path, *_: written.append(path))

        label_namespace(cluster, 2, allows_internet=False)
        await asyncio.sleep(1)

        refused = PlacedReason.INTERNET_NOT_ALLOWED
        assert reasons(cluster) == [refused, reason, refused, refused, reason]
        assert not any(path.endswith("box-4") for path in written)
