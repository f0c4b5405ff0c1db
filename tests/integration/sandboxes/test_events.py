"""The operator records Events for problems that need a person's attention, and for nothing else."""

import pytest

from sandberth.kube import names
from tests.integration.conftest import Kubectl
from tests.integration.support.applying import an_image_spec
from tests.integration.support.harness import Object, Objects, OperatorProgram, wait_for
from tests.integration.support.manual_reporter import ManualReporter
from tests.integration.support.node_group import NodeGroup

pytestmark = pytest.mark.integration

PATIENCE_SECONDS = 60  # The operator records an Event after a Sandbox has waited for 30 seconds.


def operator_events(objects: Objects, namespace: str, **about: str) -> list[Object]:
    selector = ",".join(f"involvedObject.{key}={value}" for key, value in about.items())
    found = objects.list("Event", namespace, field_selector=selector)
    return [event for event in found if event["source"].get("component") == names.OPERATOR_SERVICE_ACCOUNT]


@pytest.mark.soak
def test_operator_records_a_warning_event_for_a_lost_pod_or_a_long_wait_for_a_node_but_not_a_short_one(
    node_group: NodeGroup, objects: Objects, kubectl: Kubectl
) -> None:
    namespace = node_group.namespace
    node_group.add_node()
    for name in ("fine", "lost"):
        node_group.apply(name)
    node_group.apply("waits", an_image_spec(cpu="100"))
    node_group.apply("waits-a-moment", an_image_spec(cpu="90"))
    node_group.running("fine", "lost")
    node_group.refused("waits")
    node_group.refused("waits-a-moment")
    node_group.patch_spec("waits-a-moment", resources={"cpu": "100m", "memory": "64Mi"})
    node_group.running("waits-a-moment")
    before = node_group.pod("lost")["metadata"]["uid"]

    objects.delete("Pod", "lost", namespace)
    wait_for(
        lambda: (objects.get("Pod", "lost", namespace) or {"metadata": {"uid": before}})["metadata"]["uid"] != before
    )
    node_group.running("lost")
    (lost,) = wait_for(lambda: operator_events(objects, namespace, name="lost"), what="the loss is reported")
    (waits,) = wait_for(
        lambda: operator_events(objects, namespace, name="waits"), PATIENCE_SECONDS, "the wait is reported"
    )

    assert (lost["type"], lost["reason"], lost["count"]) == ("Warning", "PodLost", 1)
    assert "it is placed again" in lost["message"]
    assert (waits["type"], waits["reason"], waits["count"]) == ("Warning", "NoEligibleNode", 1)
    assert "has waited for more than 30 s" in waits["message"]
    assert "nodes are eligible" in waits["message"]
    described = kubectl("describe", "sandboxes.sandberth.dev", "waits", "-n", namespace).stdout
    assert "NoEligibleNode" in described.partition("Events:")[2]
    reported = {
        event["involvedObject"]["name"] for event in operator_events(objects, namespace, kind=names.SANDBOX_KIND)
    }
    assert reported == {"lost", "waits"}


def test_node_that_still_reports_a_force_deleted_pod_gets_a_warning_event(
    node_group: NodeGroup, objects: Objects, operator: OperatorProgram, kubectl: Kubectl
) -> None:
    node = node_group.add_node()
    node_group.apply("box", an_image_spec(recovery="Never"))
    node_group.running("box")
    listed = [f"{node_group.pod('box')['metadata']['labels'][names.ATTEMPT_LABEL]} 1000 1073741824"]
    objects.delete("Pod", "box", node_group.namespace, gracePeriodSeconds=0)
    wait_for(lambda: node_group.status("box")["phase"] == "Failed", what="the loss is reported")
    reporter = ManualReporter(node_group, objects, operator)
    for number in range(1, 4):
        reporter.report(node, 1, number, "1", sandboxes=listed)

    (event,) = wait_for(lambda: operator_events(objects, "default", name=node), 40, "the node's Event")

    assert (event["type"], event["reason"]) == ("Warning", "Zombies")
    assert "still runs 1 sandboxes" in event["message"]
    described = kubectl("describe", "node", node).stdout
    assert "Zombies" in described.partition("Events:")[2]
