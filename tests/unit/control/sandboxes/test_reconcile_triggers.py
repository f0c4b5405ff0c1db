"""Tests which changes of Pods, nodes and Sandboxes queue a Sandbox for a reconcile."""

import pytest

from sandberth.control.cache.eventhandlers import NodeChange
from tests.support.builders import a_fleet, a_node
from tests.unit.fake_api import Harness


@pytest.fixture
async def harness():
    """Return a leading operator with an empty queue, whose Sandbox has a Pod on node-a."""
    harness = Harness(a_fleet(a_node("node-a"), a_node("node-b", cordoned=True)))
    harness.reconciler.resync()
    await harness.step(harness.apply(), times=2)
    assert len(harness.reconciler.queue) == 0
    return harness


async def test_sandbox_is_queued_for_a_reconcile_if_its_pod_loses_the_owner_reference(harness):
    del harness.pod()["metadata"]["ownerReferences"]

    harness.set_pod_status()

    assert len(harness.reconciler.queue) == 1


@pytest.mark.parametrize(("name", "queued"), [("node-a", 1), ("node-b", 0)])
async def test_change_of_node_readiness_queues_only_the_sandboxes_on_that_node(harness, name, queued):
    node = harness.state.fleet.by_name(name)

    harness.reconciler._triggers.handle_node_change(NodeChange(node, is_new=False, readiness_changed=True))

    assert len(harness.reconciler.queue) == queued


async def test_lifetime_metric_ignores_a_deleted_sandbox_that_has_no_start_time(harness):
    harness.put_sandbox(harness.sandbox() | {"status": {"phase": "Running"}})
    harness.reconciler.queue._lanes.clear()
    harness.reconciler.queue._queued.clear()

    harness.delete()

    samples = [sample for metric in harness.state.metrics.lifetime_seconds.collect() for sample in metric.samples]
    assert sum(sample.value for sample in samples if sample.name.endswith("_count")) == 0
    assert len(harness.reconciler.queue) == 1
