"""Tests when the status of a NodeCapacity is written."""

from collections import Counter

from sandberth.control.cache.cluster import State
from sandberth.control.nodes.statuswriter import TICK_SECONDS, NodeStatusWriter
from sandberth.control.settings import Settings
from sandberth.control.telemetry.metrics import Metrics
from sandberth.kube.api.errors import ApiError
from tests.support.builders import a_node


class Cluster:
    """Simulates ten nodes with a fake clock that the test advances."""

    def __init__(self):
        self.now_s = 0.0
        self.backlog = 0
        self.errors = []
        self.outdated = set()
        self.writes = Counter()
        state = State(Settings(), None, Metrics(), now_s=lambda: self.now_s)
        for number in range(10):
            state.fleet.observe_node(a_node(f"node-{number}"))
        self.uids = list(state.fleet.nodes)
        self.writer = NodeStatusWriter(state, self, lambda: self.backlog)

    async def write_status(self, node, _):
        if node.facts.uid not in self.outdated:
            return False
        if self.errors:
            raise self.errors.pop()
        self.outdated.remove(node.facts.uid)
        self.writes[node.facts.uid] += 1
        return True

    async def run(self, seconds, pods_on=()):
        for _ in range(round(seconds / TICK_SECONDS)):
            self.now_s += TICK_SECONDS
            for uid in pods_on:
                self.outdated.add(uid)
                self.writer.mark_load_changed(uid, pod_added_or_removed=True)
            await self.writer.tick()


async def test_nodecapacity_status_is_updated_promptly_if_only_one_pod_on_the_node_changes():
    cluster = Cluster()

    await cluster.run(2 * TICK_SECONDS, pods_on=cluster.uids[:1])

    assert cluster.writes == {cluster.uids[0]: 2}


async def test_nodecapacity_status_is_written_every_ten_seconds_during_a_burst_and_once_afterwards():
    cluster = Cluster()

    await cluster.run(25, pods_on=cluster.uids * 3)
    assert set(cluster.writes.values()) == {2, 3}

    await cluster.run(4)
    assert cluster.outdated == set()


async def test_backlog_of_sandboxes_delays_nodecapacity_status_writes_by_at_most_thirty_seconds():
    cluster = Cluster()
    cluster.backlog = 100

    await cluster.run(29, pods_on=cluster.uids * 3)
    assert not cluster.writes

    await cluster.run(11, pods_on=cluster.uids * 3)
    assert len(cluster.writes) == 10


async def test_operator_retries_a_conflicting_nodecapacity_status_write_even_during_a_burst_of_sandboxes():
    cluster = Cluster()
    cluster.backlog = 100
    cluster.errors = [ApiError(409, "Conflict", "modified")]

    cluster.writer.mark_changed(cluster.uids[0])
    await cluster.run(2 * TICK_SECONDS, pods_on=cluster.uids * 3)

    assert cluster.writes == {cluster.uids[0]: 1}
