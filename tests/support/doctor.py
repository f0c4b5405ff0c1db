"""Builds a healthy installation for `sandberth doctor`, so that a test changes only what is wrong with it."""

from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

from sandberth import __version__
from sandberth.cli.doctor.checks.examination import examine
from sandberth.cli.doctor.checks.finding import Finding, Severity
from sandberth.cli.doctor.checks.installation import Installation, Object, Unread
from sandberth.cli.doctor.checks.sandboxpods import sandbox_pod_of
from sandberth.cli.doctor.checks.shipped import shipped
from sandberth.kube import names

BOXES = "sandboxes.sandberth.dev"
REPORTS = "reports.sandberth.dev"
NOW = datetime(2030, 1, 1, 12, tzinfo=UTC)
NAMESPACE = names.NAMESPACE
SHIPPED = shipped(NAMESPACE)
ABSENT = Unread("not found", is_absent=True)
FORBIDDEN = Unread("eve may not", is_forbidden=True)


def a_workload(image: str = f"r.example.com/sandberth:{__version__}", wanted: int = 2, ready: int = 2) -> Object:
    return {
        "spec": {"replicas": wanted, "template": {"spec": {"containers": [{"image": image}]}}},
        "status": {"readyReplicas": ready, "desiredNumberScheduled": wanted, "numberReady": ready},
    }


def a_lease(holder: str = "pod-1", renewed: str = "2030-01-01T11:59:58.000000Z") -> Object:
    return {"spec": {"holderIdentity": holder, "renewTime": renewed, "leaseDurationSeconds": 15}}


def a_node(name: str) -> Object:
    return {"metadata": {"name": name, "uid": f"uid-{name}"}}


def a_capacity(name: str, fresh: str = "Reported", schedulable: str = "Schedulable", **report: Any) -> dict[str, Any]:
    def condition(kind: str, reason: str, good: str) -> Object:
        return {"type": kind, "status": "True" if reason == good else "False", "reason": reason}

    return {
        "metadata": {"name": name, "uid": f"of-{name}", "ownerReferences": [{"kind": "Node", "uid": f"uid-{name}"}]},
        "status": {
            "report": {"reportedAt": "2030-01-01T11:59:50Z", "intervalSeconds": 20, "sandboxes": [], **report},
            "conditions": [
                condition("Fresh", fresh, "Reported"),
                condition("Schedulable", schedulable, "Schedulable"),
            ],
        },
    }


def a_waiting_sandbox(name: str = "box", since: str = "2030-01-01T11:50:00Z", reason: str = "NoEligibleNode") -> Object:
    placed = {"type": "Placed", "status": "False", "reason": reason, "message": "why", "lastTransitionTime": since}
    return {
        "metadata": {"name": name, "namespace": "team", "uid": f"uid-{name}", "creationTimestamp": since},
        "status": {"phase": "Pending", "conditions": [placed]},
    }


def a_sandbox_pod(owner="uid-box", attempt=1, phase="Running", grace_seconds=30, **metadata):
    defaults = {
        "name": "box",
        "labels": {names.ATTEMPT_LABEL: f"{owner}.{attempt}"},
        "ownerReferences": [{"kind": names.SANDBOX_KIND, "uid": owner}],
    }
    spec = {"nodeName": "a", "terminationGracePeriodSeconds": grace_seconds}
    return sandbox_pod_of({"metadata": defaults | metadata, "spec": spec, "status": {"phase": phase}})


def a_zombie_event(node: str = "a", at: str = "2030-01-01T11:56:00Z") -> Object:
    return {"involvedObject": {"name": node}, "lastTimestamp": at}


def established(definition: Object) -> Object:
    return {**definition, "status": {"conditions": [{"type": "Established", "status": "True"}]}}


def an_installation(**changes: Any) -> Installation:
    healthy = Installation(
        namespace=NAMESPACE,
        server={"major": "1", "minor": "36+", "gitVersion": "v1.36.3"},
        definitions={name: established(each) for name, each in SHIPPED.of("CustomResourceDefinition").items()},
        definition_names=list(SHIPPED.of("CustomResourceDefinition")),
        policies=SHIPPED.of("ValidatingAdmissionPolicy"),
        bindings=SHIPPED.of("ValidatingAdmissionPolicyBinding"),
        operator=a_workload(),
        reporter=a_workload(),
        api_reporter=ABSENT,
        lease=a_lease(),
        flags={"data": {"best-of-k-alpha": "60"}},
        nodes=[a_node("a"), a_node("b")],
        capacities=[a_capacity("a"), a_capacity("b")],
        sandboxes=[],
        rights=dict.fromkeys(SHIPPED.rights("sandberth-operator", "sandberth-reporter"), True),
    )
    return replace(healthy, **changes)


def findings(**changes: Any) -> list[Finding]:
    return [each for each in examine(an_installation(**changes), SHIPPED, NOW) if each.severity is not Severity.OK]


DEFINITIONS = an_installation().definitions
OLD_SCHEMA: Any = {**established({}), "spec": {"versions": [{"name": "v1alpha1", "schema": {}}]}}
POLICIES = an_installation().policies
RIGHTS = an_installation().rights
FEWER_RIGHTS = {right: right.text != "create pods" for right in RIGHTS}
