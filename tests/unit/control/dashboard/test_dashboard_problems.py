"""Tests what the dashboard says about an outage of the API server, flags, deleted nodes and failing pools."""

import asyncio
import json
from contextlib import asynccontextmanager
from datetime import datetime
from unittest.mock import Mock

import pytest

from sandberth.control.cache.flags import FlagSource
from sandberth.control.dashboard.page import DashboardService
from sandberth.control.dashboard.pagedata import Queues, Readiness
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.api.paths import node_path
from tests.support.flagvalues import a_configmap
from tests.support.virtualcluster import MISSING_IMAGE, a_spec, slower_polls, virtual_cluster
from tests.support.virtualtime import in_virtual_time

REFUSED = Unreachable("GET", "/api/v1/pods", ConnectionRefusedError("nobody listens"))


@asynccontextmanager
async def dashboard(readiness=Readiness):
    """Yield a cluster with one node, and a function that returns the dashboard's snapshot."""
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        answer_reads(cluster)
        leader = cluster.leader
        page = DashboardService(
            leader.state, role=str, leader=str, queues=lambda: Queues(waiting=leader.waiting()), readiness=readiness
        )
        running = asyncio.create_task(page.run())
        await asyncio.sleep(1)
        yield cluster, lambda: json.loads(page.compose())
        running.cancel()


def answer_reads(cluster, error=None):
    async def read(*_, **__):
        if error is not None:
            raise error
        return b'{"metadata": {"resourceVersion": "1"}, "items": []}'

    cluster.api.client.list = read


def set_ready(cluster, name, status):
    node = cluster.api.objects[node_path(name)]
    node["status"]["conditions"] = [{"type": "Ready", "status": status}]
    cluster.api.store(node_path(name), node)


async def interrupt_api_server(cluster, seconds):
    """Fail all reads while node a sends no report, and return once the dashboard has noticed the end."""
    cluster.reporters["a"].cancel()
    answer_reads(cluster, REFUSED)
    await asyncio.sleep(seconds)
    answer_reads(cluster)
    await asyncio.sleep(2)


@in_virtual_time
async def test_outage_is_shown_with_its_cause_and_age_and_blames_no_reporter():
    async with dashboard() as (cluster, snapshot):
        cluster.submit("team", "box", a_spec())
        await asyncio.sleep(20)
        cluster.reporters["a"].cancel()
        answer_reads(cluster, REFUSED)

        await asyncio.sleep(300)

        shown = snapshot()
        assert shown["outage"] == {"cause": str(REFUSED), "ageSeconds": pytest.approx(300, abs=5)}
        assert "reporter" not in json.dumps([shown["problems"], shown["nodes"]])
        assert shown["stale"]["count"] == 0
        assert shown["spread"]["history"][-50:] == [None] * 50


@in_virtual_time
async def test_reporter_is_blamed_only_if_it_stays_silent_for_a_minute_after_an_outage():
    async with dashboard() as (cluster, snapshot):
        cluster.reporters["a"].cancel()
        answer_reads(cluster, REFUSED)
        await asyncio.sleep(300)

        answer_reads(cluster)
        await asyncio.sleep(2)
        at_once = snapshot()
        await asyncio.sleep(60)

        assert at_once["outage"] is None
        assert at_once["stale"]["count"] == 1
        assert "reporter" not in json.dumps([at_once["problems"], at_once["nodes"]])
        assert "check its reporter" in snapshot()["problems"][0]


@in_virtual_time
async def test_api_server_that_returns_only_briefly_gets_no_reporter_blamed():
    async with dashboard() as (cluster, snapshot):
        cluster.reporters["a"].cancel()

        for error, seconds in ((REFUSED, 300), (None, 3), (REFUSED, 100)):
            answer_reads(cluster, error)
            await asyncio.sleep(seconds)

        assert snapshot()["problems"] == []


@in_virtual_time
async def test_sandboxes_whose_creates_get_no_answer_count_only_as_waiting():
    async def fail(_body):
        raise Unreachable("POST", "/api/v1/pods", ConnectionResetError())

    async with dashboard() as (cluster, snapshot):
        cluster.submit("team", "running", a_spec())
        await asyncio.sleep(5)
        cluster.api.create_pod = fail

        for number in range(7):
            cluster.submit("team", f"box-{number}", a_spec())
        await asyncio.sleep(45)

        totals = snapshot()["totals"]
        assert (totals["sandboxes"], totals["starting"], totals["waiting"]) == (1, 0, 7)


@in_virtual_time
async def test_figures_do_not_change_while_creates_get_no_answer():
    async def fail(_body):
        raise Unreachable("POST", "/api/v1/pods", ConnectionResetError())

    def figures(shown):
        column = shown["nodes"]["fields"].index("memory_held")
        return shown["spread"]["cv"], shown["spread"]["maxOverMean"], [row[column] for row in shown["nodes"]["rows"]]

    async with dashboard() as (cluster, snapshot):
        cluster.add_node("b")
        cluster.api.quotas["team"] = 1
        cluster.submit("team", "running", a_spec())
        await asyncio.sleep(5)
        cluster.submit("team", "waiting", a_spec())
        await asyncio.sleep(5)
        before = figures(snapshot())

        cluster.api.create_pod = fail
        await asyncio.sleep(45)

        nodes = cluster.leader.state.fleet.nodes.values()
        assert any(node.account.optimistic.creates_in_progress for node in nodes)
        assert figures(snapshot()) == before


@in_virtual_time
async def test_only_the_outage_and_the_process_change_while_the_api_server_is_away():
    async def fail(_body):
        raise Unreachable("POST", "/api/v1/pods", ConnectionResetError())

    readiness = Readiness()
    async with dashboard(lambda: readiness) as (cluster, snapshot):
        cluster.api.quotas["team"] = 0
        for number in range(1, 6):
            cluster.submit("team", f"box-{number}", a_spec(cpu=f"{number}00m"))
        await asyncio.sleep(5)
        cluster.reporters["a"].cancel()
        cluster.api.create_pod = fail
        answer_reads(cluster, REFUSED)
        await asyncio.sleep(7)
        first = snapshot()

        await asyncio.sleep(45)
        later = snapshot()
        readiness = Readiness(problem="nodes cannot be read")

        assert {key for key in first if later[key] != first[key]} == {"outage", "process"}
        for _ in range(2):
            assert snapshot()["problems"] == ["This replica is not ready: nodes cannot be read", *first["problems"]]


@in_virtual_time
async def test_second_outage_shows_what_has_changed_since_the_first_even_if_nobody_has_looked():
    async with dashboard() as (cluster, snapshot):
        cluster.reporters["a"].cancel()
        answer_reads(cluster, REFUSED)
        await asyncio.sleep(10)
        first = snapshot()
        cluster.submit("team", "box", a_spec())

        await asyncio.sleep(20)
        second = snapshot()

        assert first["outage"]
        assert second["outage"]
        assert (first["totals"]["sandboxes"], second["totals"]["sandboxes"]) == (0, 1)


@in_virtual_time
async def test_waiting_line_stops_blaming_nodes_as_soon_as_they_are_ready_again():
    async with dashboard() as (cluster, snapshot):
        cluster.add_other_pod("a", memory="15Gi")
        await asyncio.sleep(1)
        for number in range(3):
            cluster.submit("team", f"box-{number}", a_spec(memory="8Gi"))
        await asyncio.sleep(30)
        set_ready(cluster, "a", "Unknown")
        await asyncio.sleep(1)
        assert "1 NodeNotReady" in snapshot()["problems"][-1]

        set_ready(cluster, "a", "True")
        await asyncio.sleep(1)

        (line,) = snapshot()["problems"]
        assert line.startswith("3 Sandboxes")
        assert "1 InsufficientMemory" in line


@pytest.mark.parametrize("outages", [1, 2])
@in_virtual_time
async def test_node_is_blamed_only_if_it_stays_unready_for_a_minute_after_an_outage(outages):
    async with dashboard() as (cluster, snapshot):
        cluster.submit("team", "box", a_spec())
        await asyncio.sleep(10)

        for _ in range(outages):
            await interrupt_api_server(cluster, 45)
            set_ready(cluster, "a", "Unknown")
            await asyncio.sleep(1)

        (problem,) = snapshot()["problems"]
        assert problem.startswith("1 node is not ready, perhaps only because the API server was unreachable")
        await asyncio.sleep(60)
        (problem,) = snapshot()["problems"]
        assert "declare it dead" in problem


@in_virtual_time
async def test_node_that_was_not_ready_before_an_outage_is_still_blamed_after_it():
    async with dashboard() as (cluster, snapshot):
        cluster.submit("team", "box", a_spec())
        await asyncio.sleep(10)
        set_ready(cluster, "a", "Unknown")

        await interrupt_api_server(cluster, 45)

        (problem,) = snapshot()["problems"]
        assert "declare it dead" in problem


@in_virtual_time
async def test_times_of_an_outage_are_shown_for_a_minute_after_it():
    async with dashboard() as (cluster, snapshot):
        await asyncio.sleep(10)
        began_s = cluster.leader.state.wall_s()

        await interrupt_api_server(cluster, 45)

        times = {key: datetime.fromisoformat(text).timestamp() for key, text in snapshot()["recentOutage"].items()}
        assert times == pytest.approx({"beganAt": began_s, "endedAt": began_s + 45}, abs=6)
        await asyncio.sleep(60)
        assert "recentOutage" not in snapshot()


@in_virtual_time
async def test_outage_that_is_older_than_the_process_has_no_known_beginning():
    async with virtual_cluster() as cluster:
        answer_reads(cluster, REFUSED)
        page = DashboardService(cluster.leader.state, role=str, leader=str, queues=Queues)
        running = asyncio.create_task(page.run())
        await asyncio.sleep(30)

        answer_reads(cluster)
        await asyncio.sleep(2)

        assert json.loads(page.compose())["recentOutage"]["beganAt"] is None
        running.cancel()


@pytest.mark.parametrize("error", [None, ApiError(429, "TooManyRequests", "later")], ids=["quiet", "throttled"])
@in_virtual_time
async def test_api_server_that_answers_has_no_outage(error):
    async with dashboard() as (cluster, snapshot):
        cluster.reporters["a"].cancel()
        answer_reads(cluster, error)

        await asyncio.sleep(100)

        assert snapshot()["outage"] is None
        assert "check its reporter" in snapshot()["problems"][0]


@in_virtual_time
async def test_dashboard_shows_only_the_cause_until_the_cluster_is_read():
    readiness = Readiness(has_read_cluster=False, problem="nodes cannot be read: nobody listens")
    async with dashboard(lambda: readiness) as (_, snapshot):
        shown = snapshot()

    assert shown.keys() == {"process", "outage"}
    assert shown["outage"] == {"cause": readiness.problem, "ageSeconds": None}


@in_virtual_time
async def test_dashboard_says_why_a_replica_that_has_read_the_cluster_is_not_ready():
    async with dashboard(lambda: Readiness(problem="reading nodes is rejected")) as (_, snapshot):
        assert snapshot()["problems"] == ["This replica is not ready: reading nodes is rejected"]


@in_virtual_time
async def test_deleted_configmap_of_flags_is_mentioned_until_it_is_back():
    async with dashboard() as (cluster, snapshot):
        source = FlagSource(cluster.leader.state, Mock())
        source.observe(a_configmap(1, best_of_k_alpha="70"))

        source.observe_deletion(a_configmap(2))
        (problem,) = snapshot()["problems"]
        source.observe(a_configmap(3))

        assert "there is no ConfigMap sandberth-system/sandberth-flags, so all flags have their defaults" in problem
        assert snapshot()["problems"] == []


@pytest.mark.parametrize(
    ("key", "value", "advice"),
    [
        ("best-of-k-alpha", "0.5", "so write 50"),
        ("best-of-k-alpha", "70%", "so write 70"),
        ("best-of-k-max-overcommit", "4x", "so write 400"),
        ("best-of-k-max-overcommit", "4", "set 400"),
        ("best-of-k-alpha", "much", "must be a whole number"),
    ],
)
@in_virtual_time
async def test_wrong_flag_is_listed_once_with_its_advice(key, value, advice):
    async with dashboard() as (cluster, snapshot):
        FlagSource(cluster.leader.state, Mock()).observe(a_configmap(1, **{key: value}))

        (problem,) = snapshot()["problems"]

    assert advice in problem


@in_virtual_time
async def test_sandboxes_of_a_deleted_node_are_mentioned_until_they_have_moved():
    async with dashboard() as (cluster, snapshot):
        cluster.api.grace_seconds = 30
        for number in range(10):
            cluster.submit("team", f"box-{number}", a_spec())
        await asyncio.sleep(5)
        cluster.add_node("b")

        cluster.api.remove(node_path("a"))
        await asyncio.sleep(5)
        meanwhile = snapshot()
        await asyncio.sleep(40)

        assert meanwhile["problems"] == ["Node a is gone, so 10 Sandboxes will fail (or move, if recovery is Recreate)"]
        assert snapshot()["problems"] == []
        assert snapshot()["totals"]["sandboxes"] == 10


@in_virtual_time
async def test_fourth_cause_of_one_reason_is_named_behind_the_first_three():
    async with dashboard() as (cluster, snapshot):
        cluster.add_other_pod("a", memory="15Gi")
        await asyncio.sleep(1)
        too_large = {"cpu": a_spec(cpu="900"), "memory": a_spec(memory="900Gi"), "for-now": a_spec(memory="8Gi")}
        for name, spec in too_large.items():
            cluster.submit("team", f"{name}-1", spec)
            cluster.submit("team", f"{name}-2", spec)
        cluster.submit("team", "typo", a_spec() | {"placement": {"nodeSelector": {"dsik": "ssd"}}})

        await asyncio.sleep(5)

        shown = snapshot()
        assert shown["problems"][3:] == ["NoEligibleNode also applies to 1 more Sandbox in 1 namespace"]
        (hidden,) = shown["furtherWaits"]
        assert "typo: 0 of 1 nodes are eligible: 1 NodeSelector" in hidden


@in_virtual_time
async def test_failing_pool_is_a_problem_and_healthy_ones_are_none():
    with slower_polls():
        async with dashboard() as (cluster, snapshot):
            cluster.add_pool("team", a_spec(), ready=1, name="good")
            cluster.add_pool("team", a_spec() | {"image": MISSING_IMAGE}, ready=1, name="typo")

            await asyncio.sleep(10)

            shown = snapshot()
    assert shown["problems"] == ["Pool team/typo is not full (PodsFailing); its condition Ready has the details"]
    assert [pool["hasProblem"] for pool in shown["pools"]] == [False, True]
