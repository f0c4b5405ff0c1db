"""Tests that each Node has its own NodeCapacity, and which changes lead to a new status."""

import asyncio
import logging
from itertools import pairwise
from unittest.mock import AsyncMock, Mock, call, create_autospec

import pytest

from sandberth.control.nodes.fullnodes import FullNodes
from sandberth.control.nodes.statuswriter import NodeStatusWriter
from sandberth.control.nodes.stuckpods import StuckPods
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import capacity_path, node_path
from tests.support.events import posted_events
from tests.support.kopfhandlers import kopf_handlers
from tests.support.virtualtime import in_virtual_time
from tests.unit.control.nodes.node_harness import NodeHarness, remembered_by
from tests.unit.pods import a_pod

BUSY = ApiError(500, "InternalError", "etcd is slow")


def owner_of(capacity):
    (owner,) = capacity["metadata"]["ownerReferences"]
    return owner["uid"]


@in_virtual_time
async def test_new_node_gets_a_nodecapacity_that_it_owns():
    async with NodeHarness().leading() as harness:
        uid = await harness.add_node()

    capacity = harness.capacity()
    assert (capacity["apiVersion"], capacity["kind"]) == ("sandberth.dev/v1alpha1", "NodeCapacity")
    assert capacity["metadata"]["ownerReferences"] == [{"apiVersion": "v1", "kind": "Node", "name": "a", "uid": uid}]
    assert capacity["spec"] == {}
    assert capacity["status"]["view"]["sandboxes"] == 0
    assert len(harness.api.creates_s) == 1


@in_virtual_time
async def test_standby_queues_nothing_and_creates_the_missing_nodecapacities_once_it_leads():
    harness = NodeHarness()
    uid = await harness.add_node()
    assert len(harness.controller.capacities.queue) == 0

    async with harness.leading():
        await asyncio.sleep(1)

    assert owner_of(harness.capacity()) == uid


@in_virtual_time
async def test_deleted_nodecapacity_is_created_again():
    async with NodeHarness().leading() as harness:
        uid = await harness.add_node()

        for _ in range(2):
            harness.api.remove(capacity_path("a"))
            await asyncio.sleep(1)

            assert owner_of(harness.capacity()) == uid
            assert "view" in harness.capacity()["status"]


@in_virtual_time
async def test_each_deletion_of_a_nodecapacity_with_settings_gives_one_warning():
    async with NodeHarness().leading() as harness:
        uid = await harness.add_node()

        for _ in range(2):
            await harness.set_settings(maxSandboxes=3, unschedulable=True)
            harness.api.remove(capacity_path("a"))
            await asyncio.sleep(1)
            harness.controller.resync()
            await asyncio.sleep(1)

        first, second = await posted_events(harness.state)

    assert first["involvedObject"] == {"apiVersion": "v1", "kind": "Node", "name": "a", "uid": uid}
    assert (first["metadata"]["namespace"], first["count"], second["count"]) == ("default", 1, 1)
    assert first["message"] == (
        "its NodeCapacity was deleted, which has reset maxSandboxes, unschedulable; to undo that: "
        """kubectl patch nodecapacity a --type merge -p '{"spec": {"maxSandboxes": 3, "unschedulable": true}}'"""
    )


@in_virtual_time
async def test_lost_settings_are_reported_even_if_the_successor_is_deleted_too():
    async with NodeHarness().leading() as harness:
        await harness.add_node()
        await harness.set_settings(unschedulable=True)
        get = harness.api.get

        async def delete_during_the_read(path):
            harness.api.remove(capacity_path("a"))
            await asyncio.sleep(0.1)
            return await get(path)

        harness.api.get = delete_during_the_read
        harness.api.remove(capacity_path("a"))
        await asyncio.sleep(1)

        assert [event["reason"] for event in await posted_events(harness.state)] == ["NodeSettingsLost"]


@in_virtual_time
async def test_new_leader_does_not_warn_of_settings_that_were_lost_under_its_predecessor():
    harness = NodeHarness()
    harness.store_capacity(await harness.add_node(), unschedulable=True)
    harness.api.remove(capacity_path("a"))
    await asyncio.sleep(1)

    async with harness.leading():
        await asyncio.sleep(1)

        assert await posted_events(harness.state) == []


@in_virtual_time
async def test_removing_a_setting_is_no_loss_to_warn_of():
    async with NodeHarness().leading() as harness:
        await harness.add_node()
        await harness.set_settings(unschedulable=True)
        await harness.set_settings()

        harness.controller.resync()
        await asyncio.sleep(1)

        assert await posted_events(harness.state) == []


@in_virtual_time
async def test_nodecapacity_that_is_restored_with_another_owner_is_replaced():
    async with NodeHarness().leading() as harness:
        uid = await harness.add_node()
        harness.capacity()["metadata"]["ownerReferences"][0]["uid"] = "former-node"

        await harness.set_settings()

    assert owner_of(harness.capacity()) == uid


@pytest.mark.parametrize(("is_ours", "creates"), [(True, 1), (False, 2)])
@in_virtual_time
async def test_nodecapacity_that_the_cache_has_missed_is_kept_only_if_its_node_owns_it(is_ours, creates):
    harness = NodeHarness()
    uid = await harness.add_node()
    harness.stop_watching()
    harness.store_capacity(uid if is_ours else "former-node")

    async with harness.leading():
        await asyncio.sleep(1)

    assert len(harness.api.creates_s) == creates
    assert owner_of(harness.capacity()) == uid
    assert harness.state.stores.capacities.by_name("", "a").owner_node_uid == uid


@pytest.mark.parametrize(
    ("error", "failure"),
    [(BUSY, "busy"), (ApiError(409, "AlreadyExists", "but it is gone by the next read"), "refused")],
)
@in_virtual_time
async def test_failed_create_is_logged_counted_and_repeated(error, failure, caplog):
    caplog.set_level(logging.INFO)
    async with NodeHarness().leading() as harness:
        harness.api.refusals = [error]
        uid = await harness.add_node()
        await asyncio.sleep(1)

    assert owner_of(harness.capacity()) == uid
    assert caplog.messages == [f"NodeCapacity a: {error}; retrying."]
    assert harness.state.metrics.retries.labels("nodecapacity", failure)._value.get() == 1


@in_virtual_time
async def test_backoff_of_failed_creates_doubles_and_starts_anew_after_a_success():
    harness = NodeHarness()
    await harness.add_node()

    async with harness.leading():
        for _ in range(2):
            harness.api.refusals = [BUSY] * 3
            harness.api.creates_s.clear()
            harness.api.remove(capacity_path("a"))
            await asyncio.sleep(3)

            pauses = [later - earlier for earlier, later in pairwise(harness.api.creates_s)]
            assert pauses == pytest.approx([0.25, 0.5, 1], rel=0.25)


@in_virtual_time
async def test_throttled_create_sends_nothing_more_for_as_long_as_the_api_server_asks():
    async with NodeHarness().leading() as harness:
        harness.api.get = AsyncMock(wraps=harness.api.get)
        harness.api.refusals = [ApiError(429, "TooManyRequests", "", retry_after_seconds=5)]
        await harness.add_node()
        await asyncio.sleep(6)

    first_s, second_s = harness.api.creates_s
    assert second_s - first_s >= 5
    harness.api.get.assert_not_called()


@in_virtual_time
async def test_nodecapacity_of_a_former_node_is_replaced_as_soon_as_a_finalizer_lets_it_go():
    harness = NodeHarness()
    uid = await harness.add_node()
    harness.store_capacity("former-node")
    await asyncio.sleep(1)
    harness.api.delete_capacity = AsyncMock()

    async with harness.leading():
        await asyncio.sleep(1.5)
        harness.api.remove(capacity_path("a"))
        await asyncio.sleep(0.3)

        assert owner_of(harness.capacity()) == uid
        harness.api.delete_capacity.assert_awaited_once()


@in_virtual_time
async def test_only_a_new_node_or_a_nodecapacity_of_another_owner_is_queued():
    harness = NodeHarness()
    harness.controller.resync()
    queued = harness.controller.capacities.queue.add = Mock()

    uid = await harness.add_node()
    harness.store_capacity("former-node")
    await asyncio.sleep(1)
    assert queued.call_count == 2

    harness.capacity()["metadata"]["ownerReferences"][0]["uid"] = uid
    await harness.set_settings()
    harness.api.store(node_path("a"), harness.api.objects[node_path("a")] | {"spec": {"unschedulable": True}})
    await asyncio.sleep(1)
    assert queued.call_count == 2


@in_virtual_time
async def test_creates_for_many_new_nodes_go_out_eight_at_a_time():
    harness = NodeHarness()
    for number in range(12):
        harness.store_node(f"node-{number}")
    await asyncio.sleep(1)

    async with harness.leading():
        await asyncio.sleep(0.005)
        assert len(harness.api.creates_s) == 8
        await asyncio.sleep(1)
        assert len(harness.api.creates_s) == 12


@pytest.mark.parametrize("creates_fail", [False, True])
@in_virtual_time
async def test_deleted_node_gets_no_new_nodecapacity_and_is_forgotten(creates_fail):
    async with NodeHarness().leading() as harness:
        uid = await harness.add_node()
        await harness.set_settings(unschedulable=True)
        if creates_fail:
            harness.api.refusals = [BUSY] * 100
            harness.api.remove(capacity_path("a"))
            await asyncio.sleep(1)

        harness.api.remove(node_path("a"))
        harness.api.remove(capacity_path("a"))
        await asyncio.sleep(3)

    assert harness.capacity() is None
    assert uid not in remembered_by(harness.controller)
    assert "'a'" not in remembered_by(harness.controller)


@in_virtual_time
async def test_each_overcommitment_that_looks_like_a_factor_gives_one_warning_on_the_nodecapacity():
    async with NodeHarness().leading() as harness:
        await harness.add_node()
        for sequence, percent in enumerate((4, 8, 400), start=1):
            await harness.set_settings(overcommitPercent=percent)
            await harness.report(sequence)

        first, second = await posted_events(harness.state)

    about = {"apiVersion": "sandberth.dev/v1alpha1", "kind": "NodeCapacity", "name": "a"}
    assert first["involvedObject"] == about | {"uid": harness.capacity()["metadata"]["uid"]}
    assert (first["metadata"]["namespace"], first["reason"], first["count"]) == ("default", "LowOvercommit", 1)
    assert first["message"].startswith("spec.overcommitPercent=4 is in percent")
    assert second["message"].startswith("spec.overcommitPercent=8 is in percent")


@in_virtual_time
async def test_warnings_beyond_the_rate_limit_are_counted():
    async with NodeHarness().leading() as harness:
        await harness.add_node()
        for percent in range(1, 20):
            await harness.set_settings(overcommitPercent=percent)
            harness.api.remove(capacity_path("a"))
            await asyncio.sleep(0.5)

    for reason in ("LowOvercommit", "NodeSettingsLost"):
        assert harness.state.metrics.events.labels(reason, "left-out")._value.get() > 0


def spy_on_status_writer(harness):
    harness.controller._status_writer = create_autospec(NodeStatusWriter, instance=True)
    return harness.controller._status_writer


@in_virtual_time
async def test_new_settings_new_flags_and_a_first_report_are_urgent_but_a_later_report_is_not():
    async with NodeHarness().leading() as harness:
        uid = await harness.add_node()
        writer = spy_on_status_writer(harness)

        await harness.set_settings()  # This changes nothing.
        await harness.set_settings(maxSandboxes=3)
        harness.replica.handlers.notify_flags_change()
        await harness.report(1)
        await harness.report(2)

    assert writer.mock_calls == [call.mark_changed(uid)] * 3 + [call.mark_reported(uid)]


@in_virtual_time
async def test_only_the_leader_follows_pods_and_it_tells_a_change_from_an_arrival_or_a_removal():
    harness = NodeHarness()
    uid = await harness.add_node()
    writer = spy_on_status_writer(harness)
    pods = harness.state.stores.pods
    pods.observe(a_pod(uid="on-standby", name="on-standby", node_name="a"))

    harness.controller.resync()
    pods.observe(a_pod(uid="elsewhere", name="elsewhere", node_name="unknown"))
    pods.observe(a_pod(node_name="a", resource_version=8))
    pods.observe(a_pod(node_name="a", resource_version=9))
    pods.observe(a_pod(node_name="a", resource_version=10), deleted=True)

    assert writer.mock_calls == [call.mark_pod_changed(uid, is_added_or_removed=each) for each in (True, False, True)]
    assert pods.listener_errors == 0


@pytest.mark.parametrize("part", [NodeStatusWriter, StuckPods, FullNodes])
@in_virtual_time
async def test_each_part_runs_until_the_controller_is_closed(part, monkeypatch):
    tasks = []

    async def run(_):
        tasks.append(asyncio.current_task())
        await asyncio.Event().wait()

    monkeypatch.setattr(part, "run", run)

    async with NodeHarness().leading():
        await asyncio.sleep(1)
        assert [task.done() for task in tasks] == [False]

    assert tasks[0].cancelled()


@pytest.mark.parametrize("resource", [("", "v1", "nodes"), ("sandberth.dev", "v1alpha1", "nodecapacities")])
async def test_kopf_events_are_counted_and_reach_the_cache(resource):
    harness = NodeHarness()
    handle = kopf_handlers(harness.controller.register)[resource]
    stores = harness.state.stores
    sizes = []

    for version, kind in enumerate(("ADDED", "MODIFIED", "DELETED"), start=1):
        body = {"metadata": {"name": "a", "uid": "uid", "resourceVersion": str(version)}}
        await handle(event={"type": kind, "object": body}, logger=Mock())
        sizes.append(len(stores.by_resource[resource[-1]]))

    assert sizes == [1, 1, 0]
    assert stores.event_counts == {resource[-1]: 3}
