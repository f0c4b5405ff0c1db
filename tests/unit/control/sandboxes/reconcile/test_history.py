"""Tests that a program's result is final once the operator has seen it, whatever becomes of its Pod."""

import pytest

from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import pod_path
from tests.property import kubelet
from tests.unit.fake_api import LOST_RESPONSE, Harness

RESULTS = pytest.mark.parametrize(("code", "phase"), [(0, "Succeeded"), (3, "Failed")])
PROXY = {"name": "proxy", "state": {"running": {}}}


def ended(code, name="sandbox"):
    return {"name": name, "state": {"terminated": {"exitCode": code}}}


def with_template(*names, **fields):
    containers = [{"name": name, "image": "busybox"} for name in names]
    return {"image": None, "podTemplate": {"spec": {"containers": containers, **fields}}}


def with_container(**fields):
    return {"image": None, "podTemplate": {"spec": {"containers": [{"name": "sandbox", "image": "busybox", **fields}]}}}


def restart_if(operator, code):
    return [{"action": "Restart", "exitCodes": {"operator": operator, "values": [code]}}]


async def running(**spec):
    harness = Harness()
    await harness.step(harness.apply(**spec))
    harness.set_pod_status(phase="Running")
    await harness.step("uid-box")
    return harness


@RESULTS
@pytest.mark.parametrize("then", ["is removed", "is terminating"])
async def test_result_counts_although_the_pod_is_deleted_before_the_status_is_written(code, phase, then):
    harness = await running()
    harness.set_pod_status(phase=phase, containerStatuses=[ended(code)])
    harness.pod()["metadata"]["deletionTimestamp"] = "2030-01-01T00:00:00Z"
    harness.set_pod_status()
    if then == "is removed":
        harness.remove_pod()

    await harness.step("uid-box", times=3)

    assert (harness.status()["phase"], harness.api.verbs().count("create")) == (phase, 1)
    assert not harness.reconciler._history._by_sandbox


async def test_create_without_a_response_is_not_repeated_once_its_pod_was_seen_to_succeed():
    harness = Harness()
    harness.api.refusals = [LOST_RESPONSE]
    await harness.step(harness.apply())
    harness.set_pod_status(phase="Succeeded")
    harness.remove_pod()

    await harness.step("uid-box", times=3)

    assert (harness.status()["phase"], harness.api.verbs().count("create")) == ("Succeeded", 1)
    assert [account.held_cpu for account in harness.state.ledger.accounts()] == [0]


@RESULTS
@pytest.mark.parametrize(
    "spec",
    [{}, with_template("sandbox"), with_container(restartPolicy="Never", restartPolicyRules=restart_if("In", 42))],
    ids=["image", "template", "rule for another code"],
)
async def test_injected_sidecar_does_not_keep_a_sandbox_alive_and_is_stopped_soon_after(spec, code, phase):
    harness = await running(**spec)

    harness.set_pod_status(containerStatuses=[ended(code), PROXY])
    await harness.step("uid-box", times=2)

    assert harness.status()["phase"] == phase
    assert f"exit code {code}" in str(harness.status())
    assert "delete" not in harness.api.verbs(), "a client may still be reading the log"
    harness.now_s += 10
    await harness.step("uid-box")
    assert harness.api.verbs()[-1] == "delete"


@pytest.mark.parametrize(
    ("spec", "statuses"),
    [
        ({}, [ended(1, "proxy"), PROXY | {"name": "sandbox"}]),
        (with_template("sandbox", "proxy"), [ended(0), PROXY]),
        (with_template("sandbox", restartPolicy="Always"), [ended(0), PROXY]),
        (with_template("sandbox", restartPolicy="OnFailure"), [ended(1), PROXY]),
        (with_container(restartPolicy="OnFailure"), [ended(1), PROXY]),
        (with_container(restartPolicy="Never", restartPolicyRules=restart_if("In", 42)), [ended(42), PROXY]),
        (with_container(restartPolicy="Never", restartPolicyRules=restart_if("NotIn", 0)), [ended(1), PROXY]),
    ],
    ids=["only the sidecar ended", "its own second container", "Always", "OnFailure", "own policy", "In", "NotIn"],
)
async def test_sandbox_runs_on_while_one_of_its_own_containers_runs_or_will_restart(spec, statuses):
    harness = await running(**spec)

    harness.set_pod_status(containerStatuses=statuses)
    await harness.step("uid-box")

    assert harness.status()["phase"] == "Running"


async def test_exit_before_the_sidecar_does_not_count_if_the_kubelet_then_reports_an_eviction_without_an_event():
    harness = await running()
    harness.set_pod_status(containerStatuses=[ended(0), PROXY])
    eviction = kubelet.disrupted("TerminationByKubelet")
    harness.set_pod_status(phase="Succeeded", containerStatuses=[ended(0), ended(0, "proxy")], conditions=eviction)

    await harness.step("uid-box")

    assert harness.status()["phase"] == "Pending"


@pytest.mark.parametrize(
    ("own_grace", "deletion", "phase"),
    [
        (30, kubelet.deletion(61), "Succeeded"),
        (30, kubelet.deletion(60), "Pending"),
        (30, kubelet.deletion(61, grace_seconds=1), "Pending"),
        (1, kubelet.deletion(61, grace_seconds=1), "Succeeded"),
        (30, {"deletionTimestamp": "2031-01-01T00:00:00Z"}, "Pending"),
    ],
    ids=["61 s before", "60 s before", "shortened grace period", "its own short grace period", "no grace period"],
)
async def test_end_reported_after_the_deletion_counts_only_if_it_was_clearly_earlier(own_grace, deletion, phase):
    harness = await running(**with_template("sandbox", terminationGracePeriodSeconds=own_grace))
    harness.pod()["metadata"] |= deletion
    harness.set_pod_status(**kubelet.status("Succeeded", kubelet.exited(0)))

    await harness.step("uid-box")

    assert harness.status()["phase"] == phase


async def test_sandbox_expires_while_its_create_is_unanswered_and_the_late_pod_is_deleted():
    harness = Harness()
    harness.api.refusals = [ApiError(504, "Timeout", "late")] * 3
    await harness.step(harness.apply(lifetime={"shutdownTime": "2999-01-01T00:00:00Z"}))
    harness.edit(lifetime={"shutdownTime": "2000-01-01T00:00:00Z"})

    await harness.step("uid-box")
    assert harness.status()["phase"] == "Failed"
    await harness.step("uid-box", times=3)

    assert pod_path("team", "box") in harness.api.objects
    assert (harness.status()["phase"], harness.api.verbs()[-1]) == ("Failed", "delete")


@pytest.mark.parametrize(("restarts", "phase"), [(0, "Succeeded"), (1, "Running")])
async def test_exit_beside_a_sidecar_counts_although_its_kubelet_forgets_it_unless_it_has_restarted(restarts, phase):
    harness = await running()
    harness.set_pod_status(containerStatuses=[ended(0), PROXY])
    waiting = {"name": "sandbox", "state": kubelet.waiting("ContainerCreating"), "restartCount": restarts}
    harness.set_pod_status(containerStatuses=[waiting, PROXY])

    await harness.step("uid-box")

    assert harness.status()["phase"] == phase
