"""Tests how `sandberth doctor` checks the scheduler and the Pods that wait for it."""

from typing import Any

import pytest

from sandberth.cli.doctor.checks.installation import Object
from sandberth.cli.doctor.checks.schedulerceilings import check_scheduler_ceilings
from sandberth.control.extender.reasons import CEILINGS_ARE_OFF
from tests.support.doctor import ABSENT, FORBIDDEN, a_lease, a_workload, an_installation, findings

EXPIRED = a_lease(renewed="2030-01-01T11:00:00Z")


def installed(version: str = ":v1.36.3", ready: int = 2, lease: Any = None) -> dict[str, Any]:
    deployment = a_workload(ready=ready)
    containers = [{"name": "scores", "image": "sandberth:dev"}, {"name": "kube-scheduler", "image": f"ks{version}"}]
    deployment["spec"]["template"]["spec"]["containers"] = containers
    return {"scheduler": deployment, "scheduler_lease": lease or a_lease()}


def server(version):
    return {"server": {"major": "1", "minor": version.split(".")[1], "gitVersion": version}}


def pending(since: str = "11:50:00", reason: str = "", **spec: Any) -> dict[str, list[Object]]:
    metadata = {"name": "job", "namespace": "team", "creationTimestamp": f"2030-01-01T{since}Z"}
    conditions = [{"type": "PodScheduled", "reason": reason}] if reason else []
    return {"unscheduled_pods": [{"metadata": metadata, "spec": spec, "status": {"conditions": conditions}}]}


@pytest.mark.parametrize(
    "changes",
    [
        installed(),
        installed(":v1.35.0"),
        installed(":v1.36.9"),
        installed(":v1.33.0") | server("v1.33.5"),
        installed(":v1.34.0") | server("v1.35.1"),
        {"scheduler_lease": EXPIRED},
        {"scheduler_lease": FORBIDDEN},
        pending("11:59:50"),
        pending(reason="Unschedulable"),
        pending(reason="SchedulingGated", schedulingGates=[{"name": "quota"}]),
    ],
)
def test_doctor_reports_no_problem_if_the_sandberth_scheduler_works_or_is_not_installed(
    changes: dict[str, Any],
) -> None:
    assert findings(**changes) == []


@pytest.mark.parametrize(
    ("changes", "severity", "message", "fix"),
    [
        (installed(ready=0), "error", "0 of 2", "logs"),
        (installed(lease=ABSENT), "error", "no scheduler leads", "logs"),
        (installed(lease=EXPIRED), "error", "has not renewed", "logs"),
        (installed(lease=FORBIDDEN), "skipped", "may not", "Role sandberth-scheduler-inspector"),
        (installed(":v1.37.0"), "error", "newer than the API server", "v1.36.3"),
        (installed(":v1.34.0"), "error", "2 minor versions older", "v1.36.3"),
        (installed(":v1.33.0") | server("v1.34.2-eks-1"), "error", "ignores resource claims", "image to ks:v1.34.2:"),
        (installed(":v1.33.0@sha256:00"), "error", "too old for Kubernetes v1.36.3", "image to ks:v1.36.3:"),
        (installed("@sha256:00"), "skipped", "cannot compare", ""),
        (pending(), "error", "team/job", "scheduler.enabled"),
        (pending(reason="SchedulingGated") | installed(), "error", "team/job", "logs"),
    ],
)
def test_doctor_reports_each_scheduler_problem_with_its_severity_and_fix(
    changes: dict[str, Any], severity: str, message: str, fix: str
) -> None:
    (found,) = findings(**changes)

    assert (found.check, found.severity) == ("scheduler", severity)
    assert message in found.message
    assert fix in found.fix


def with_options(config="config.yaml", **scores):
    changes = installed()
    extender, kube_scheduler = changes["scheduler"]["spec"]["template"]["spec"]["containers"]
    extender |= scores
    kube_scheduler["command"] = ["kube-scheduler", f"--config=/etc/sandberth/{config}"]
    return changes


def with_condition(message):
    changes = pending(reason="Unschedulable")
    changes["unscheduled_pods"][0]["status"]["conditions"][0]["message"] = message
    return changes


def edited_configuration(text):
    return {"configmaps": [{"metadata": {"name": "sandberth-scheduler"}, "data": {"config.yaml": text}}]}


OUR_EXTENDER = "extenders:\n- urlPrefix: http://127.0.0.1:8888\n"
GPU_EXTENDER = "- {urlPrefix: 'https://127.0.0.1:443', filterVerb: filter}"
ON = ["scores", "--ceilings"]
AT_A_CEILING = "0/2 nodes are available: 2 node(s) were at Sandberth's memory ceiling."


@pytest.mark.parametrize(
    ("changes", "severity", "message"),
    [
        (with_options(), "ok", "ceilings are off"),
        (with_options("config-ceilings.yaml", args=ON), "ok", "ceilings are on"),
        (with_options("config-ceilings.yaml", env=[{"name": "SANDBERTH_CEILINGS", "value": "True"}]), "ok", "are on"),
        (with_options(args=ON) | edited_configuration(f"{OUR_EXTENDER}  filterVerb: filter"), "ok", "ceilings are on"),
        (with_options() | edited_configuration(f"{OUR_EXTENDER}# filterVerb: filter"), "ok", "ceilings are off"),
        (with_options() | edited_configuration(OUR_EXTENDER + GPU_EXTENDER), "ok", "ceilings are off"),
        (with_options() | edited_configuration("extenders: [1"), "ok", "ceilings are off"),
        ({"local_scheduler_ceilings": True}, "ok", "ceilings are on"),
        (with_condition(AT_A_CEILING), "ok", "hold back 1 Pod"),
        (with_options("config-ceilings.yaml"), "warning", "lacks --ceilings"),
        (with_options(args=ON), "warning", "no Pod waits"),
        (with_condition(CEILINGS_ARE_OFF), "warning", "team/job"),
    ],
)
def test_doctor_says_whether_ceilings_are_on_and_warns_if_the_two_programs_disagree(changes, severity, message):
    (found,) = check_scheduler_ceilings(an_installation(**changes))

    assert found.severity == severity
    assert message in found.message
