"""Tests the accounting of Pod resource requests that admission control or an in-place resize changes."""

import json
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

import pytest

from tests.integration.conftest import Kubectl
from tests.integration.support.applying import an_image_spec
from tests.integration.support.harness import Object, Objects, OperatorProgram, wait_for
from tests.integration.support.history import History
from tests.integration.support.node_group import NodeGroup, a_sized_template
from tests.integration.support.sandboxes import Sandboxes, simulate, wait_until_views_match_pods
from tests.integration.support.webhook import mutating_webhook

pytestmark = pytest.mark.integration

Hook = Callable[[Object], AbstractContextManager[None]]


@pytest.fixture
def sandboxes(objects: Objects, namespace: str, operator: OperatorProgram) -> Sandboxes:
    return Sandboxes(objects, namespace)


@pytest.fixture
def hook(objects: Objects, namespace: str, kubectl: Kubectl, tmp_path: Path) -> Hook:
    """A context manager for a webhook that sets the resources of the first container of every new Pod."""
    metadata = {"name": "dry", "namespace": namespace}
    containers = [{"name": "main", "image": "busybox"}]
    pod = json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"containers": containers}})

    def acts() -> bool:
        made = json.loads(kubectl("create", "--dry-run=server", "-o", "json", "-f", "-", input=pod).stdout)
        return bool(made["spec"]["containers"][0].get("resources"))

    @contextmanager
    def giving(resources: Object) -> Iterator[None]:
        path = "/spec/containers/0/resources"
        with mutating_webhook(objects, namespace, tmp_path, [{"op": "add", "path": path, "value": resources}]):
            wait_for(acts, what="the webhook acts")
            yield

    return giving


# --- changed by admission control ---


def test_operator_counts_the_requests_that_a_mutating_webhook_sets_instead_of_those_in_the_pod_template(
    node_group: NodeGroup, objects: Objects, hook: Hook
) -> None:
    node = node_group.add_node(cpu="4")

    with hook({"requests": {"cpu": "3", "memory": "2Gi"}}):
        node_group.apply("box", a_sized_template({"cpu": "1"}))
        status = node_group.running("box")
    node_group.apply("too-much", a_sized_template({"cpu": "1001m"}))
    node_group.apply("fits", a_sized_template({"cpu": "1"}))

    assert status["resources"] == {"cpu": "3", "memory": "2Gi"}
    assert node_group.container_resources("box")["requests"]["cpu"] == "3"
    node_group.refused("too-much", text="1 InsufficientCpu")
    assert node_group.running("fits")["nodeName"] == node
    wait_until_views_match_pods(objects)


def test_cpu_request_raised_by_a_webhook_counts_on_the_node_but_does_not_change_the_sandboxs_declared_size(
    node_group: NodeGroup, hook: Hook
) -> None:
    node_group.add_node(cpu="4")

    with hook({"requests": {"cpu": "3500m"}}):
        node_group.apply("box", an_image_spec(cpu="2"))
        status = node_group.running("box")
    node_group.apply("too-much", an_image_spec(cpu="3"))

    assert status["resources"] == {"cpu": "2", "memory": "1Gi"}
    node_group.refused("too-much", text="1 InsufficientCpu")


def test_sandbox_reports_the_kubelet_rejection_of_a_pod_enlarged_by_a_webhook(
    node_group: NodeGroup, sandboxes: Sandboxes, history: History, hook: Hook
) -> None:
    node_group.add_node(cpu="4")

    # kwok does not check capacity, so an annotation makes it reject the Pod as a kubelet would.
    with hook({"requests": {"cpu": "5"}}):
        node_group.apply("box", annotations=simulate(fail_reason="OutOfcpu"))
        history.wait_for_reason("Placed", "NodesRefused", "OutOfcpu")

    sandboxes.patch(metadata={"annotations": dict.fromkeys(simulate(fail_reason=""))})
    node_group.add_node(cpu="4")
    sandboxes.has_phase("Running", seconds=40)


@pytest.fixture
def limits(objects: Objects, namespace: str) -> Object:
    """A LimitRange that allows between 100m and 1 CPU per container."""
    spec = {"limits": [{"type": "Container", "min": {"cpu": "100m"}, "max": {"cpu": "1"}}]}
    metadata = {"name": "limits", "namespace": namespace}
    return objects.create({"apiVersion": "v1", "kind": "LimitRange", "metadata": metadata, "spec": spec})


@pytest.mark.parametrize(("cpu", "bound"), [("2", "maximum cpu usage"), ("50m", "minimum cpu usage")])
def test_sandbox_reports_a_limit_range_rejection_and_runs_after_its_size_is_corrected(
    sandboxes: Sandboxes, history: History, limits: Object, cpu: str, bound: str
) -> None:
    sandboxes.apply(spec=an_image_spec(cpu, "64Mi"))

    history.wait_for_reason("Placed", "RefusedByPolicy", bound)
    assert sandboxes.status()["phase"] == "Pending"
    assert sandboxes.pod() is None

    sandboxes.patch(spec={"resources": {"cpu": "1"}})
    sandboxes.has_phase("Running")


def test_sandbox_rejected_by_a_limit_range_runs_after_the_limit_range_is_deleted(
    sandboxes: Sandboxes, objects: Objects, history: History, limits: Object
) -> None:
    sandboxes.apply(spec=an_image_spec("2", "64Mi"))
    history.wait_for_reason("Placed", "RefusedByPolicy", "maximum cpu usage")

    objects.delete("LimitRange", "limits", sandboxes.namespace)

    sandboxes.has_phase("Running")


# --- changed by an in-place resize ---


def resize(kubectl: Kubectl, node_group: NodeGroup, name: str, cpu: str, container: str = "main") -> None:
    patch = (
        f'{{"spec": {{"containers": [{{"name": "{container}", "resources": {{"requests": {{"cpu": "{cpu}"}}}}}}]}}}}'
    )
    kubectl("patch", "pod", name, "-n", node_group.namespace, "--subresource", "resize", "--patch", patch)


def allocated(objects: Objects, node_group: NodeGroup, name: str, cpu: str, container_name: str = "main") -> None:
    """Write a container's allocated resources as a kubelet would. Without them the API server rejects a resize."""
    held = {"requests": {"cpu": cpu}}
    container = {"name": container_name, "image": "busybox", "imageID": "", "ready": True, "restartCount": 0}
    container |= {"allocatedResources": {"cpu": cpu}, "resources": held}
    body = {"status": {"containerStatuses": [{**container, "state": {"running": {}}}]}}
    objects.patch("Pod", name, body, node_group.namespace, status=True)


def test_pod_resized_in_place_occupies_the_larger_of_its_two_sizes_until_the_kubelet_applies_the_resize(
    node_group: NodeGroup, kubectl: Kubectl, objects: Objects
) -> None:
    node = node_group.add_node(cpu="4")
    node_group.apply("box", a_sized_template({"cpu": "1"}))
    node_group.running("box")
    uid = node_group.pod("box")["metadata"]["uid"]
    allocated(objects, node_group, "box", "1")

    resize(kubectl, node_group, "box", "3")
    wait_for(lambda: node_group.status("box")["resources"]["cpu"] == "3", what="the status shows the larger size")
    node_group.apply("other", a_sized_template({"cpu": "2"}))
    node_group.refused("other", text="1 InsufficientCpu")
    allocated(objects, node_group, "box", "3")
    resize(kubectl, node_group, "box", "2")
    node_group.apply("probe")  # Running one more Sandbox gives the operator time to see the earlier Pod resize.
    node_group.running("probe")
    node_group.refused("other", text="1 InsufficientCpu")
    node_group.delete("probe")
    allocated(objects, node_group, "box", "2")

    assert node_group.running("other")["nodeName"] == node
    wait_for(lambda: node_group.status("box")["resources"]["cpu"] == "2", what="the status shows the smaller size")
    assert node_group.pod("box")["metadata"]["uid"] == uid
    assert node_group.status("box")["placement"]["attempt"] == 1
    wait_until_views_match_pods(objects)


def test_infeasible_in_place_resize_is_not_counted_against_the_node(
    node_group: NodeGroup, kubectl: Kubectl, objects: Objects
) -> None:
    node = node_group.add_node(cpu="4")
    node_group.apply("box", a_sized_template({"cpu": "1"}))
    node_group.running("box")
    allocated(objects, node_group, "box", "1")
    resize(kubectl, node_group, "box", "4")
    wait_for(lambda: node_group.status("box")["resources"]["cpu"] == "4", what="the status shows the requested size")

    pending = {"type": "PodResizePending", "status": "True", "reason": "Infeasible", "message": "static CPUs"}
    conditions = [*node_group.pod("box")["status"]["conditions"], pending]
    objects.patch("Pod", "box", {"status": {"conditions": conditions}}, node_group.namespace, status=True)
    node_group.apply("other", a_sized_template({"cpu": "3"}))

    assert node_group.running("other")["nodeName"] == node
    assert node_group.status("box")["phase"] == "Running"
    wait_for(lambda: node_group.status("box")["resources"]["cpu"] == "1", what="the status shows the allocated size")


def test_sandbox_without_a_pod_template_keeps_its_declared_size_when_its_pod_is_resized(
    node_group: NodeGroup, kubectl: Kubectl, objects: Objects
) -> None:
    node_group.add_node(cpu="4")
    node_group.apply("box", an_image_spec(cpu="3"))
    node_group.running("box")
    allocated(objects, node_group, "box", "750m", "sandbox")

    resize(kubectl, node_group, "box", "2500m", container="sandbox")
    node_group.apply("probe")  # Running one more Sandbox gives the operator time to see the earlier Pod resize.
    node_group.running("probe")
    node_group.apply("other", a_sized_template({"cpu": "2"}))

    node_group.refused("other", text="1 InsufficientCpu")
    assert node_group.status("box")["resources"] == {"cpu": "3", "memory": "1Gi"}
    wait_until_views_match_pods(objects)
