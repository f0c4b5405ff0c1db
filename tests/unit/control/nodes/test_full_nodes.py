"""Tests which Pods get the label that shows autoscalers a full node, and for how long."""

import asyncio
from itertools import count
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from sandberth.control.nodes.fullnodes import FullNodes
from sandberth.core.resources import Requests
from sandberth.kube import names
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.api.paths import pod_path
from sandberth.kube.resources.pods import Unbound, Warm
from sandberth.kube.resources.podterms import PodTerm
from tests.support.builders import a_fleet, a_node, a_size, settings_of, some_requests
from tests.support.virtualcluster import now_s
from tests.support.virtualtime import in_virtual_time
from tests.unit.control.nodes.node_harness import NodeHarness
from tests.unit.fake_api import Harness
from tests.unit.pods import a_pod, a_running_pod

ASKING = Unbound({}, "", asks_for_node=True)
AVOIDS_FULL_NODES = PodTerm("kubernetes.io/hostname", (), None, frozenset({names.NODE_FULL_LABEL}))
WARM = Warm("pool-uid", "pool", "digest", on_claim=False, limits=Requests(0, 0))


def a_waiting_pod(**changes):
    waiting = {"node_name": "", "bound": False, "unbound": ASKING, "full_node_term": AVOIDS_FULL_NODES}
    return a_pod(**waiting | changes)


class Cluster(Harness):
    """Has the node `full`, which has reached its maxSandboxes, and the node `open`."""

    def __init__(self):
        super().__init__(a_fleet(a_node("full", labels={"name": "full"}), a_node("open")))
        self.state.fleet.set_settings("uid-of-full", settings_of(max_sandboxes=0))
        self.full_nodes = FullNodes(self.state)
        self._versions = count(10)

    def put(self, name, pod, *, deleted=False):
        attempt_id = pod.attempt_id and f"{name}.1"
        pod = replace(pod, name=name, uid=name, attempt_id=attempt_id, resource_version=next(self._versions))
        self.state.stores.pods.observe(pod, deleted=deleted)
        assert self.state.stores.pods.listener_errors == 0

    def run_pod(self, name, node_name="full", **changes):
        self.put(name, a_running_pod(node_name=node_name, **changes))

    def to_toggle(self, after_seconds=0):
        self.now_s += after_seconds
        return sorted(pod.name for pod in self.full_nodes.plan())


def test_one_pod_on_a_full_node_gets_the_label_once_a_pod_waits():
    cluster = Cluster()
    cluster.run_pod("on-full")
    cluster.run_pod("on-open", "open")
    assert cluster.to_toggle() == []

    cluster.put("waiting", a_waiting_pod())
    assert cluster.to_toggle() == ["on-full"]

    cluster.run_pod("on-full", marks_full_node=True)
    cluster.run_pod("newer")
    assert cluster.to_toggle(after_seconds=100) == []


@pytest.mark.parametrize(
    "changes",
    [
        {"unbound": None},
        {"unbound": replace(ASKING, asks_for_node=False)},
        {"full_node_term": None},
        {"deleting": True},
        {"phase": "Failed"},
        {"attempt_id": None},
        {"unbound": replace(ASKING, node_rules={"nodeSelector": {"name": "another"}})},
    ],
    ids=["bound", "does not ask", "ignores the label", "deleted", "ended", "not ours", "wants another node"],
)
def test_pod_that_the_label_would_not_help_marks_no_node(changes):
    cluster = Cluster()
    cluster.run_pod("on-full")
    cluster.put("waiting", a_waiting_pod())

    cluster.put("waiting", a_waiting_pod(**changes))

    assert cluster.to_toggle() == []


def test_label_goes_only_to_a_bound_pod_of_ours_that_is_not_being_deleted():
    cluster = Cluster()
    cluster.put("waiting", a_waiting_pod())
    cluster.state.ledger.reserve("reserved.1", "uid-of-full", a_size(), some_requests(a_size()))
    cluster.run_pod("not-ours", attempt_id=None)
    cluster.run_pod("deleted", deleting=True)
    cluster.put("pinned", a_pod(node_name="full", bound=False))
    assert cluster.to_toggle() == []

    cluster.run_pod("warm", warm=WARM)
    assert cluster.to_toggle() == ["warm"]


def test_pod_of_a_sandbox_is_preferred_to_a_warm_one():
    cluster = Cluster()
    cluster.put("waiting", a_waiting_pod())
    cluster.run_pod("warm-1", warm=WARM)
    cluster.run_pod("sandbox")
    cluster.run_pod("warm-2", warm=WARM)

    assert cluster.to_toggle() == ["sandbox"]


def test_each_namespace_whose_anti_affinity_sees_only_its_own_pods_gets_a_label_of_its_own():
    cluster = Cluster()
    for namespace in ("red", "blue", "wide"):
        cluster.put(f"{namespace}-waiting", a_waiting_pod(namespace=namespace))
        cluster.run_pod(f"{namespace}-sandbox", namespace=namespace)
        for number in range(2):
            cluster.run_pod(f"{namespace}-warm-{number}", namespace=namespace, warm=WARM)
    for namespace in ("red", "blue"):
        cluster.state.admission.forbid_wide_affinity(namespace)

    assert cluster.to_toggle() == ["blue-sandbox", "red-sandbox"]


@pytest.mark.parametrize("is_from_former_leader", [False, True])
def test_label_stays_for_half_a_minute_after_the_node_was_last_full(is_from_former_leader):
    cluster = Cluster()
    cluster.run_pod("marked", marks_full_node=True)
    if not is_from_former_leader:
        cluster.put("waiting", a_waiting_pod())
        cluster.to_toggle()
    assert cluster.to_toggle(after_seconds=10) == []
    cluster.put("waiting", a_waiting_pod(), deleted=True)

    assert cluster.to_toggle(after_seconds=29) == []
    assert cluster.to_toggle(after_seconds=1) == ["marked"]

    cluster.run_pod("marked")
    assert cluster.to_toggle() == []


def test_deleted_node_needs_no_label():
    cluster = Cluster()
    cluster.run_pod("on-full")
    cluster.put("waiting", a_waiting_pod())
    cluster.to_toggle()

    cluster.state.fleet.forget_node("uid-of-full")

    assert cluster.to_toggle() == []


def wait_for_other_nodes(cluster, sizes):
    elsewhere = replace(ASKING, node_rules={"nodeSelector": {"name": "another"}})
    for cpu in sizes:
        cluster.put(f"other-{cpu}", a_waiting_pod(unbound=elsewhere, nominal=a_size(cpu)))


@pytest.mark.parametrize(("others", "rounds"), [(63, [["on-full"]] * 2), (64, [[], ["on-full"]])])
def test_round_checks_64_kinds_of_waiting_pods_and_leaves_the_rest_to_the_next(others, rounds):
    cluster = Cluster()
    cluster.run_pod("on-full")
    wait_for_other_nodes(cluster, range(1, others + 1))
    cluster.put("waiting", a_waiting_pod())

    assert [cluster.to_toggle(), cluster.to_toggle()] == rounds


@pytest.mark.parametrize("others_ahead", [0, 64])
def test_label_stays_however_long_it_takes_to_check_all_waiting_pods(others_ahead):
    cluster = Cluster()
    cluster.run_pod("marked", marks_full_node=True)
    wait_for_other_nodes(cluster, range(1, others_ahead + 1))
    cluster.put("waiting", a_waiting_pod())
    wait_for_other_nodes(cluster, range(others_ahead + 1, 65))

    assert [cluster.to_toggle(after_seconds=100) for _ in range(4)] == [[]] * 4


class Running:
    """Plans to toggle the label of one stored Pod in each round."""

    def __init__(self, plan_seconds=0):
        self.harness = NodeHarness()
        self.api = self.harness.api
        self.state = self.harness.state
        self.rounds_s = []
        pod = {"metadata": {"name": "box", "namespace": "team"}, "spec": {"containers": [{"name": "main"}]}}
        self.api.store(pod_path("team", "box"), pod)
        self.state.stores.pods.observe(self.api.pods[pod_path("team", "box")])
        self.harness.stop_watching()
        self.api.patch_pod = AsyncMock(wraps=self.api.patch_pod)
        self.state.now_s = lambda: now_s() + plan_seconds * len(self.rounds_s)

    def _plan(self):
        self.rounds_s.append(now_s())
        return list(self.state.stores.pods)

    async def pause_between_two_rounds(self):
        full_nodes = FullNodes(self.state)
        full_nodes.plan = self._plan
        async with asyncio.TaskGroup() as tasks:
            running = tasks.create_task(full_nodes.run())
            while len(self.rounds_s) < 2:  # noqa: ASYNC110 - The time is virtual.
                await asyncio.sleep(0.5)
            running.cancel()
        return self.rounds_s[1] - self.rounds_s[0]


@in_virtual_time
async def test_label_is_toggled_on_that_very_pod_and_cached_without_moving_the_watch():
    running = Running()
    pods = running.state.stores.pods
    (pod,) = pods
    watched_version = pods.resource_version

    await running.pause_between_two_rounds()

    assert [call.args[1] for call in running.api.patch_pod.await_args_list] == [
        {"metadata": {"uid": pod.uid, "labels": {names.NODE_FULL_LABEL: value}}} for value in ("true", None)
    ]
    assert pods.resource_version == watched_version


@pytest.mark.parametrize(("plan_seconds", "pause"), [(0, 1), (0.5, 9.5)])
@in_virtual_time
async def test_rounds_are_a_second_apart_and_take_at_most_a_twentieth_of_the_time(plan_seconds, pause):
    assert await Running(plan_seconds).pause_between_two_rounds() == pytest.approx(pause, abs=0.05)


@pytest.mark.parametrize(
    ("error", "pause", "logged"),
    [
        (ApiError(404, "NotFound", "it is gone"), 1, None),
        (ApiError(403, "Forbidden", "a tenant's secret"), 10, "403 Forbidden"),
        (ApiError(429, "TooManyRequests", "", retry_after_seconds=20), 20, "429 TooManyRequests"),
        (Unreachable("PATCH", "/", TimeoutError()), 10, str(Unreachable("PATCH", "/", TimeoutError()))),
    ],
)
@in_virtual_time
async def test_failed_patch_is_logged_and_delays_the_next_round_unless_the_pod_is_gone(error, pause, logged, caplog):
    running = Running()
    running.api.patch_pod.side_effect = error

    assert await running.pause_between_two_rounds() == pytest.approx(pause, abs=0.05)

    expected = [f"A full node cannot be marked, so an autoscaler may add none: {logged}"] * 2
    assert caplog.messages == (expected if logged else [])
