"""Tests when the Events of a Pod without a network are listed, and what follows from them."""

import asyncio
from itertools import count, pairwise
from unittest.mock import create_autospec

import pytest

from sandberth.control.api import PodEvents
from sandberth.control.cache.accounting import start_of
from sandberth.control.cache.cluster import State
from sandberth.control.nodes.stuckpods import StuckPods
from sandberth.control.settings import Settings
from sandberth.control.telemetry.metrics import Metrics
from sandberth.core.nodes.health import StartHistory
from sandberth.kube.api.errors import ApiError, Unreachable
from tests.support.builders import a_fleet, a_node
from tests.support.virtualcluster import now_s
from tests.support.virtualtime import in_virtual_time
from tests.unit.control.nodes.node_harness import remembered_by
from tests.unit.pods import a_pod

SETUP_FAILED = "FailedCreatePodSandBox"
START_S = 1000.0


class Cluster:
    """`events` has the Events of namespace `team` by reason and Pod. Nodes are not judged, but `starts` is told."""

    def __init__(self):
        self.now_s = START_S
        fleet = a_fleet(a_node("node-1", uid="node-uid"))
        self.starts = fleet.starts = create_autospec(StartHistory, instance=True)
        self.state = State(Settings(), self, Metrics(), fleet=fleet, now_s=lambda: self.now_s)
        self.stuck_pods = StuckPods(self.state)
        self.events = {}
        self.error = None
        self.lists = []
        self._versions = count(10)

    async def list_pod_events(self, namespace, reason):
        self.lists.append((self.now_s - START_S, namespace, reason))
        if self.error:
            raise self.error
        return self.events.get(reason, {}) if namespace == "team" else {}

    def put(self, name="box", *, deleted=False, **changes):
        pod = a_pod(name=name, uid=name, resource_version=next(self._versions), **changes)
        self.state.stores.pods.observe(pod, deleted=deleted)
        assert self.state.stores.pods.listener_errors == 0

    def fail(self, message, times=1):
        self.events[SETUP_FAILED] = {"box": PodEvents(message, times)}

    async def wait(self, seconds, step=1):
        for _ in range(seconds // step):
            self.now_s += step
            await self.stuck_pods.check()

    def checks_s(self, namespace="team"):
        return [at_s for at_s, *request in self.lists if request == [namespace, SETUP_FAILED]]

    def pod(self):
        return self.state.stores.pods.get("box")


async def test_waiting_pod_is_checked_after_three_seconds_and_then_ever_less_often():
    cluster = Cluster()
    cluster.put()

    await cluster.wait(10)
    cluster.put(message="an update that changes nothing")
    await cluster.wait(1990)

    checks_s = cluster.checks_s()
    assert checks_s[:7] == [3, 4, 6, 8, 11, 15, 20]
    assert checks_s[-1] - checks_s[-2] == 300
    assert len(cluster.lists) == len(checks_s)


async def test_one_list_serves_a_namespace_and_each_pod_has_its_own_schedule():
    cluster = Cluster()
    cluster.put("first")
    cluster.put("second")
    await cluster.wait(2)
    cluster.put("later", namespace="other")

    await cluster.wait(4)

    assert (cluster.checks_s(), cluster.checks_s("other")) == ([3, 4, 6], [5, 6])


@pytest.mark.parametrize("change", [{"pod_ip": "10.0.0.1"}, {"deleted": True}])
async def test_pod_that_has_got_its_network_or_is_gone_is_forgotten(change):
    cluster = Cluster()
    cluster.put()

    cluster.put(**change)
    await cluster.wait(10)

    assert cluster.lists == []
    assert "box" not in remembered_by(cluster.stuck_pods)


async def test_pod_that_loses_its_network_is_checked():
    cluster = Cluster()
    cluster.put(pod_ip="10.0.0.1")

    cluster.put()
    await cluster.wait(3)

    assert cluster.checks_s() == [3]


@pytest.mark.parametrize(("has_failed", "change"), [(True, {}), (False, {"deleting": True})])
async def test_pod_is_soon_checked_again_if_an_update_drops_its_failure_or_begins_its_deletion(has_failed, change):
    cluster = Cluster()
    if has_failed:
        cluster.fail("the runtime is broken")
    cluster.put()
    await cluster.wait(1000, step=1000)

    cluster.put(**change)
    await cluster.wait(3)

    assert cluster.checks_s() == [1000, 1003]
    assert bool(cluster.pod().start_failure) is has_failed


async def test_failure_does_not_restart_the_schedule_and_its_first_cause_stays():
    cluster = Cluster()
    cluster.put()
    cluster.fail("the runtime is broken")
    await cluster.wait(3)

    cluster.fail("still broken")
    await cluster.wait(5)

    assert cluster.checks_s() == [3, 4, 6, 8]
    assert cluster.pod().start_failure == "FailedCreatePodSandBox: the runtime is broken"
    assert {reason for _, _, reason in cluster.lists} == {SETUP_FAILED, "Pulling"}


async def test_failure_is_withdrawn_once_the_kubelet_pulls_the_image():
    cluster = Cluster()
    cluster.put()
    cluster.fail("the runtime is broken")
    await cluster.wait(3)
    changes = []
    cluster.state.stores.pods.subscribe(lambda _, new: changes.append(new.start_failure))

    cluster.events["Pulling"] = {"box": PodEvents("pulling")}
    await cluster.wait(20)

    assert changes == [""]


@pytest.mark.parametrize("node_uid", ["node-uid", ""], ids=["placed by the operator", "bound by a scheduler"])
async def test_failure_of_the_runtime_counts_against_the_node_once_and_without_the_tenants_text(node_uid):
    cluster = Cluster()
    cluster.put(node_uid=node_uid)
    cluster.fail("a tenant's secret")

    await cluster.wait(20)

    health = cluster.state.fleet.by_name("node-1").health
    cause = "FailedCreatePodSandBox (see the Events of Pod team/box)"
    cluster.starts.count_failure.assert_called_once_with(health, start_of(cluster.pod()), cause, START_S + 3)
    cluster.starts.count_missing_address.assert_not_called()


@pytest.mark.parametrize("message", ["no IP Address is left", "the network plugin is down"])
async def test_missing_address_is_offered_to_the_nodes_health_until_it_counts(message):
    cluster = Cluster()
    cluster.starts.count_missing_address.side_effect = [False, True]
    cluster.put()
    cluster.fail(message, times=2)

    await cluster.wait(20)

    calls = cluster.starts.count_missing_address.call_args_list
    health = cluster.state.fleet.by_name("node-1").health
    assert [(call.args[3] - START_S, call.kwargs["times"]) for call in calls] == [(3, 2), (4, 2)]
    assert calls[0].args[:2] == (health, start_of(cluster.pod()))
    assert calls[0].args[2].endswith("(see the Events of Pod team/box)")
    cluster.starts.count_failure.assert_not_called()


@pytest.mark.parametrize(("teardowns", "times"), [({}, 2), ({"box": PodEvents("cannot tear down")}, 3)])
async def test_failed_teardown_of_a_deleted_pod_counts_as_one_more_failure(teardowns, times):
    cluster = Cluster()
    cluster.put(deleting=True)
    cluster.fail("no address", times=2)
    cluster.events["FailedKillPod"] = teardowns

    await cluster.wait(3)

    assert cluster.starts.count_missing_address.call_args.kwargs == {"times": times}


@pytest.mark.parametrize(
    "changes",
    [{"start_hash": 0}, {"node_name": "gone"}, {"node_uid": "former-node"}],
    ids=["host network", "no Node", "earlier Node of that name"],
)
async def test_failure_that_says_nothing_about_the_node_is_only_added_to_the_pod(changes):
    cluster = Cluster()
    cluster.put(**changes)
    cluster.fail("the runtime is broken")

    await cluster.wait(3)

    assert cluster.pod().start_failure
    assert cluster.starts.mock_calls == []


async def test_pod_that_gets_its_network_during_the_list_does_not_count_against_its_node():
    cluster = Cluster()
    cluster.put()
    cluster.fail("the runtime is broken")
    list_pod_events = cluster.list_pod_events

    async def list_slowly(*request):
        cluster.put(pod_ip="10.0.0.1")
        return await list_pod_events(*request)

    cluster.list_pod_events = list_slowly
    await cluster.wait(3)

    assert not cluster.pod().start_failure
    assert cluster.starts.mock_calls == []


async def test_each_series_of_failed_lists_is_logged_once(caplog):
    cluster = Cluster()
    cluster.put()
    errors = [ApiError(403, "Forbidden", "no"), None, Unreachable("GET", "/", TimeoutError())]

    for cluster.error in errors:
        await cluster.wait(10)

    prefix = "Events cannot be listed, so a broken network plugin goes unnoticed"
    assert caplog.messages == [f"{prefix}: {error}" for error in errors if error]


@pytest.mark.parametrize(("check_seconds", "interval"), [(0, 1), (2, 20)])
@in_virtual_time
async def test_checks_are_a_second_apart_and_take_at_most_a_tenth_of_the_time(check_seconds, interval):
    cluster = Cluster()
    cluster.state.now_s = now_s
    checks_s = []

    async def check():
        checks_s.append(now_s())
        await asyncio.sleep(check_seconds)

    cluster.stuck_pods.check = check
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(cluster.stuck_pods.run(), 2.5 * interval)

    assert [later - earlier for earlier, later in pairwise(checks_s)] == pytest.approx([interval] * 2, abs=0.01)
