"""Tests on a real API server that the operator's permissions for unbound Pods reach only its own Pods."""

import json
from pathlib import Path

import pytest

from sandberth.kube import names
from tests.integration.support.applying import CONTAINERS, refusal
from tests.integration.support.harness import wait_for

# An operator would delete these Pods, because their owners do not exist.
pytestmark = [pytest.mark.integration, pytest.mark.versions, pytest.mark.usefixtures("no_operator")]

POLICIES = Path(__file__).parents[3] / "manifests/base/admission-unbound.yaml"
OPERATOR = f"system:serviceaccount:{names.NAMESPACE}:{names.OPERATOR_SERVICE_ACCOUNT}"
ATTEMPT = {names.ATTEMPT_LABEL: "uid.1"}
MARK = {"status": {"conditions": [{"type": "PodScheduled", "status": "False", "reason": "Unschedulable"}]}}
FOREIGN = "may bind only Pods with the label"


class Pods:
    """Creates Pods as the administrator, and writes to them as the operator. A write returns its rejection, or ""."""

    def __init__(self, objects, kubectl, namespace):
        self.objects = objects
        self.kubectl = kubectl
        self.namespace = namespace
        self.node = objects.list("Node")[0]["metadata"]["name"]

    def create(self, name="own", *, labels=ATTEMPT, owner=None, **spec):
        """Create a Pod like an unbound one. `owner` changes fields of its owner reference."""
        # The garbage collector leaves a Pod alone if it cannot look up the API version of its owner.
        reference = {"apiVersion": f"{names.GROUP}/v0", "kind": "Sandbox", "name": name, "uid": "uid"}
        owners = [{**reference, "controller": True, **(owner or {})}]
        metadata = {"name": name, "namespace": self.namespace, "labels": labels, "ownerReferences": owners}
        spec = {"containers": CONTAINERS, "schedulerName": "sandberth-operator", **spec}
        self.objects.create({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})

    def get(self, name="own"):
        return self.objects.get("Pod", name, self.namespace)

    def patch(self, body, name="own", *, status=True):
        operator = self.objects.impersonating(OPERATOR)
        return refusal(lambda: operator.patch("Pod", name, body, self.namespace, status=status))

    def bind(self, name="own", *, user=OPERATOR, dry_run=False, **metadata):
        metadata = {"name": name, "labels": ATTEMPT, "annotations": {names.NODE_UID_ANNOTATION: "n"}, **metadata}
        body = {"apiVersion": "v1", "kind": "Binding", "metadata": metadata}
        body["target"] = {"kind": "Node", "name": self.node}
        path = f"/api/v1/namespaces/{self.namespace}/pods/{name}/binding" + "?dryRun=All" * dry_run
        return self.kubectl(
            "create", "--raw", path, "-f", "-", "--as", user, input=json.dumps(body), check=False
        ).stderr

    def create_foreign(self, name="foreign"):
        """Create another scheduler's Pod, and wait until the policy's cache of Pods has it."""
        self.create(name, labels={}, schedulerName="another")
        wait_for(lambda: FOREIGN in self.bind(name, dry_run=True), what="the Binding is rejected")


@pytest.fixture
def pods(objects, kubectl, namespace):
    yield Pods(objects, kubectl, namespace)
    kubectl("-n", namespace, "delete", "pods", "--all", "--force")


@pytest.mark.parametrize("kind", [names.SANDBOX_KIND, names.SANDBOXPOOL_KIND])
def test_operator_may_mark_and_bind_its_own_pod_beside_foreign_ones(pods, kind):
    pods.create_foreign()
    pods.create(owner={"kind": kind})

    assert pods.patch(MARK) == ""
    assert pods.patch({"status": {"conditions": None}}) == ""
    assert pods.bind() == ""

    assert pods.get()["spec"]["nodeName"] == pods.node
    assert "only of its own unbound Pods" in pods.patch(MARK)


def test_operator_may_bind_to_a_node_whose_zone_the_api_server_copies_into_the_binding(pods, objects, unique_name):
    labels = {"topology.kubernetes.io/zone": "a", "topology.kubernetes.io/region": "b"}
    node = {"metadata": {"name": unique_name, "labels": labels}, "spec": {"unschedulable": True}}
    objects.create({"apiVersion": "v1", "kind": "Node", **node})
    try:
        pods.node = unique_name
        pods.create()

        assert pods.bind() == ""
    finally:
        objects.delete("Node", unique_name)


@pytest.mark.parametrize(
    "difference",
    [
        {"schedulerName": "another"},
        {"owner": {"controller": False}},
        {"owner": {"kind": "Job"}},
        {"owner": {"apiVersion": "agents.example.com/v0"}},
    ],
    ids=str,
)
def test_operator_may_not_write_the_status_of_a_pod_that_is_not_its_own(pods, difference):
    pods.create(**difference)

    assert "only of its own unbound Pods" in pods.patch(MARK)


@pytest.mark.parametrize(
    "change",
    [
        {"status": {"phase": "Failed"}},
        {"status": {"phase": None}},
        {"status": {"nominatedNodeName": "node-1"}},
        {"status": {"conditions": [{"type": "Ready", "status": "True"}]}},
        {"metadata": {"labels": {names.POOL_LABEL: "pool"}}},
        {"metadata": {"labels": None}},
        {"metadata": {"annotations": {"a": "b"}}},
        {"metadata": {"finalizers": ["example.com/stay"]}},
    ],
    ids=str,
)
def test_operator_may_change_nothing_but_the_condition_pod_scheduled_through_the_status(pods, change):
    pods.create()

    assert "only the condition PodScheduled" in pods.patch(change)


@pytest.mark.parametrize(
    "metadata",
    [{"labels": {**ATTEMPT, names.NETWORK_LABEL: "Internet"}}, {"annotations": {names.PROGRAM_ANNOTATION: "A2:sh."}}],
    ids=["label", "annotation"],
)
def test_binding_of_the_operator_may_not_set_other_labels_or_annotations(pods, metadata):
    pods.create()

    assert "may add no label, and only the annotation" in pods.bind(**metadata)


def test_operator_may_not_bind_a_foreign_pod_or_label_it_as_its_own(pods):
    pods.create_foreign()
    relabel = {"metadata": {"labels": {**ATTEMPT, names.POOL_LABEL: "pool"}}}

    assert "must repeat the Pod's label" in pods.bind("foreign", labels={})
    assert "only the metadata of Pods with the label" in pods.patch(relabel, "foreign", status=False)
    assert "only of its own unbound Pods" in pods.patch(relabel, "foreign")
    assert FOREIGN in pods.bind("foreign")


def test_kube_scheduler_may_still_bind_any_pod(pods):
    pods.create_foreign()

    assert pods.bind("foreign", user="system:kube-scheduler", labels={}, annotations={"a": "b"}) == ""


def test_policy_sees_new_foreign_pods_after_it_was_deleted_and_applied_again(pods, kubectl):
    pods.create_foreign()
    try:
        kubectl("delete", "-f", str(POLICIES))
        wait_for(lambda: pods.bind("foreign", dry_run=True) == "", what="the policy is gone")
    finally:
        kubectl("apply", "-k", str(POLICIES.parents[1] / "overlays/local"))
    wait_for(lambda: FOREIGN in pods.bind("foreign", dry_run=True), what="the policy is back")

    pods.create_foreign("later")

    pods.create()
    assert pods.bind() == ""


def test_operator_may_change_only_the_mark_of_a_full_node_and_only_on_its_own_pods(pods):
    pods.create()
    pods.create("foreign", labels={})
    mark = {names.NODE_FULL_LABEL: "true"}

    assert pods.patch({"metadata": {"labels": mark}}, status=False) == ""
    assert pods.patch({"metadata": {"labels": dict.fromkeys(mark)}}, status=False) == ""
    assert "may change only" in pods.patch({"metadata": {"labels": mark}}, "foreign", status=False)
    for more in (
        {"labels": mark | {"a": "b"}},
        {"labels": None},
        {"annotations": {"a": "b"}},
        {"ownerReferences": None},
    ):
        assert "may change only" in pods.patch({"metadata": {"labels": mark} | more}, status=False)
