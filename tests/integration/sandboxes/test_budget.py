"""Tests how many API writes a Sandbox costs, according to the API server's audit log."""

from collections import Counter

import pytest

from sandberth.kube import names
from tests.integration.conftest import Kubectl
from tests.integration.support.bursts import apply_all
from tests.integration.support.harness import AuditLog, Objects, OperatorProgram, Write, wait_for
from tests.integration.support.node_group import slow_creates
from tests.integration.support.sandboxes import Sandboxes, simulate

pytestmark = [pytest.mark.integration, pytest.mark.smoke]

COUNT = 200
# Writes to NodeCapacities grow with the number of nodes, so they do not count as API writes per Sandbox.
NODES = ("nodecapacities", "nodecapacities/status")


@pytest.fixture
def sandboxes(objects: Objects, namespace: str, operator: OperatorProgram) -> Sandboxes:
    return Sandboxes(objects, namespace)


def of_sandboxes(writes: list[Write], namespace: str) -> Counter[tuple[str, str]]:
    """Count the writes in a namespace, and the writes of Events in any namespace."""
    return Counter(
        (write.verb, write.resource)
        for write in writes
        if write.resource not in NODES and (write.namespace == namespace or write.resource == "events")
    )


def statuses_written(audit: AuditLog, since: int, namespace: str) -> int:
    """Return the number of status writes to the Sandboxes that `apply_all` created."""
    writes = [w for w in audit.writes(since) if w.namespace == namespace and w.name.startswith("box-")]
    return sum(write.resource == "sandboxes/status" for write in writes)


def one_more_runs(sandboxes: Sandboxes, name: str) -> None:
    """Run one more Sandbox, which gives the audit log time to record all earlier writes."""
    sandboxes.apply(name)
    sandboxes.has_phase("Running", name)


def test_burst_of_200_sandboxes_costs_one_pod_create_and_two_status_writes_per_sandbox(
    sandboxes: Sandboxes, objects: Objects, audit: AuditLog, kubectl: Kubectl, operator: OperatorProgram
) -> None:
    operator.stop()  # It sends Events once a second, so it may still hold one of the previous test.
    operator.restart()
    since = audit.position()
    slow = slow_creates(operator)

    apply_all(sandboxes, kubectl, COUNT, {})
    sandboxes.all_run(COUNT, 60)
    run = audit.writes(since)
    sandbox_writes = objects.list(names.SANDBOX_KIND, sandboxes.namespace)
    pods = objects.list("Pod", sandboxes.namespace)
    kubectl("delete", "sandboxes", "--all", "-n", sandboxes.namespace, "--wait=false")
    wait_for(lambda: not objects.list("Pod", sandboxes.namespace), 60, "all Pods are gone")

    everything = [w for w in audit.writes(since) if w.namespace == sandboxes.namespace]
    counts = of_sandboxes(run, sandboxes.namespace)
    assert set(counts) == {("create", "pods"), ("update", "sandboxes/status")}, [
        write for write in run if write.resource == "events"
    ]
    assert counts["create", "pods"] == COUNT
    # Ignore 404s: the operator may write a Sandbox's status before it learns that the Sandbox was deleted.
    statuses = Counter(write.name for write in everything if write.verb == "update" and write.code != 404)
    assert len(statuses) == COUNT
    more = sum(max(0, count - 2) for count in statuses.values())
    assert more <= slow_creates(operator) - slow, [w for w in everything if w.name == statuses.most_common(1)[0][0]]
    late = of_sandboxes(audit.writes(since), sandboxes.namespace) - counts
    print(f"{COUNT} Sandboxes: {dict(counts)} to Running, {dict(late)} at their deletion")
    deletes = Counter(write.name for write in everything if write.verb == "delete")
    assert max(deletes.values(), default=0) <= 1, [w for w in everything if w.name == deletes.most_common(1)[0][0]]
    assert {(w.verb, w.resource) for w in everything} - {("delete", "pods")} == {*counts}
    for item in [*sandbox_writes, *pods]:
        assert not item["metadata"].get("finalizers")
        assert not any("kopf" in key for key in item["metadata"].get("annotations") or {})


def test_operator_writes_the_status_of_a_running_sandbox_once_when_its_program_exits(
    sandboxes: Sandboxes, audit: AuditLog, kubectl: Kubectl, operator: OperatorProgram
) -> None:
    since = audit.position()
    slow = slow_creates(operator)

    apply_all(sandboxes, kubectl, 50, {})
    sandboxes.all_run(50)
    one_more_runs(sandboxes, "first")
    running = statuses_written(audit, since, sandboxes.namespace)
    ends = [f"{key}={value}" for key, value in simulate(exit="0", exit_after="100ms").items()]
    kubectl("annotate", "pods", "--all", "-n", sandboxes.namespace, *ends)
    wait_for(lambda: sandboxes.phases() == {"Succeeded": 51}, 40, "all have ended")
    one_more_runs(sandboxes, "last")

    counts = of_sandboxes(audit.writes(since), sandboxes.namespace)
    assert statuses_written(audit, since, sandboxes.namespace) == running + 50
    assert running <= 100 + slow_creates(operator) - slow
    assert counts["delete", "pods"] == 0
    assert counts["create", "pods"] == 52


def test_label_changes_on_a_running_sandbox_cause_no_operator_write(sandboxes: Sandboxes, audit: AuditLog) -> None:
    one_more_runs(sandboxes, "box")
    one_more_runs(sandboxes, "other")
    since = audit.position()

    for number in range(20):
        sandboxes.patch(metadata={"labels": {"number": str(number)}})
    sandboxes.apply("later")
    sandboxes.has_phase("Running", "later")

    assert [w for w in audit.writes(since) if w.namespace == sandboxes.namespace and w.name == "box"] == []
