"""Tests which exit of a container the client takes for the last one, and for the program's own."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from sandberth.client import SandboxFailed, SandboxNotFound, endings
from sandberth.client.exits import Exit, exit_of
from sandberth.client.exitwaiting import wait_for_exit
from sandberth.client.milestones import Snapshot
from tests.support.client_objects import a_sandbox
from tests.support.ended_pods import an_ended_pod, wait_for_exit_of
from tests.support.virtualtime import in_virtual_time

RESTART_ON_42 = {"restartPolicyRules": [{"action": "Restart", "exitCodes": {"operator": "In", "values": [42]}}]}
MADE_UP_EXITS = [(255, "Unknown"), (137, "ContainerStatusUnknown")]


@pytest.mark.parametrize(
    ("policy", "container", "phase", "code", "is_final"),
    [
        ("Never", {}, "Running", 1, True),
        ("OnFailure", {}, "Running", 0, True),
        ("OnFailure", {}, "Running", 1, False),
        ("OnFailure", {}, "Failed", 1, True),
        ("Always", {}, "Running", 0, False),
        ("Always", {"restartPolicy": "Never"}, "Running", 1, True),
        ("Never", RESTART_ON_42, "Running", 42, False),
        ("Never", RESTART_ON_42, "Running", 1, True),
    ],
)
def test_exit_counts_only_if_the_kubelet_does_not_restart_the_container(policy, container, phase, code, is_final):
    spec = {"restartPolicy": policy, "containers": [{"name": "other"}, {"name": "main", **container}]}
    statuses = [{"name": "main", "state": {"terminated": {"exitCode": code}}}]
    pod = {"spec": spec, "status": {"phase": phase, "containerStatuses": statuses}}

    assert (exit_of(pod, "main") is not None) == is_final


@pytest.mark.parametrize("phase", ["Running", "Failed"])
@pytest.mark.parametrize(("code", "reason"), MADE_UP_EXITS)
async def test_wait_exit_reports_a_lost_pod_if_the_node_made_up_the_exit_code(code, reason, phase):
    pod = an_ended_pod(code, reason, phase)

    with pytest.raises(SandboxFailed, match="its Pod was lost") as raised:
        await wait_for_exit_of(pod)

    assert raised.value.reason == "PodLost"


@pytest.mark.parametrize("code", [255, 137])
async def test_wait_exit_returns_the_same_code_if_it_is_the_programs_own(code):
    pod = an_ended_pod(code, "Error")

    assert await wait_for_exit_of(pod) == Exit(code, "Error", "")


@pytest.mark.parametrize("status", [{}, {"phase": "Pending", "observedGeneration": 0}], ids=["none", "the CRD's"])
@in_virtual_time
async def test_wait_exit_waits_for_a_sandbox_that_has_no_status_from_the_operator_yet(status):
    sandbox = Snapshot(a_sandbox() | {"status": status})
    no_pod = SandboxNotFound("default", "box", "has no Pod")
    locator = SimpleNamespace(
        last_read=lambda: sandbox,
        read_sandbox=AsyncMock(return_value=sandbox),
        read_pod=AsyncMock(side_effect=[*[no_pod] * 5, an_ended_pod(3, "Error")]),
    )

    assert await wait_for_exit(locator, None, "main") == Exit(3, "Error", "")


async def test_wait_exit_raises_after_exit_code_0_if_the_operator_has_found_the_pod_lost():
    pod = an_ended_pod(0, "Completed", "Succeeded") | {"metadata": {"uid": "pod"}}

    with pytest.raises(SandboxFailed):
        await wait_for_exit_of(pod)


@pytest.mark.parametrize(("code", "reason"), MADE_UP_EXITS)
def test_error_of_a_command_names_a_lost_pod_instead_of_a_made_up_exit_code(code, reason):
    ending = endings.of_pod(an_ended_pod(code, reason), "main")

    assert ending.reason == "PodLost"
    assert str(code) not in ending.text


def a_finished_sandbox(containers=(), **status):
    body = a_sandbox(phase="Succeeded" if status.get("exitCode") == 0 else "Failed")
    body["status"] |= status
    if containers:
        body["spec"] = {"podTemplate": {"spec": {"containers": [{"name": name} for name in containers]}}}
    return Snapshot(body)


async def wait_for_exit_in(sandbox, *pods):
    """Call `wait_exit` with a handle that last saw the Sandbox run."""
    seen = Snapshot(a_sandbox() | {"status": {"phase": "Running", "startedAt": "2030-01-01T00:00:00Z"}})
    read_pod = AsyncMock(side_effect=[*pods, SandboxNotFound("default", "box", "has no Pod")])
    locator = SimpleNamespace(last_read=lambda: seen, read_sandbox=AsyncMock(return_value=sandbox), read_pod=read_pod)
    return await wait_for_exit(locator, None, "main")


@pytest.mark.parametrize(
    ("sandbox", "expected"),
    [
        (a_finished_sandbox(exitCode=0), Exit(0, "Completed", "")),
        (a_finished_sandbox(exitCode=3), Exit(3, "Error", "")),
        (a_finished_sandbox(exitCode=0, oomKilled=True), Exit(0, "OOMKilled", "")),
        (a_finished_sandbox(["main"], exitCode=3), Exit(3, "Error", "")),
        (a_finished_sandbox(["main", "upload"], exitCode=0), Exit(0, "Completed", "")),
    ],
)
async def test_wait_exit_returns_the_result_in_the_status_once_the_pod_is_gone(sandbox, expected):
    assert await wait_for_exit_in(sandbox) == expected


@pytest.mark.parametrize(
    "sandbox",
    [a_finished_sandbox(), a_finished_sandbox(oomKilled=True), a_finished_sandbox(["main", "upload"], exitCode=3)],
    ids=["lost", "lost after a kill", "perhaps another container's"],
)
async def test_wait_exit_raises_without_a_pod_if_the_status_lacks_the_programs_code(sandbox):
    with pytest.raises(SandboxNotFound):
        await wait_for_exit_in(sandbox)


async def test_wait_exit_raises_for_a_pod_past_its_deadline_unless_its_program_had_ended_in_time():
    pod = an_ended_pod(0, "Completed")
    pod["status"]["reason"] = "DeadlineExceeded"

    with pytest.raises(SandboxFailed) as raised:
        await wait_for_exit_in(a_finished_sandbox(), pod)

    assert raised.value.reason == "DeadlineExceeded"
    assert await wait_for_exit_in(a_finished_sandbox(exitCode=0), pod) == Exit(0, "Completed", "")


def a_pod_with_a_limit_of_5_s(*, ran_seconds):
    """Its kubelet has reported the exit code 143, but not yet the final phase."""
    pod = an_ended_pod(143, "Error", "Running")
    pod["spec"]["activeDeadlineSeconds"] = 5
    pod["status"]["startTime"] = "2030-01-01T00:00:00Z"
    pod["status"]["containerStatuses"][0]["state"]["terminated"]["finishedAt"] = f"2030-01-01T00:00:0{ran_seconds}Z"
    return pod


@in_virtual_time
async def test_wait_exit_returns_an_exit_within_the_time_limit_before_a_ttl_of_0_deletes_the_pod():
    assert await wait_for_exit_in(a_finished_sandbox(), a_pod_with_a_limit_of_5_s(ran_seconds=4)) == Exit(
        143, "Error", ""
    )


@in_virtual_time
async def test_wait_exit_raises_if_the_kubelet_reports_the_exit_before_the_deadline_that_caused_it():
    stopped, reported = a_pod_with_a_limit_of_5_s(ran_seconds=5), an_ended_pod(143, "Error")
    reported["status"]["reason"] = "DeadlineExceeded"

    with pytest.raises(SandboxFailed, match="DeadlineExceeded"):
        await wait_for_exit_in(a_finished_sandbox(), stopped, reported)
