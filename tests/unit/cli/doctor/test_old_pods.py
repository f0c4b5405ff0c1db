"""`sandberth doctor` names the Sandboxes whose Pod should be gone."""

from datetime import timedelta

import pytest

from tests.support.doctor import FORBIDDEN, NOW, a_sandbox_pod, a_waiting_sandbox, findings

LONG_AGO = "2030-01-01T11:50:00Z"


def a_sandbox(reason, **status):
    sandbox = a_waiting_sandbox(since=LONG_AGO, reason=reason)
    sandbox["status"] |= {"placement": {"attempt": 1}, **status}
    return sandbox


FINISHED = {"type": "Finished", "status": "True", "lastTransitionTime": LONG_AGO}
EXPIRED = a_sandbox("Placed", phase="Succeeded", conditions=[FINISHED])
SUSPENDED = a_sandbox("Suspended") | {"spec": {"suspended": True}}


@pytest.mark.parametrize("sandbox", [EXPIRED, SUSPENDED])
@pytest.mark.parametrize(("deleted", "advice"), [(None, "reason=FailedDelete"), (LONG_AGO, "check its node")])
def test_doctor_names_a_stopped_sandbox_whose_pod_runs_on(sandbox, deleted, advice):
    [found] = findings(sandboxes=[sandbox], sandbox_pods=[a_sandbox_pod(deletionTimestamp=deleted)])

    assert found.message.endswith("runs on beyond its grace period: team/box")
    assert advice in found.fix


@pytest.mark.parametrize(
    ("sandbox", "pod"),
    [
        pytest.param(EXPIRED, a_sandbox_pod(phase="Succeeded"), id="ended"),
        pytest.param(EXPIRED, a_sandbox_pod(grace_seconds=580), id="long grace period"),
        pytest.param(EXPIRED, a_sandbox_pod(deletionTimestamp=NOW.isoformat()), id="just deleted"),
        pytest.param(EXPIRED, a_sandbox_pod(owner="namesake"), id="replaced meanwhile"),
        pytest.param(SUSPENDED, a_sandbox_pod(attempt=2), id="resumed meanwhile"),
        pytest.param(a_sandbox("Placed", phase="Running"), a_sandbox_pod(), id="running"),
    ],
)
def test_doctor_accepts_a_pod_that_is_not_overdue(sandbox, pod):
    assert findings(sandboxes=[sandbox], sandbox_pods=[pod]) == []


def test_doctor_measures_the_grace_period_by_the_clock_of_the_api_server():
    found = findings(sandboxes=[EXPIRED], sandbox_pods=[a_sandbox_pod()], server_time=NOW - timedelta(minutes=10))

    assert "old pods" not in {each.check for each in found}


@pytest.mark.parametrize("reason", ["PodLost", "Suspended"])
def test_doctor_blames_only_the_finalizer_if_one_holds_the_pod_of_a_waiting_sandbox(reason):
    pod = a_sandbox_pod(phase="Failed", deletionTimestamp=LONG_AGO, finalizers=["example.com/keep"])

    [found] = findings(sandboxes=[a_sandbox(reason)], sandbox_pods=[pod])

    assert found.message.endswith("a finalizer holds the old one: team/box")


def test_doctor_skips_old_pods_if_the_user_may_not_list_pods():
    skipped = {each.check: each.severity for each in findings(sandbox_pods=FORBIDDEN)}

    assert skipped == {"old pods": "skipped", "network": "skipped"}
