"""Tests that statuses, the dashboard, the log, `doctor` and `explain` do not pass off an old cause as current."""

import asyncio
import logging
from unittest import mock

import pytest

from sandberth.cli.doctor.checks.waiting import LONG_SECONDS, check_waiting
from sandberth.cli.inspection.analysis.explanation import Explanation, explain
from sandberth.control.dashboard.problems import waiting_problems
from sandberth.control.sandboxes.waiting.waitlog import WaitLog
from sandberth.control.telemetry.causes import cause_of
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import node_path, sandbox_path
from sandberth.kube.resources.objects import utc
from tests.support.doctor import an_installation
from tests.support.virtualcluster import a_spec, now_s, virtual_cluster
from tests.support.virtualsnapshot import empty_snapshot
from tests.support.virtualtime import in_virtual_time

SELECTIVE = a_spec(memory="8Gi") | {"placement": {"nodeSelector": {"disk": "ssd"}}}
LONG_WAIT_SECONDS = LONG_SECONDS + 5


def dashboard(cluster):
    return waiting_problems(cluster.leader.waiting())


def doctor(cluster):
    sandboxes = [body for path, body in cluster.api.objects.items() if "/sandboxes/" in path]
    now = utc(cluster.leader.state.wall_s())
    return [finding.message for finding in check_waiting(an_installation(sandboxes=sandboxes), now)]


VIEWS = pytest.mark.parametrize("view", [dashboard, doctor])


def submit(cluster, count, spec, namespace="team"):
    for number in reversed(range(count)):  # So the oldest is not the first by name.
        cluster.submit(namespace, f"box-{number}", spec)


def reject_by_quota(cluster, name):
    async def reject(_body):
        amounts = "requested: pods=1, used: pods=2, limited: pods=2"
        raise ApiError(403, "Forbidden", f"exceeded quota: {name}, {amounts}")

    cluster.api.dry_run_pod = reject


def add_label(cluster, name):
    node = cluster.api.objects[node_path(name)]
    node["metadata"]["labels"]["disk"] = "ssd"
    cluster.api.store(node_path(name), node)


def status_of(cluster, namespace, name):
    return cluster.api.objects[sandbox_path(namespace, name)]["status"]


def renew(cluster, namespace, name):
    """Change a Sandbox's generation, as keep-alive does."""
    cluster.api.objects[sandbox_path(namespace, name)]["metadata"]["generation"] += 1
    cluster.touch(namespace, name)


async def wait_for_first_quota(cluster):
    cluster.add_node("a")
    reject_by_quota(cluster, "quota-1")
    await asyncio.sleep(1)
    submit(cluster, 12, a_spec())
    await asyncio.sleep(LONG_WAIT_SECONDS)


@VIEWS
@in_virtual_time
async def test_view_names_the_quota_that_has_replaced_a_deleted_one(view):
    async with virtual_cluster() as cluster:
        await wait_for_first_quota(cluster)

        reject_by_quota(cluster, "quota-2")
        await asyncio.sleep(30)

        (line,) = view(cluster)
        assert line.startswith("12 Sandboxes")
        assert "exceeded quota: quota-2" in line
        assert sum("quota-2" in cluster.message_of("team", f"box-{number}") for number in range(12)) == 1


@in_virtual_time
async def test_log_names_a_new_cause_at_once(caplog):
    caplog.set_level(logging.WARNING)
    log = WaitLog()
    async with virtual_cluster() as cluster:
        await wait_for_first_quota(cluster)
        log.update(cluster.leader.waiting(), now_s())

        reject_by_quota(cluster, "quota-2")
        for _ in range(30):
            await asyncio.sleep(1)
            log.update(cluster.leader.waiting(), now_s())

    first, second = caplog.messages
    assert "quota-1" in first
    assert "quota-2" in second


@VIEWS
@in_virtual_time
async def test_view_says_that_the_node_is_full_once_the_selector_matches_it(view):
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        await asyncio.sleep(1)
        submit(cluster, 12, SELECTIVE)
        await asyncio.sleep(LONG_WAIT_SECONDS)

        add_label(cluster, "a")
        await asyncio.sleep(15)

        (line,) = view(cluster)
        assert line.startswith("10 Sandboxes")
        assert "1 InsufficientMemory" in line


@in_virtual_time
async def test_namespace_whose_sandboxes_were_not_checked_again_gets_the_newer_cause_or_a_warning():
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        cluster.add_other_pod("a", memory="15Gi")
        await asyncio.sleep(1)
        submit(cluster, 2, SELECTIVE, "first")
        submit(cluster, 3, SELECTIVE, "second")
        await asyncio.sleep(LONG_WAIT_SECONDS)

        add_label(cluster, "a")
        await asyncio.sleep(15)

        second, first = dashboard(cluster)
        assert "namespace second (NoEligibleNode); like first/box-1: " in second
        assert "1 InsufficientMemory" in first
        assert "1 InsufficientMemory" in second
        second, first = doctor(cluster)
        assert "this may be outdated" in second
        assert "outdated" not in first


@pytest.mark.parametrize("namespace", ["first", "second"])
@in_virtual_time
async def test_sandbox_behind_an_equal_one_gets_the_newer_cause_with_its_renewal_and_no_other_write(namespace):
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        cluster.add_other_pod("a", memory="15Gi")
        await asyncio.sleep(1)
        submit(cluster, 2, SELECTIVE, "first")
        submit(cluster, 2, SELECTIVE, "second")
        await asyncio.sleep(LONG_WAIT_SECONDS)
        add_label(cluster, "a")
        await asyncio.sleep(15)
        writes = cluster.api.put_sandbox_status = mock.AsyncMock(side_effect=cluster.api.put_sandbox_status)

        cluster.touch(namespace, "box-0")
        await asyncio.sleep(15)
        assert writes.call_count == 0
        renew(cluster, namespace, "box-0")
        await asyncio.sleep(15)

        assert writes.call_count == 1
        assert "1 InsufficientMemory" in cluster.message_of(namespace, "box-0")
        assert status_of(cluster, namespace, "box-0")["placement"]["rejected"] == {"InsufficientMemory": 1}


@VIEWS
@in_virtual_time
async def test_view_tells_apart_two_causes_in_one_namespace_but_not_two_sizes(view):
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        await asyncio.sleep(1)
        cluster.submit("team", "giant", a_spec(cpu="900"))
        cluster.submit("team", "small", SELECTIVE | {"resources": {"cpu": "1", "memory": "1Gi"}})
        submit(cluster, 4, SELECTIVE)
        await asyncio.sleep(LONG_WAIT_SECONDS)

        selector, size = view(cluster)

        assert selector.startswith("5 Sandboxes")
        assert "1 NodeSelector" in selector
        assert "request less" not in selector
        assert size.startswith("1 Sandbox ")
        assert "request less CPU" in size


def with_selector(key, value):
    return a_spec() | {"placement": {"nodeSelector": {key: value}}}


def with_affinity(key, value):
    term = {"matchExpressions": [{"key": key, "operator": "In", "values": [value]}]}
    affinity = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}}
    return {"podTemplate": {"spec": {"containers": [{"name": "main", "image": "busybox"}], "affinity": affinity}}}


@VIEWS
@pytest.mark.parametrize("selecting", [with_selector, with_affinity])
@in_virtual_time
async def test_view_tells_a_mistyped_label_from_that_of_a_cordoned_node_and_shows_no_value(view, selecting):
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        cluster.add_node("b")
        add_label(cluster, "b")
        cluster.cordon("b")
        await asyncio.sleep(1)
        cluster.submit("team", "key", selecting("dsik", "ssd"))
        cluster.submit("team", "value", selecting("disk", "sdd"))
        cluster.submit("team", "right", selecting("disk", "ssd"))
        await asyncio.sleep(LONG_WAIT_SECONDS)

        lines = view(cluster)

    assert len(lines) == 3
    text = "\n".join(lines)
    assert "no node matches its selector for dsik" in text
    assert "no node matches its selector for disk" in text
    assert "only unschedulable nodes match its selector for disk: Cordoned" in text
    assert "ssd" not in text


@VIEWS
@pytest.mark.parametrize("is_cordoned", [True, False], ids=["cordoned", "open"])
@in_virtual_time
async def test_view_stops_counting_a_node_once_it_is_deleted(view, is_cordoned):
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        cluster.add_node("b")
        cluster.cordon("b", is_cordoned=is_cordoned)
        await asyncio.sleep(1)
        submit(cluster, 12, SELECTIVE)
        await asyncio.sleep(LONG_WAIT_SECONDS)

        cluster.remove_node("b")
        await asyncio.sleep(1)

        (line,) = view(cluster)
        assert "0 of 1 nodes are eligible: 1 NodeSelectorMismatch;" in line


@in_virtual_time
async def test_burst_of_deleted_nodes_costs_two_writes_for_all_equal_sandboxes():
    async with virtual_cluster() as cluster:
        for number in range(21):
            cluster.add_node(f"node-{number}")
        await asyncio.sleep(1)
        submit(cluster, 12, SELECTIVE)
        await asyncio.sleep(15)
        writes = cluster.api.put_sandbox_status = mock.AsyncMock(side_effect=cluster.api.put_sandbox_status)

        for number in range(20):
            cluster.remove_node(f"node-{number}")
            await asyncio.sleep(0.2)
        await asyncio.sleep(10)

        assert writes.call_count == 2
        assert cluster.message_of("team", "box-11").startswith("0 of 1 nodes")


def mistype_label_in_sandbox(cluster, selecting):
    path = sandbox_path("team", "box")
    cluster.api.objects[path]["spec"] |= selecting("disk", "sdd")
    renew(cluster, "team", "box")


def mistype_label_on_node(cluster, _selecting):
    node = cluster.api.objects[node_path("b")]
    node["metadata"]["labels"]["disk"] = "sdd"
    cluster.api.store(node_path("b"), node)


@pytest.mark.parametrize("mistype", [mistype_label_in_sandbox, mistype_label_on_node])
@pytest.mark.parametrize("selecting", [with_selector, with_affinity])
@in_virtual_time
async def test_label_that_is_edited_into_a_typo_gets_its_remark_although_the_counts_stay(selecting, mistype):
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        cluster.add_node("b")
        cluster.api.objects[node_path("b")]["spec"] = {"taints": [{"key": "storage", "effect": "NoSchedule"}]}
        add_label(cluster, "b")
        await asyncio.sleep(1)
        cluster.submit("team", "box", selecting("disk", "ssd"))
        await asyncio.sleep(15)
        before = cluster.message_of("team", "box")

        mistype(cluster, selecting)
        await asyncio.sleep(1)

        assert cluster.message_of("team", "box") == f"{before}; no node matches its selector for disk"


@in_virtual_time
async def test_standby_quotes_no_message_because_it_cannot_know_which_is_current():
    async with virtual_cluster() as cluster:
        await wait_for_first_quota(cluster)

        (line,) = waiting_problems(cluster.new_replica().waiting())

        assert line == "12 Sandboxes wait in namespace team (QuotaExceeded); only the leader knows the details"


@in_virtual_time
async def test_explain_doubts_a_condition_unless_it_has_checked_the_cause_itself():
    async with virtual_cluster() as cluster:
        await wait_for_first_quota(cluster)
        cluster.submit("other", "selective", SELECTIVE)
        await asyncio.sleep(1)

        for_quota = await explain(empty_snapshot(cluster), "team", "box-0")
        for_node = await explain(empty_snapshot(cluster), "other", "selective")
        without_nodes = Explanation(for_node.sandbox, waits=True, now=None)

        assert for_quota.may_be_outdated
        assert not for_node.may_be_outdated
        assert without_nodes.may_be_outdated


def test_cause_of_a_wait_ignores_the_number_and_order_of_rejected_nodes():
    def cause(counts):
        return cause_of("NoEligibleNode", f"0 of 3 nodes are eligible: {counts}")

    assert cause("2 InsufficientCPU, 1 Cordoned") == cause("2 Cordoned, 1 InsufficientCPU")
    assert cause("2 InsufficientCPU, 1 Cordoned") != cause("3 Cordoned")


def test_cause_of_a_wait_for_quota_has_the_resource_but_not_the_amounts():
    def cause(resource, amount):
        amounts = f"requested: {resource}={amount}, used: {resource}=4, limited: {resource}=4"
        return cause_of("QuotaExceeded", f"exceeded quota: team, {amounts}")

    assert cause("limits.cpu", "1") == cause("limits.cpu", "500m")
    assert cause("limits.cpu", "1") != cause("requests.memory", "1")
