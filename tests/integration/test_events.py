"""The operator records Events for problems that need a person's attention, and for nothing else."""

from collections.abc import Iterator

import pytest

from sandberth.cluster.local import LocalCluster
from sandberth.kube import names
from tests.integration.applying import an_image_spec
from tests.integration.bed import Object, Objects, OperatorProgram, wait_for
from tests.integration.berths import Berths, berths_in
from tests.integration.conftest import Kubectl
from tests.integration.hand_reporter import HandReporter

pytestmark = pytest.mark.integration

PATIENCE_SECONDS = 60  # The operator records an Event after a Sandbox has waited for 30 seconds.


@pytest.fixture
def berths(cluster: LocalCluster, objects: Objects, operator: OperatorProgram, home: str) -> Iterator[Berths]:
    with berths_in(cluster, objects, home, operator) as made:
        yield made


def ours(objects: Objects, namespace: str, **about: str) -> list[Object]:
    selector = ",".join(f"involvedObject.{key}={value}" for key, value in about.items())
    found = objects.list("Event", namespace, field_selector=selector)
    return [event for event in found if event["source"].get("component") == names.OPERATOR_SERVICE_ACCOUNT]


@pytest.mark.soak
def test_warning_events_are_recorded_only_for_a_long_wait_and_a_lost_pod(
    berths: Berths, objects: Objects, kubectl: Kubectl
) -> None:
    home = berths.namespace
    berths.add_node()
    for name in ("fine", "lost"):
        berths.apply(name)
    berths.apply("waits", an_image_spec(cpu="100"))
    berths.apply("waits-a-moment", an_image_spec(cpu="90"))
    berths.running("fine", "lost")
    berths.refused("waits")
    berths.refused("waits-a-moment")
    berths.correct("waits-a-moment", resources={"cpu": "100m", "memory": "64Mi"})
    berths.running("waits-a-moment")
    before = berths.pod("lost")["metadata"]["uid"]

    objects.delete("Pod", "lost", home)
    wait_for(lambda: (objects.get("Pod", "lost", home) or {"metadata": {"uid": before}})["metadata"]["uid"] != before)
    berths.running("lost")
    (lost,) = wait_for(lambda: ours(objects, home, name="lost"), what="the loss is told")
    (waits,) = wait_for(lambda: ours(objects, home, name="waits"), PATIENCE_SECONDS, "the wait is told")

    assert (lost["type"], lost["reason"], lost["count"]) == ("Warning", "PodLost", 1)
    assert "it is placed again" in lost["message"]
    assert (waits["type"], waits["reason"], waits["count"]) == ("Warning", "NoEligibleNode", 1)
    assert "has waited for more than 30 s" in waits["message"]
    assert "nodes are eligible" in waits["message"]
    described = kubectl("describe", "sandboxes.sandberth.dev", "waits", "-n", home).stdout
    assert "NoEligibleNode" in described.partition("Events:")[2]
    told = {event["involvedObject"]["name"] for event in ours(objects, home, kind=names.SANDBOX_KIND)}
    assert told == {"lost", "waits"}


def test_node_that_still_runs_a_force_deleted_pod_gets_a_warning_event(
    berths: Berths, objects: Objects, operator: OperatorProgram, kubectl: Kubectl
) -> None:
    node = berths.add_node()
    berths.apply("box", an_image_spec(recovery="Never"))
    berths.running("box")
    listed = [f"{berths.pod('box')['metadata']['labels'][names.ATTEMPT_LABEL]} 1000 1073741824"]
    objects.delete("Pod", "box", berths.namespace, gracePeriodSeconds=0)
    wait_for(lambda: berths.status("box")["phase"] == "Failed", what="the loss is told")
    reporter = HandReporter(berths, objects, operator)
    for number in range(1, 4):
        reporter.report(node, 1, number, "1", sandboxes=listed)

    (event,) = wait_for(lambda: ours(objects, "default", name=node), 40, "the node's Event")

    assert (event["type"], event["reason"]) == ("Warning", "Zombies")
    assert "still runs 1 sandboxes" in event["message"]
    described = kubectl("describe", "node", node).stdout
    assert "Zombies" in described.partition("Events:")[2]
