"""Pod resource requests that are changed by admission control or by an in-place resize."""

import json
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

import pytest

from sandberth.cluster.local import LocalCluster
from tests.integration.applying import an_image_spec
from tests.integration.bed import Object, Objects, OperatorProgram, wait_for
from tests.integration.berths import Berths, a_sized_template, berths_in
from tests.integration.boxes import Boxes, plays, views_are_the_pods
from tests.integration.conftest import Kubectl
from tests.integration.history import History
from tests.integration.webhook import mutating_webhook

pytestmark = pytest.mark.integration

Hook = Callable[[Object], AbstractContextManager[None]]


@pytest.fixture
def boxes(objects: Objects, home: str, operator: OperatorProgram) -> Boxes:
    return Boxes(objects, home)


@pytest.fixture
def berths(cluster: LocalCluster, objects: Objects, home: str, operator: OperatorProgram) -> Iterator[Berths]:
    with berths_in(cluster, objects, home, operator) as berths:
        yield berths


@pytest.fixture
def hook(objects: Objects, home: str, kubectl: Kubectl, tmp_path: Path) -> Hook:
    """A context manager for a webhook that sets the resources of the first container of every new Pod."""
    metadata, containers = {"name": "dry", "namespace": home}, [{"name": "main", "image": "busybox"}]
    pod = json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"containers": containers}})

    def acts() -> bool:
        made = json.loads(kubectl("create", "--dry-run=server", "-o", "json", "-f", "-", input=pod).stdout)
        return bool(made["spec"]["containers"][0].get("resources"))

    @contextmanager
    def giving(resources: Object) -> Iterator[None]:
        path = "/spec/containers/0/resources"
        with mutating_webhook(objects, home, tmp_path, [{"op": "add", "path": path, "value": resources}]):
            wait_for(acts, what="the webhook acts")
            yield

    return giving


# --- changed by admission control ---


def test_template_sandbox_is_accounted_with_the_requests_set_by_a_mutating_webhook(
    berths: Berths, objects: Objects, hook: Hook
) -> None:
    node = berths.add_node(cpu="4")

    with hook({"requests": {"cpu": "3", "memory": "2Gi"}}):
        berths.apply("box", a_sized_template({"cpu": "1"}))
        status = berths.running("box")
    berths.apply("too-much", a_sized_template({"cpu": "1001m"}))
    berths.apply("fits", a_sized_template({"cpu": "1"}))

    assert status["resources"] == {"cpu": "3", "memory": "2Gi"}
    assert berths.container_resources("box")["requests"]["cpu"] == "3"
    berths.refused("too-much", text="1 InsufficientCpu")
    assert berths.running("fits")["nodeName"] == node
    views_are_the_pods(objects)


def test_image_sandbox_keeps_its_nominal_size_while_webhook_requests_count_on_the_node(
    berths: Berths, hook: Hook
) -> None:
    berths.add_node(cpu="4")

    with hook({"requests": {"cpu": "3500m"}}):
        berths.apply("box", an_image_spec(cpu="2"))
        status = berths.running("box")
    berths.apply("too-much", an_image_spec(cpu="3"))

    assert status["resources"] == {"cpu": "2", "memory": "1Gi"}
    berths.refused("too-much", text="1 InsufficientCpu")


def test_sandbox_reports_the_kubelet_rejection_of_a_pod_enlarged_by_a_webhook(
    berths: Berths, boxes: Boxes, history: History, hook: Hook
) -> None:
    berths.add_node(cpu="4")

    # kwok does not check capacity, so an annotation makes it reject the Pod as a kubelet would.
    with hook({"requests": {"cpu": "5"}}):
        berths.apply("box", annotations=plays(fail_reason="OutOfcpu"))
        history.said("Placed", "NodesRefused", "OutOfcpu")

    boxes.patch(metadata={"annotations": dict.fromkeys(plays(fail_reason=""))})
    berths.add_node(cpu="4")
    boxes.has_phase("Running", seconds=40)


@pytest.fixture
def limits(objects: Objects, home: str) -> Object:
    """A LimitRange that allows between 100m and 1 CPU per container."""
    spec = {"limits": [{"type": "Container", "min": {"cpu": "100m"}, "max": {"cpu": "1"}}]}
    metadata = {"name": "limits", "namespace": home}
    return objects.create({"apiVersion": "v1", "kind": "LimitRange", "metadata": metadata, "spec": spec})


@pytest.mark.parametrize(("cpu", "bound"), [("2", "maximum cpu usage"), ("50m", "minimum cpu usage")])
def test_sandbox_reports_a_limit_range_rejection_and_runs_after_its_size_is_corrected(
    boxes: Boxes, history: History, limits: Object, cpu: str, bound: str
) -> None:
    boxes.apply(spec=an_image_spec(cpu, "64Mi"))

    history.said("Placed", "RefusedByPolicy", bound)
    assert boxes.status()["phase"] == "Pending"
    assert boxes.pod() is None

    boxes.patch(spec={"resources": {"cpu": "1"}})
    boxes.has_phase("Running")


def test_sandbox_rejected_by_a_limit_range_runs_after_the_limit_range_is_deleted(
    boxes: Boxes, objects: Objects, history: History, limits: Object
) -> None:
    boxes.apply(spec=an_image_spec("2", "64Mi"))
    history.said("Placed", "RefusedByPolicy", "maximum cpu usage")

    objects.delete("LimitRange", "limits", boxes.namespace)

    boxes.has_phase("Running")


# --- changed by an in-place resize ---


def resize(kubectl: Kubectl, berths: Berths, name: str, cpu: str, container: str = "main") -> None:
    patch = (
        f'{{"spec": {{"containers": [{{"name": "{container}", "resources": {{"requests": {{"cpu": "{cpu}"}}}}}}]}}}}'
    )
    kubectl("patch", "pod", name, "-n", berths.namespace, "--subresource", "resize", "--patch", patch)


def allocated(objects: Objects, berths: Berths, name: str, cpu: str, container_name: str = "main") -> None:
    """Write a container's allocated resources as a kubelet would. Without them the API server rejects a resize."""
    held = {"requests": {"cpu": cpu}}
    container = {"name": container_name, "image": "busybox", "imageID": "", "ready": True, "restartCount": 0}
    container |= {"allocatedResources": {"cpu": cpu}, "resources": held}
    body = {"status": {"containerStatuses": [{**container, "state": {"running": {}}}]}}
    objects.patch("Pod", name, body, berths.namespace, status=True)


def test_in_place_resize_counts_an_increase_at_once_and_a_decrease_once_the_kubelet_applies_it(
    berths: Berths, kubectl: Kubectl, objects: Objects
) -> None:
    node = berths.add_node(cpu="4")
    berths.apply("box", a_sized_template({"cpu": "1"}))
    berths.running("box")
    uid = berths.pod("box")["metadata"]["uid"]
    allocated(objects, berths, "box", "1")

    resize(kubectl, berths, "box", "3")
    wait_for(lambda: berths.status("box")["resources"]["cpu"] == "3", what="the larger size is told")
    berths.apply("other", a_sized_template({"cpu": "2"}))
    berths.refused("other", text="1 InsufficientCpu")
    allocated(objects, berths, "box", "3")
    resize(kubectl, berths, "box", "2")
    berths.apply("probe")  # Once this Sandbox runs, the operator has seen the resize.
    berths.running("probe")
    berths.refused("other", text="1 InsufficientCpu")
    berths.delete("probe")
    allocated(objects, berths, "box", "2")

    assert berths.running("other")["nodeName"] == node
    wait_for(lambda: berths.status("box")["resources"]["cpu"] == "2", what="the smaller size is told")
    assert berths.pod("box")["metadata"]["uid"] == uid
    assert berths.status("box")["placement"]["attempt"] == 1
    views_are_the_pods(objects)


def test_infeasible_in_place_resize_is_not_counted_against_the_node(
    berths: Berths, kubectl: Kubectl, objects: Objects
) -> None:
    node = berths.add_node(cpu="4")
    berths.apply("box", a_sized_template({"cpu": "1"}))
    berths.running("box")
    allocated(objects, berths, "box", "1")
    resize(kubectl, berths, "box", "4")
    wait_for(lambda: berths.status("box")["resources"]["cpu"] == "4", what="what is wanted is counted")

    pending = {"type": "PodResizePending", "status": "True", "reason": "Infeasible", "message": "static CPUs"}
    conditions = [*berths.pod("box")["status"]["conditions"], pending]
    objects.patch("Pod", "box", {"status": {"conditions": conditions}}, berths.namespace, status=True)
    berths.apply("other", a_sized_template({"cpu": "3"}))

    assert berths.running("other")["nodeName"] == node
    assert berths.status("box")["phase"] == "Running"
    wait_for(lambda: berths.status("box")["resources"]["cpu"] == "1", what="what it has is told")


def test_image_sandbox_keeps_its_nominal_size_when_its_pod_is_resized(
    berths: Berths, kubectl: Kubectl, objects: Objects
) -> None:
    berths.add_node(cpu="4")
    berths.apply("box", an_image_spec(cpu="3"))
    berths.running("box")
    allocated(objects, berths, "box", "750m", "sandbox")

    resize(kubectl, berths, "box", "2500m", container="sandbox")
    berths.apply("probe")  # Once this Sandbox runs, the operator has seen the resize.
    berths.running("probe")
    berths.apply("other", a_sized_template({"cpu": "2"}))

    berths.refused("other", text="1 InsufficientCpu")
    assert berths.status("box")["resources"] == {"cpu": "3", "memory": "1Gi"}
    views_are_the_pods(objects)
