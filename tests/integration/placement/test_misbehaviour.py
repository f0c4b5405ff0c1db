"""A broken node, a mistyped Sandbox or a failing webhook does not spoil placement for the others."""

import itertools
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest

from sandberth.kube import names
from sandberth.lab.cluster import services
from tests.integration.conftest import temporary_namespace
from tests.integration.support.applying import an_image_spec
from tests.integration.support.cli import run_command
from tests.integration.support.harness import wait_for
from tests.integration.support.kubelets import kubelets
from tests.integration.support.node_group import PENDING, VIEW_SECONDS, condition
from tests.integration.support.pools import Pool
from tests.integration.support.sandboxes import Sandboxes, attempt_of, simulate
from tests.integration.support.webhook import mutating_webhook
from tests.support.exposition import value_of

pytestmark = pytest.mark.integration
SMALL = an_image_spec("100m", "64Mi")


@pytest.fixture
def other(objects, namespace, node_group):
    """The Sandboxes of a second namespace."""
    with temporary_namespace(f"{namespace}-other", objects) as name:
        yield Sandboxes(objects, name)


def on(node, fault):
    return lambda pod: fault if pod["spec"]["nodeName"] == node else None


def schedulable(node_group, node):
    return condition(node_group.capacity(node)["status"], "Schedulable")


def wait_until_failing(node_group, node):
    wait_for(lambda: schedulable(node_group, node)["reason"] == "StartsFailing", VIEW_SECONDS, f"{node} is failing")


def run_one(node_group, name, **placement):
    node_group.apply(name, SMALL | {"placement": placement}, annotations=PENDING)
    return node_group.running(name)["nodeName"]


@pytest.mark.versions
@pytest.mark.parametrize("fault", ["StartError", "FailedCreatePodSandBox"])
def test_sandboxes_leave_a_broken_node_which_is_named_and_avoided_until_it_is_repaired(
    cluster, objects, operator, node_group, fault
):
    bad, *_ = node_group.add_nodes(3)
    with kubelets(cluster, objects, node_group.namespace, on(bad, fault)) as played:
        for number in range(3):
            node_group.apply(f"box-{number}", SMALL | {"placement": {"preferredNode": bad}}, annotations=PENDING)
        node_group.running("box-0", "box-1", "box-2")
        wait_until_failing(node_group, bad)

        assert bad not in node_group.nodes_of()
        assert fault in schedulable(node_group, bad)["message"]
        selector = f"reason=StartsFailing,involvedObject.name={bad}"
        wait_for(lambda: objects.list("Event", "default", field_selector=selector), what="an Event names the node")
        assert f"starts fail on {bad};" in run_command(cluster.kubeconfig, "doctor", "--output=json").stdout

        operator.kill()
        operator.restart()
        tries = played.pods[bad]
        for number in range(8):
            run_one(node_group, f"later-{number}", preferredNode=bad)
        assert played.pods[bad] - tries <= 1, "a new leader knows it too"

        played.fault_of = lambda _: None
        numbers = itertools.count()
        wait_for(lambda: run_one(node_group, f"try-{next(numbers)}", preferredNode=bad) == bad, 60, "it is used again")
    wait_for(lambda: schedulable(node_group, bad)["status"] == "True", VIEW_SECONDS, "it is no longer failing")
    assert "failingStarts" not in node_group.view(bad)


def test_one_namespace_cannot_push_another_off_a_node(cluster, objects, node_group, other):
    bad, _ = node_group.add_nodes(2)
    with kubelets(cluster, objects, node_group.namespace, on(bad, "StartError")):
        for number in range(2):
            run_one(node_group, f"box-{number}", preferredNode=bad)
        wait_until_failing(node_group, bad)

        other.apply(placement={"preferredNode": bad})

        assert other.has_phase("Running")["nodeName"] == bad


@pytest.mark.smoke
def test_mistyped_command_fails_after_three_pods_and_marks_no_node(cluster, objects, node_group):
    nodes = node_group.add_nodes(4)

    def fault_of(pod):
        return "StartError" if "command" in pod["spec"]["containers"][0] else None

    with kubelets(cluster, objects, node_group.namespace, fault_of) as played:
        for number in range(8):
            node_group.apply(f"typo-{number}", SMALL | {"command": ["typo"]}, annotations=PENDING)
        wait_for(lambda: node_group.phases() == {"Failed": 8}, 60, "all have failed")
        assert set(played.by_name.values()) == {3}
        assert "StartError" in condition(node_group.status("typo-0"), "Finished")["message"]

        assert [run_one(node_group, f"good-{node}", preferredNode=node) for node in nodes] == nodes


def test_pool_fills_on_the_other_nodes(cluster, objects, node_group):
    bad, *_ = node_group.add_nodes(3)
    template = SMALL | {"placement": {"nodeSelector": node_group.selector}}
    with kubelets(cluster, objects, node_group.namespace, on(bad, "ErrImagePull")) as played:
        pool = Pool(objects, node_group.namespace, template, ready=12, metadata={"annotations": PENDING}).full()

        assert bad not in {pod["spec"]["nodeName"] for pod in pool.pods().values()}
        assert 1 <= played.pods[bad] <= 4


def test_scheduler_extender_avoids_a_node_that_only_the_operator_knows_to_be_failing(cluster, objects, node_group):
    bad, good = node_group.add_nodes(2)

    def create(name, **spec):
        spec |= {"nodeSelector": node_group.selector, "containers": [{"name": "main", "image": "busybox"}]}
        metadata = {"name": name, "namespace": node_group.namespace, "annotations": PENDING}
        objects.create({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})

    def extender_knows():
        return value_of(services.metrics(cluster, services.SCORES), "sandberth_node_schedulable", node=bad) == 0

    services.start_scheduler(cluster)
    try:
        with kubelets(cluster, objects, node_group.namespace, on(bad, "FailedCreatePodSandBox")) as played:
            for number, node in enumerate((bad, bad, good)):
                create(f"first-{number}", nodeName=node)
            wait_for(extender_knows, VIEW_SECONDS, "the extender knows")
            for number in range(12):
                create(f"later-{number}", schedulerName=names.SCHEDULER_NAME)
            wait_for(lambda: played.pods.total() == 15, 60, "all Pods are bound")

            assert played.pods[bad] <= 3
    finally:
        services.stop(cluster, services.SCHEDULER)
        services.stop(cluster, services.SCORES)


def wait_until_called(objects, namespace):
    """Wait until the API server calls a new webhook, which fails."""
    pod = {"metadata": {"name": "probe", "namespace": namespace}, "spec": {"containers": [{"name": "a", "image": "a"}]}}

    def fails():
        try:
            objects.create({"apiVersion": "v1", "kind": "Pod", **pod}, dry_run="All")
        except Exception as error:  # noqa: BLE001 - The client has one class for each status code.
            return "Internal error" in str(error)
        return False

    wait_for(fails, 60, "the webhook is called")


@pytest.mark.versions
@pytest.mark.parametrize("how", ["hangs", "returns a bad patch"])
def test_failing_webhook_of_one_namespace_takes_no_capacity_from_another(objects, node_group, other, tmp_path, how):
    node_group.add_node(memory="2Gi")
    patch = [{"op": "replace", "path": "/spec/missing/0", "value": 1}]
    may_answer = Event() if how == "hangs" else None
    with mutating_webhook(objects, node_group.namespace, tmp_path, patch, may_answer=may_answer, timeout_seconds=1):
        wait_until_called(objects, node_group.namespace)
        for number in range(3):
            node_group.apply(f"stuck-{number}")
        for number in range(3):
            node_group.refused(f"stuck-{number}", "RefusedByPolicy", "Internal error")

        other.apply(spec=an_image_spec(memory="2Gi"), placement={"nodeSelector": node_group.selector})

        other.has_phase("Running")


def test_creates_that_hang_in_every_slot_do_not_stop_another_namespace(objects, operator, node_group, other, tmp_path):
    node_group.add_node(cpu="16")
    with mutating_webhook(objects, node_group.namespace, tmp_path, [], may_answer=Event(), timeout_seconds=30):
        numbers = itertools.count()

        def add_stuck(count):
            for _ in range(count):
                node_group.apply(f"stuck-{next(numbers)}", SMALL)

        add_stuck(50)

        def all_slots_hang():
            add_stuck(5)  # The first ones may have started before the webhook took effect.
            return value_of(operator.metrics(), "sandberth_pace_under_way", verb="create") >= 48

        wait_for(all_slots_hang, 20)
        errors = value_of(operator.metrics(), "sandberth_pod_creates_total", outcome="refused")

        other.apply()
        other.has_phase("Running")

        assert value_of(operator.metrics(), "sandberth_pod_creates_total", outcome="refused") == errors, "none gave up"


@pytest.mark.parametrize(("fault", "pods"), [("StartError", 2), ("ErrImagePull", 2), ("StartError everywhere", 3)])
def test_client_waits_for_the_exit_of_the_pod_that_a_sandbox_ends_up_with(cluster, objects, client, fault, pods):
    def fault_of(pod):
        return fault.split()[0] if "everywhere" in fault or attempt_of(pod) == 1 else None

    annotations = PENDING | simulate(exit="7", exit_after="100ms")
    sandbox = client.create(name="box", image="busybox", cpu="100m", memory="64Mi", annotations=annotations)
    wait_for(lambda: objects.get("Pod", "box", sandbox.namespace), what="the first Pod")
    with ThreadPoolExecutor(1) as thread:
        ended = thread.submit(sandbox.wait_exit, timeout=60)
        with kubelets(cluster, objects, sandbox.namespace, fault_of) as played:
            assert (ended.result().code, played.pods.total()) == (128 if "everywhere" in fault else 7, pods)
