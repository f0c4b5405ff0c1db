"""Tests Sandboxes and pools beside a queueing system such as Kueue, which gates and preempts their Pods."""

import asyncio

import pytest

from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import pod_path, sandbox_path
from tests.support.virtualcluster import a_spec, slower_polls, virtual_cluster
from tests.support.virtualtime import in_virtual_time

GATED = "spec.nodeName: Forbidden: nodeName cannot be set until all schedulingGates have been cleared"
GATED_CONDITION = {"type": "PodScheduled", "status": "False", "reason": "SchedulingGated", "message": "it is gated"}
SPREAD = [{"maxSkew": 1, "topologyKey": "name", "whenUnsatisfiable": "DoNotSchedule"}]


@pytest.fixture(autouse=True)
def _slower_polls():
    with slower_polls():
        yield


def add_gates(api):
    dry_run = api.dry_run_pod

    async def admit(body):
        pod = await dry_run(body)
        if "nodeName" in pod["spec"]:
            raise ApiError(422, "Invalid", GATED)
        pod["spec"]["schedulingGates"] = [{"name": "example.com/queue"}]
        return pod

    api.dry_run_pod = admit


@in_virtual_time
async def test_gated_pod_of_kube_scheduler_has_neither_a_node_nor_a_deadline():
    async with virtual_cluster() as cluster:
        api = cluster.api
        cluster.add_node("a")
        add_gates(api)
        spec = a_spec(priority="low") | {"lifetime": {"startDeadlineSeconds": 10}}
        spec["podTemplate"]["spec"]["topologySpreadConstraints"] = SPREAD
        for name in ("first", "second"):
            cluster.submit("team", name, spec)
            await asyncio.sleep(30)

        assert {seen.waiting_reason for seen in cluster.leader.state.stores.sandboxes} == {"SchedulingGated"}
        assert not cluster.pods_on("a")

        for path in api.pods:
            api.objects[path]["spec"] |= {"schedulingGates": None, "nodeName": "a"}
            api.store(path, api.objects[path])
            await asyncio.sleep(5)
            api._start(path)
        await asyncio.sleep(1)

        assert cluster.running() == {"first", "second"}


@pytest.mark.parametrize("age_seconds", [0, 20], ids=["new", "older than the gate"])
@in_virtual_time
async def test_pool_behind_a_gate_says_so(age_seconds):
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        cluster.add_pool("team", a_spec(), ready=2)
        await asyncio.sleep(age_seconds)

        add_gates(cluster.api)
        cluster.submit("team", "box", a_spec())
        await asyncio.sleep(20)

        assert cluster.pool_condition("team")["reason"] == "SchedulingGated"


@in_virtual_time
async def test_sandbox_names_the_reason_for_which_its_pod_was_preempted():
    async with virtual_cluster() as cluster:
        api = cluster.api
        cluster.add_node("a")
        cluster.submit("team", "box", a_spec() | {"recovery": "Never"})
        await asyncio.sleep(5)
        path = pod_path("team", "box")

        condition = {"type": "TerminationTarget", "status": "True", "reason": "WorkloadEvictedDueToPreempted"}
        api.objects[path]["status"]["conditions"].append(condition)
        api.terminate(path, grace_seconds=1)
        await asyncio.sleep(5)

        assert condition["reason"] in api.objects[sandbox_path("team", "box")]["status"]["conditions"][-1]["message"]


def add_gates_to_box(api, *, is_gated):
    """`is_gated` gets the Pod and whether the request is a dry run."""
    dry_run = api.dry_run_pod
    create = api.create_pod
    real_requests = []

    async def admit(body):
        pod = await dry_run(body)
        is_dry_run = not any(body is each for each in real_requests)
        if pod["metadata"]["name"] == "box" and is_gated(pod, is_dry_run):
            pod["spec"]["schedulingGates"] = [{"name": "example.com/queue"}]
        return pod

    async def create_pod(body):
        real_requests.append(body)
        pod, warnings = await create(body)
        if pod["spec"].get("schedulingGates"):
            pod["status"]["conditions"] = [GATED_CONDITION]
            pod = api.store(pod_path("team", "box"), pod)
        return pod, warnings

    api.dry_run_pod = admit
    api.create_pod = create_pod


def submit_box_that_needs_kube_scheduler(cluster):
    spec = a_spec(priority="low") | {"lifetime": {"startDeadlineSeconds": 60}}
    spec["podTemplate"]["spec"]["topologySpreadConstraints"] = SPREAD
    cluster.submit("team", "box", spec)


def submit_enough_to_forget_the_gate(cluster):
    for number in range(110):
        cluster.submit("team", f"plain-{number}", a_spec(memory="64Mi"))


def lift_gate_and_bind(api, node_name):
    path = pod_path("team", "box")
    api.objects[path]["spec"] |= {"schedulingGates": None, "nodeName": node_name}
    api.store(path, api.objects[path])
    api._start(path)


def waiting_reason_of_box(cluster):
    return next(seen.waiting_reason for seen in cluster.leader.state.stores.sandboxes if seen.name == "box")


HIDDEN_GATES = pytest.mark.parametrize(
    "is_gated",
    [lambda _pod, is_dry_run: not is_dry_run, lambda pod, _is_dry_run: "schedulerName" not in pod["spec"]],
    ids=["only real Pods", "only Pods of kube-scheduler"],
)


@HIDDEN_GATES
@in_virtual_time
async def test_pinned_pod_stays_until_a_gate_that_no_dry_run_shows_is_lifted(is_gated):
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        add_gates_to_box(cluster.api, is_gated=is_gated)
        submit_box_that_needs_kube_scheduler(cluster)
        await asyncio.sleep(50)
        assert cluster.api.pods_created == 2

        lift_gate_and_bind(cluster.api, "a")
        await asyncio.sleep(1)

        assert cluster.running() == {"box"}


@HIDDEN_GATES
@in_virtual_time
async def test_sandbox_fails_if_a_gate_that_no_dry_run_shows_outlasts_its_start_deadline(is_gated):
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        add_gates_to_box(cluster.api, is_gated=is_gated)
        submit_box_that_needs_kube_scheduler(cluster)

        await asyncio.sleep(90)

        assert cluster.api.objects[sandbox_path("team", "box")]["status"]["phase"] == "Failed"
        assert not cluster.pods_on("a")


@pytest.mark.slow
@in_virtual_time
async def test_evicted_sandbox_waits_at_a_gate_that_the_operator_has_forgotten_beyond_its_start_deadline():
    async with virtual_cluster() as cluster:
        for name in "ab":
            cluster.add_node(name, cpu="32")
        add_gates_to_box(cluster.api, is_gated=lambda *_: True)
        submit_box_that_needs_kube_scheduler(cluster)
        await asyncio.sleep(5)
        lift_gate_and_bind(cluster.api, "a")
        submit_enough_to_forget_the_gate(cluster)
        await asyncio.sleep(10)
        assert not cluster.leader.state.admission.changes_placement("team")

        cluster.evict(cluster.api.pods[pod_path("team", "box")])
        await asyncio.sleep(90)

        assert waiting_reason_of_box(cluster) == "SchedulingGated"


@pytest.mark.slow
@in_virtual_time
async def test_first_sandbox_of_a_burst_waits_at_its_gate_beyond_its_start_deadline():
    async with virtual_cluster() as cluster:
        for name in "abc":
            cluster.add_node(name, cpu="32")
        add_gates_to_box(cluster.api, is_gated=lambda *_: True)
        await asyncio.sleep(1)

        submit_box_that_needs_kube_scheduler(cluster)
        submit_enough_to_forget_the_gate(cluster)
        await asyncio.sleep(90)

        assert waiting_reason_of_box(cluster) == "SchedulingGated"
