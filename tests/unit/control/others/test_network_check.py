"""Tests the operator's side of the network check: which Pods get it, and what follows when it fails."""

import asyncio
import json

import msgspec
import pytest

from sandberth.control.settings import Settings
from sandberth.kube import names, networkprobe
from sandberth.kube.api.paths import pod_path, sandbox_path
from sandberth.kube.podbuilding.networkcheck import NetworkCheck
from sandberth.kube.resources.checkstatus import NO_ANSWER_EXIT_CODE
from sandberth.kube.resources.network import NamespaceFacts, build_policy, decode_policy
from tests.property import kubelet
from tests.support.virtualcluster import a_spec, slower_polls, virtual_cluster
from tests.support.virtualtime import in_virtual_time

CHECK = NetworkCheck("sandberth:1", ("10.96.0.7",))
CLOSED = a_spec() | {"network": "Isolated"}
STILL_OPEN = {"terminated": {"exitCode": 1, "reason": "Error", "message": "still open\n"}}
NO_ANSWER = {"terminated": {"exitCode": NO_ANSWER_EXIT_CODE, "reason": "Error", "message": "no answer\n"}}


@pytest.fixture(autouse=True)
def _slower_polls():
    with slower_polls():
        yield


def prepare(replica, check=CHECK):
    """Do what the network controller would."""
    networks = replica.state.networks
    networks.why_unreadable = lambda: ""
    networks.namespaces.observe(NamespaceFacts("uid", "team", 1, names.Network.OPEN, None, is_terminating=False))
    policy = build_policy("team", names.ISOLATED_POLICY, networks.specs[names.ISOLATED_POLICY])
    policy["metadata"] |= {"uid": "policy", "resourceVersion": "1"}
    networks.policies[names.ISOLATED_POLICY].observe(decode_policy(msgspec.json.encode(policy)))
    networks.check = check
    return replica


def set_up(cluster, nodes, *, ignoring="", check=CHECK, failure=STILL_OPEN):
    """Add nodes. On those in `ignoring`, a check ends in `failure`."""
    prepare(cluster.leader, check)
    api = cluster.api
    start = api._start

    def fail(path, uid):
        if path in api.pods and api.pods[path].uid == uid:
            is_repeated = api.objects[path]["spec"]["restartPolicy"] != "Never"
            repeated = {"state": kubelet.waiting("CrashLoopBackOff"), "lastState": failure, "restartCount": 1}
            phase = "Pending" if is_repeated or "waiting" in failure else "Failed"
            report(path, phase, repeated if is_repeated else {"state": failure})

    def report(path, phase, check_status):
        status = kubelet.status(phase, kubelet.waiting("PodInitializing"), podIP="10.0.0.9")
        status["initContainerStatuses"] = [{"name": names.NETWORK_CHECK, **check_status}]
        api.store(path, api.objects[path] | {"status": status})

    def check_and_start(path):
        spec = api.objects.get(path, {}).get("spec", {})
        if "initContainers" in spec and spec.get("nodeName", "none") in ignoring:
            report(path, "Pending", {"state": kubelet.RUNNING})
            asyncio.get_running_loop().call_later(21, fail, path, api.pods[path].uid)
        else:
            start(path)

    api._start = check_and_start
    for name in nodes:
        cluster.add_node(name)


def status_of(cluster, name):
    return cluster.api.objects[sandbox_path("team", name)]["status"]


@in_virtual_time
async def test_only_a_closed_pod_gets_the_check_and_it_keeps_its_size():
    async with virtual_cluster() as cluster:
        set_up(cluster, "a")

        cluster.submit("team", "open", a_spec())
        cluster.submit("team", "closed", CLOSED)
        await asyncio.sleep(5)

        opened, closed = (cluster.api.objects[pod_path("team", name)] for name in ("open", "closed"))
        assert "initContainers" not in opened["spec"]
        assert [each["image"] for each in closed["spec"]["initContainers"]] == [CHECK.image]
        assert networkprobe.__file__ in closed["spec"]["initContainers"][0]["command"]
        assert len({(pod.requests.size, pod.images) for pod in cluster.api.pods.values()}) == 1


@pytest.mark.parametrize("count", [20, pytest.param(200, marks=pytest.mark.slow)])
@in_virtual_time
async def test_closed_sandboxes_fail_with_the_cause_if_no_policy_is_enforced_and_open_ones_still_start(count):
    async with virtual_cluster() as cluster:
        set_up(cluster, "abcd", ignoring="abcd")

        for number in range(count):
            cluster.submit("team", f"box-{number}", CLOSED)
        await asyncio.sleep(30)
        cluster.submit("team", "open", a_spec())
        await asyncio.sleep(40 + count)

        assert cluster.running() == {"open"}
        assert cluster.api.pods_created <= 4 * count
        for number in range(count):
            status = status_of(cluster, f"box-{number}")
            assert (status["phase"], status.get("startedAt")) == ("Failed", None)
            assert "still open; the operator's --trust-network-policies" in json.dumps(status)


@pytest.mark.parametrize("recovery", ["Never", "Recreate"])
@pytest.mark.parametrize("failure", [STILL_OPEN, NO_ANSWER, {"waiting": {"reason": "ErrImagePull"}}])
@in_virtual_time
async def test_sandboxes_leave_a_node_on_which_the_check_fails_and_later_ones_avoid_it(recovery, failure):
    async with virtual_cluster() as cluster:
        set_up(cluster, "ab", ignoring="b", failure=failure)

        for number in range(8):
            cluster.submit("team", f"box-{number}", CLOSED | {"recovery": recovery})
        await asyncio.sleep(10)
        cluster.submit("team", "later", CLOSED | {"placement": {"nodeSelector": {"name": "a"}}})
        await asyncio.sleep(17)
        pods_before = cluster.api.pods_created
        for number in range(4):
            cluster.submit("team", f"last-{number}", CLOSED)
        await asyncio.sleep(3)

        assert len(cluster.running()) == len(cluster.pods_on("a")) == 13
        assert cluster.api.pods_created == pods_before + 4
        assert cluster.leader.state.fleet.by_name("b").health.is_failing


async def start_during_outage(cluster, nodes, ignoring, failure, *, spec=CLOSED):
    """Let the checks of eight Sandboxes begin, and return a new replica, which sees them fail."""
    set_up(cluster, nodes, ignoring=ignoring, failure=failure)
    for number in range(8):
        cluster.submit("team", f"box-{number}", spec | {"recovery": "Never"})
    await asyncio.sleep(10)
    cluster.stop()
    return prepare(cluster.new_replica())


@pytest.mark.parametrize("nodes", ["a", "ab"])
@pytest.mark.parametrize("standby_seconds", [0, 30])
@pytest.mark.parametrize("restart_policy", ["Never", "OnFailure"])
@in_virtual_time
async def test_check_that_got_no_answer_before_this_leader_costs_neither_a_try_nor_a_node(
    nodes, standby_seconds, restart_policy
):
    async with virtual_cluster() as cluster:
        ignoring = set(nodes)
        spec = a_spec(priority="low") | {"network": "Isolated"}
        spec["podTemplate"]["spec"]["restartPolicy"] = restart_policy
        replica = await start_during_outage(cluster, nodes, ignoring, NO_ANSWER, spec=spec)
        ignoring.clear()

        await asyncio.sleep(standby_seconds)
        await cluster.hand_over_to(replica)
        await asyncio.sleep(15)

        assert len(cluster.running()) == 8
        assert not replica.state.fleet.starts.failing()


@pytest.mark.parametrize(("failure", "pods_each"), [(NO_ANSWER, 2), (STILL_OPEN, 1)])
@in_virtual_time
async def test_new_leader_excuses_only_one_check_and_only_if_it_got_no_answer(failure, pods_each):
    async with virtual_cluster() as cluster:
        await cluster.hand_over_to(await start_during_outage(cluster, "a", "a", failure))
        await asyncio.sleep(120)

        assert {status_of(cluster, f"box-{number}")["phase"] for number in range(8)} == {"Failed"}
        assert cluster.api.pods_created == 8 * pods_each


@pytest.mark.parametrize(
    ("failure", "advice"),
    [
        ({"waiting": {"reason": "ErrImagePull", "message": "401 Unauthorized"}}, "needs the operator's image"),
        ({"terminated": {"exitCode": 137, "reason": "OOMKilled"}}, "raise the memory limit"),
    ],
)
@in_virtual_time
async def test_check_that_can_run_nowhere_is_explained_and_closes_no_node(failure, advice):
    async with virtual_cluster() as cluster:
        set_up(cluster, "ab", ignoring="ab", failure=failure)
        for number in range(8):
            cluster.submit("team", f"box-{number}", CLOSED)
        await asyncio.sleep(60)

        cluster.submit("team", "open", a_spec())
        await asyncio.sleep(5)

        assert advice in json.dumps(status_of(cluster, "box-0"))
        assert not cluster.leader.state.fleet.starts.failing()


@in_virtual_time
async def test_check_that_the_kubelet_repeats_is_named_while_the_sandbox_waits_and_at_its_deadline():
    async with virtual_cluster() as cluster:
        set_up(cluster, "a", ignoring="a")
        spec = a_spec(priority="low") | {"network": "Isolated", "lifetime": {"startDeadlineSeconds": 60}}
        spec["podTemplate"]["spec"]["restartPolicy"] = "OnFailure"

        cluster.submit("team", "box", spec)

        for seconds, phase in ((30, "Starting"), (40, "Failed")):
            await asyncio.sleep(seconds)
            assert status_of(cluster, "box")["phase"] == phase
            assert "the network check failed: still open" in json.dumps(status_of(cluster, "box"))


@in_virtual_time
async def test_warm_pods_without_the_check_are_replaced_and_running_sandboxes_stay():
    async with virtual_cluster(settings=Settings(trust_network_policies=True)) as cluster:
        set_up(cluster, "a", check=None)
        cluster.add_pool("team", CLOSED, ready=2)
        await asyncio.sleep(5)
        cluster.submit("team", "old", CLOSED)
        await asyncio.sleep(5)

        cluster.leader.state.settings = Settings()
        cluster.leader.state.networks.check = CHECK
        cluster.submit("team", "new", CLOSED)
        await asyncio.sleep(20)

        assert cluster.running() == {"old", "new"}
        assert [pod.name for pod in cluster.api.pods.values() if pod.is_unchecked] == [
            status_of(cluster, "old")["podName"]
        ]
        assert cluster.pool_condition("team")["reason"] == "Full"


class OutdatedCheck(NetworkCheck):
    """The check of 0.16.0."""

    def add_to(self, pod_spec):
        super().add_to(pod_spec)
        pod_spec["initContainers"][0]["command"][-3:] = ["8479", *self.operator_addresses]


@pytest.mark.parametrize("recovery", ["Never", "Recreate"])
@pytest.mark.parametrize("is_checked", [False, True])
@in_virtual_time
async def test_stored_pod_with_the_outdated_check_is_replaced_unless_it_has_started(recovery, is_checked):
    async with virtual_cluster(settings=Settings(trust_network_policies=True)) as cluster:
        set_up(cluster, "a")
        api = cluster.api
        start = api._start
        create = api.create_pod

        async def create_as_before(body):
            OutdatedCheck(CHECK.image, CHECK.operator_addresses).add_to(body["spec"])
            return await create(body)

        cluster.leader.state.networks.check = None
        api.create_pod = create_as_before
        cluster.submit("team", "started", CLOSED | {"recovery": recovery})
        await asyncio.sleep(5)
        api._start = lambda _: None
        cluster.submit("team", "unstarted", CLOSED | {"recovery": recovery})
        await asyncio.sleep(5)
        if is_checked:  # It now pulls its own image.
            path = pod_path("team", "unstarted")
            status = kubelet.status("Pending", kubelet.waiting("PodInitializing"))
            status["initContainerStatuses"] = [{"name": names.NETWORK_CHECK, "state": {"terminated": {"exitCode": 0}}}]
            api.store(path, api.objects[path] | {"status": status})
        assert [pod.is_unchecked and pod.has_network_check for pod in api.pods.values()] == [True, True]

        cluster.stop()
        api._start = start
        api.create_pod = create
        replica = prepare(cluster.new_replica())
        replica.state.settings = Settings()
        await cluster.hand_over_to(replica)
        await asyncio.sleep(10)

        assert cluster.running() == {"started", "unstarted"}
        assert [pod.name for pod in api.pods.values() if pod.is_unchecked] == ["started"]
        assert api.pods_created == 3
        assert not replica.state.fleet.starts.failing()


@in_virtual_time
async def test_closed_sandbox_waits_with_the_cause_while_the_check_cannot_be_built():
    async with virtual_cluster() as cluster:
        set_up(cluster, "a", check=None)
        cluster.leader.state.networks.record_check_problem("no DNS")

        cluster.submit("team", "box", CLOSED)
        await asyncio.sleep(10)

        assert not cluster.api.pods
        assert "no DNS; its --trust-network-policies" in cluster.message_of("team", "box")
