"""The operator keeps one NodeCapacity for each Node, and publishes its view of the node there."""

import json
from datetime import UTC, datetime

import pytest

from sandberth.kube import names
from tests.integration.conftest import Kubectl
from tests.integration.support.applying import an_image_spec
from tests.integration.support.cli import run_command
from tests.integration.support.harness import Object, Objects, OperatorProgram, wait_for
from tests.integration.support.manual_reporter import ManualReporter
from tests.integration.support.node_group import VIEW_SECONDS, NodeGroup, a_sized_template

pytestmark = [pytest.mark.integration, pytest.mark.smoke]


def _status(node_group: NodeGroup, node: str) -> Object:
    capacity = node_group.capacity(node)
    status: Object = (capacity or {}).get("status") or {}
    return status


def _conditions(node_group: NodeGroup, node: str) -> dict[str, tuple[str, str]]:
    conditions = _status(node_group, node).get("conditions", ())
    return {item["type"]: (item["status"], item["reason"]) for item in conditions}


@pytest.mark.main_path
def test_every_node_is_the_owner_of_its_nodecapacity(node_group: NodeGroup, objects: Objects) -> None:
    node_group.add_node()

    owners = {
        capacity["metadata"]["name"]: capacity["metadata"].get("ownerReferences")
        for capacity in objects.list(names.NODECAPACITY_KIND)
    }

    for node in objects.list("Node"):
        name = node["metadata"]["name"]
        uid = node["metadata"]["uid"]
        assert owners[name] == [{"apiVersion": "v1", "kind": "Node", "name": name, "uid": uid}]


def test_deleted_nodecapacity_is_recreated_without_its_settings(node_group: NodeGroup, objects: Objects) -> None:
    node = node_group.add_node()
    node_group.disable(node, unschedulable=True)
    node_group.apply("box")
    node_group.refused("box", text="1 Disabled")
    old = objects.get(names.NODECAPACITY_KIND, node)
    assert old is not None

    objects.delete(names.NODECAPACITY_KIND, node)

    made = wait_for(lambda: node_group.capacity(node), what="a new one")
    assert made is not None
    assert made["metadata"]["uid"] != old["metadata"]["uid"]
    assert node_group.running("box")["nodeName"] == node
    selector = f"reason=NodeSettingsLost,involvedObject.name={node}"
    (event,) = wait_for(lambda: objects.list("Event", field_selector=selector), what="a warning")
    assert '"unschedulable": true' in event["message"]


def test_nodecapacity_owned_by_another_node_uid_is_recreated(node_group: NodeGroup, objects: Objects) -> None:
    node = node_group.add_node()
    right = node_group.capacity(node)
    assert right is not None
    other = {"apiVersion": "v1", "kind": "Node", "name": node, "uid": "00000000-0000-0000-0000-000000000001"}

    objects.patch(names.NODECAPACITY_KIND, node, {"metadata": {"ownerReferences": [other]}})

    made = wait_for(lambda: node_group.capacity(node), what="one that belongs to the Node")
    assert made is not None
    assert made["metadata"]["uid"] != right["metadata"]["uid"]


@pytest.mark.main_path
def test_nodecapacity_status_counts_existing_pods_and_reported_sandboxes_that_have_no_pod(
    node_group: NodeGroup, kubectl: Kubectl, objects: Objects, operator: OperatorProgram, flags
) -> None:
    flags(sandbox_placement_id_reconciliation="true")
    node, idle = node_group.add_nodes(2, cpu="16", memory="64Gi")
    only = {"placement": {"nodeSelector": {"kubernetes.io/hostname": node}}}
    node_group.foreign_pod("other", node, {"cpu": "1500m", "memory": "3Gi"})
    node_group.foreign_pod("empty", node, {})
    node_group.apply("image", an_image_spec(cpu="2", memory="1Gi") | only)
    node_group.apply("small", an_image_spec(cpu="10m", memory="512Mi") | only)
    node_group.apply("template", a_sized_template({"cpu": "250m"}, {"memory": "2Gi"}) | only)
    nominal = {"resources": {"cpu": "4", "memory": "8Gi"}}
    node_group.apply("nominal", a_sized_template({"cpu": "250m"}) | nominal | only)
    node_group.apply("gone", an_image_spec(cpu="4") | only)
    node_group.running("image", "small", "template", "nominal", "gone")
    confirmed = [f"{node_group.pod(name)['metadata']['labels'][names.ATTEMPT_LABEL]} 1 1" for name in ("image", "gone")]
    node_group.delete("gone")
    wait_for(lambda: node_group.nodes_of() == {node: 6}, what="the deleted one has gone")
    capacity = {"cpu": "16", "memory": "64Gi"}
    listed = [*confirmed, "unknown-to-us.1 100 1073741824"]
    ManualReporter(node_group, objects, operator).report(node, 1, 1, "3", capacity=capacity, sandboxes=listed)

    expected = {
        # The node's Pods add up to 7760m CPU and 14.5Gi of memory. A sandbox that appears only in the node's report
        # adds 100m and 1Gi.
        "accounted": {"cpu": "7860m", "memory": "15872Mi"},
        "inProgress": 0,
        "unconfirmed": 3,
        "sandboxes": 5,
    }
    wait_for(lambda: _status(node_group, node).get("view") == expected, VIEW_SECONDS, "the sums")
    wait_for(lambda: "view" in _status(node_group, idle), VIEW_SECONDS, "the view of the other node")
    assert _status(node_group, idle)["view"]["accounted"] == {"cpu": "0", "memory": "0"}
    header, row = kubectl("get", "nodecapacities", node, "-o", "wide").stdout.splitlines()
    assert header.split()[:5] == ["NAME", "SCHEDULABLE", "CPU", "ALLOCATED", "ACCOUNTED"]
    assert row.split()[:5] == [node, "True", "16", "3", "7860m"]
    assert _conditions(node_group, node) == {"Fresh": ("True", "Reported"), "Schedulable": ("True", "Schedulable")}


def test_nodecapacity_metrics_top_command_and_placement_agree_on_a_nodes_cpu_load_after_an_operator_restart(
    node_group, cluster, objects, operator, flags
):
    node = node_group.add_node(cpu="16")
    ManualReporter(node_group, objects, operator).report(node, 1, 1, "5", reportedAt=f"{datetime.now(UTC):%FT%TZ}")
    node_group.apply("first")
    node_group.running("first")
    operator.kill()
    operator.restart()

    for optimistic, by_id, cpu in (("true", "false", "6"), ("false", "false", "5"), ("true", "true", "3")):
        flags(sandbox_placement_optimistic_resource_accounting=optimistic, sandbox_placement_id_reconciliation=by_id)

        wait_for(lambda cpu=cpu: node_group.view(node)["accounted"]["cpu"] == cpu, what=f"the view shows {cpu}")
        node_group.wait_for_metric("accounted_cpu_cores", {node: float(cpu)})
        rows = json.loads(run_command(cluster.kubeconfig, "top", "-o", "json").stdout)["nodes"]
        assert [row["accounted"]["cpu"] for row in rows if row["name"] == node] == [cpu]
        node_group.apply(f"after-{cpu}")
        assert node_group.running(f"after-{cpu}")["placement"]["candidates"][0]["accounted"] == cpu


def test_nodecapacity_conditions_say_why_a_node_is_unschedulable(node_group: NodeGroup, objects: Objects) -> None:
    good, cordoned, tainted, disabled, full, down, at_limit = node_group.add_nodes(7)
    node_group.set_node(cordoned, unschedulable=True)
    node_group.set_node(tainted, taints=[{"key": "team", "value": "a", "effect": "NoSchedule"}])
    node_group.set_capacity(disabled, unschedulable=True)
    node_group.set_capacity(at_limit, maxSandboxes=0)
    node_group.foreign_pod("filler", full, {"cpu": "4"})
    objects.patch("Node", down, {"metadata": {"annotations": {"kwok.sandberth.test/ready": "Unknown"}}})
    expected = {
        good: ("True", "NoReport"),
        cordoned: ("False", "Cordoned"),
        tainted: ("False", "Tainted"),
        disabled: ("False", "Disabled"),
        full: ("False", "Full"),
        at_limit: ("False", "Full"),
        down: ("False", "NodeNotReady"),
    }

    wait_for(
        lambda: {node: _conditions(node_group, node).get("Schedulable") for node in expected} == expected,
        VIEW_SECONDS,
        "the conditions",
    )

    assert {_conditions(node_group, node)["Fresh"] for node in expected} == {("False", "NoReport")}


def test_nodecapacity_is_deleted_with_its_node(node_group: NodeGroup, objects: Objects) -> None:
    node = node_group.add_node()

    objects.delete("Node", node)

    wait_for(lambda: objects.get(names.NODECAPACITY_KIND, node) is None, 60, "it is collected")
