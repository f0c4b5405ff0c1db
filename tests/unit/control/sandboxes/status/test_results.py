"""Tests the exit code and the kill for memory in a final status, and the line that the operator logs for it."""

import logging

import pytest

from sandberth.control.telemetry.logfilter import RepeatFilter
from tests.unit.fake_api import Harness

RUNNING = {"running": {"startedAt": "2026-01-01T00:00:00Z"}}
PAST_DEADLINE = {"reason": "DeadlineExceeded", "message": "Pod was active on the node longer than the deadline"}
OVER_DISK_LIMIT = {"reason": "Evicted", "message": "Pod ephemeral local storage usage exceeds the total limit"}
PREEMPTED = {"conditions": [{"type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler"}]}


def ended(code, reason="Error", name="sandbox", **fields):
    return {"name": name, "state": {"terminated": {"exitCode": code, "reason": reason, **fields}}}


def with_template(*names, **pod):
    containers = [{"name": name, "image": "busybox"} for name in names]
    return {"image": None, "podTemplate": {"spec": {"containers": containers, **pod}}}


async def running(**spec):
    harness = Harness()
    await harness.step(harness.apply(**{"recovery": "Never", **spec}))
    statuses = [{"name": each["name"], "state": RUNNING} for each in harness.pod()["spec"]["containers"]]
    harness.set_pod_status(phase="Running", containerStatuses=statuses)
    await harness.step("uid-box")
    return harness


async def end(harness, phase, *containers, **status):
    harness.set_pod_status(phase=phase, containerStatuses=list(containers), **status)
    await harness.step("uid-box", times=3)


def result(harness):
    status = harness.status()
    return status["phase"], status.get("exitCode"), status.get("oomKilled")


def message(harness):
    return next(each["message"] for each in harness.status()["conditions"] if each["type"] == "Finished")


ENDS = [
    ("Succeeded", ended(0, "Completed"), {}, ("Succeeded", 0, None), "Succeeded with exit code 0."),
    ("Succeeded", ended(0, "OOMKilled"), {}, ("Succeeded", 0, True), "exit code 0, after a kill for memory."),
    ("Failed", ended(3), {}, ("Failed", 3, None), "Failed with exit code 3."),
    ("Failed", ended(137), {}, ("Failed", 137, None), "Failed with exit code 137."),
    ("Failed", ended(137, "OOMKilled"), {}, ("Failed", 137, True), "exit code 137, after a kill for memory."),
    ("Failed", ended(0, "Completed"), PAST_DEADLINE, ("Failed", None, None), "no exit code (DeadlineExceeded)."),
    ("Failed", ended(143, "OOMKilled"), PAST_DEADLINE, ("Failed", None, True), "(DeadlineExceeded), after a kill"),
    ("Failed", ended(137), OVER_DISK_LIMIT, ("Failed", None, None), "no exit code (Evicted)."),
    ("Succeeded", ended(0, "Completed"), PREEMPTED, ("Failed", None, None), "no exit code (PreemptionByScheduler)."),
    ("Failed", ended(137, "ContainerStatusUnknown"), {}, ("Failed", None, None), "no exit code (its Pod was lost"),
]


@pytest.mark.parametrize("case", ENDS)
async def test_final_status_and_one_log_line_have_only_the_programs_own_exit_code(caplog, case):
    phase, container, status, expected, line = case
    harness = await running()
    caplog.set_level(logging.INFO)

    await end(harness, phase, container, **status)

    assert result(harness) == expected
    (logged,) = (each for each in caplog.messages if "team/box" in each)
    assert line in logged


@pytest.mark.parametrize(("phase", "container", "status"), [each[:3] for each in ENDS])
async def test_sandbox_that_runs_to_its_end_costs_one_write_for_each_phase(phase, container, status):
    harness = await running()

    await end(harness, phase, container, **status)

    assert harness.api.verbs() == ["create", "status", "status", "status"]


async def test_sandbox_whose_pod_is_gone_has_no_exit_code(caplog):
    harness = await running()
    caplog.set_level(logging.INFO)

    harness.remove_pod()
    await harness.step("uid-box", times=3)

    assert result(harness) == ("Failed", None, None)
    assert "Sandbox team/box: Failed with no exit code (its Pod is gone)." in caplog.messages


async def test_sandbox_that_will_run_again_has_no_result():
    harness = await running(recovery="Recreate")

    harness.set_pod_status(phase="Failed", containerStatuses=[ended(137, "OOMKilled")], **PREEMPTED)
    await harness.step("uid-box")

    assert result(harness)[1:] == (None, None)


async def test_suspended_sandbox_has_no_result():
    harness = await running()
    harness.edit(suspended=True)
    await harness.step("uid-box")

    await end(harness, "Succeeded", ended(0, "OOMKilled"))

    assert result(harness) == ("Pending", None, None)


async def test_sandbox_that_an_older_operator_has_finished_is_not_rewritten():
    harness = await running()
    await end(harness, "Failed", ended(137, "OOMKilled"))
    stored = harness.sandbox()
    del stored["status"]["exitCode"], stored["status"]["oomKilled"]
    harness.put_sandbox(stored)
    writes = harness.api.verbs()

    await harness.step("uid-box", times=3)

    assert harness.api.verbs() == writes


async def test_first_container_that_has_failed_gives_the_exit_code():
    harness = await running(**with_template("main", "upload"))

    await end(harness, "Failed", ended(0, name="main"), ended(4, name="upload"))

    assert result(harness) == ("Failed", 4, None)


async def test_injected_container_gives_neither_an_exit_code_nor_a_kill():
    harness = await running()

    await end(harness, "Failed", ended(137, "OOMKilled", name="proxy"), ended(3))

    assert result(harness) == ("Failed", 3, None)


async def test_code_that_a_node_made_up_is_not_stored_even_if_an_injected_container_failed_first():
    harness = await running()

    await end(harness, "Failed", ended(1, name="proxy"), ended(255, "Unknown"))

    assert result(harness) == ("Failed", None, None)


async def test_sidecar_that_is_stopped_at_the_end_leaves_the_exit_code_0():
    harness = await running(**with_template("main", initContainers=[{"name": "db", "restartPolicy": "Always"}]))

    await end(harness, "Succeeded", ended(0, name="main"), initContainerStatuses=[ended(137, name="db")])

    assert result(harness) == ("Succeeded", 0, None)


async def test_kill_in_an_earlier_run_of_the_container_is_recorded():
    harness = await running(**with_template("main", restartPolicy="OnFailure"))
    restarted = {"name": "main", "state": RUNNING, "lastState": ended(137, "OOMKilled")["state"], "restartCount": 1}
    harness.set_pod_status(phase="Running", containerStatuses=[restarted])

    await end(harness, "Succeeded", ended(0, name="main") | {"lastState": ended(1)["state"], "restartCount": 2})

    assert result(harness) == ("Succeeded", 0, True)
    assert "killed earlier for lack of memory" in message(harness)


async def test_message_says_that_the_time_ran_out():
    harness = await running(activeDeadlineSeconds=60)

    await end(harness, "Failed", ended(143), **PAST_DEADLINE)

    assert harness.pod()["spec"]["activeDeadlineSeconds"] == 60
    assert message(harness).endswith("its time ran out, so raise activeDeadlineSeconds")
    assert "143" not in message(harness)


async def test_message_does_not_advise_more_time_if_the_program_never_started():
    harness = Harness()
    await harness.step(harness.apply(activeDeadlineSeconds=60))

    await end(harness, "Failed", ended(137, "ContainerStatusUnknown"), **PAST_DEADLINE)

    assert message(harness).endswith("before its program started; see its Pod's Events")


async def test_log_line_is_never_dropped_and_leaves_out_what_the_program_wrote(caplog):
    harness = await running()
    caplog.set_level(logging.INFO)

    await end(harness, "Failed", ended(3, message="password"))

    (record,) = (each for each in caplog.records if "team/box" in each.getMessage())
    log_filter = RepeatFilter()
    assert all(log_filter.filter(record) for _ in range(100))
    assert "password" in message(harness)
    assert "password" not in record.getMessage()
