"""Tests that a Sandbox is Succeeded only if its program has succeeded, whatever has stopped it."""

import time

import pytest

from sandberth.kube.defaults import IDLE
from sandberth.kube.resources.objects import rfc3339, utc
from tests.property import kubelet
from tests.unit.fake_api import Harness


def with_template(*commands):
    containers = [{"name": f"c{index}", "image": "busybox", "command": each} for index, each in enumerate(commands)]
    return {"image": None, "podTemplate": {"spec": {"containers": containers}}}


def at(seconds):
    return rfc3339(utc(int(time.time()) + seconds))


async def running(**spec):
    harness = Harness()
    await harness.step(harness.apply(recovery="Never", **spec))
    harness.set_pod_status(**kubelet.status("Running", kubelet.RUNNING))
    await harness.step("uid-box")
    return harness


def boot(harness, boot_id):
    name = harness.pod()["spec"]["nodeName"]
    metadata = {"name": name, "uid": "node", "resourceVersion": harness.api.next_version()}
    harness.state.stores.observe_node({"metadata": metadata, "status": {"nodeInfo": {"bootID": boot_id}}})


@pytest.mark.parametrize(
    ("spec", "phase"),
    [
        ({}, "Failed"),
        ({"command": ["sleep", "3600"]}, "Failed"),
        ({"command": list(IDLE)}, "Succeeded"),
        (with_template(list(IDLE), ["serve"]), "Succeeded"),
        (with_template(["grade"], list(IDLE)), "Failed"),
    ],
)
async def test_sandbox_that_runs_at_its_shutdown_time_succeeds_only_if_it_idles(spec, phase):
    harness = await running(**spec)

    harness.edit(lifetime={"shutdownTime": "2000-01-01T00:00:00Z"})
    await harness.step("uid-box")

    assert harness.status()["phase"] == phase


@pytest.mark.parametrize(
    ("boot_id", "created", "finished", "phase"),
    [
        ("second", -90, -30, "Failed"),
        ("first", -90, -30, "Succeeded"),
        ("second", -90, 300, "Succeeded"),
        ("second", 300, -30, "Succeeded"),
    ],
    ids=["stopped by the reboot", "no reboot", "ended after it", "created after it, on a slow clock"],
)
async def test_exit_code_0_from_before_a_reboot_is_a_loss(boot_id, created, finished, phase):
    harness = await running()
    harness.pod()["metadata"]["creationTimestamp"] = at(created)
    boot(harness, "first")
    boot(harness, boot_id)
    ended = {"terminated": {"exitCode": 0, "startedAt": at(-60), "finishedAt": at(finished)}}

    harness.set_pod_status(**kubelet.status("Succeeded", ended))
    await harness.step("uid-box")

    assert harness.status()["phase"] == phase


@pytest.mark.parametrize(("admitted", "phase"), [(kubelet.LATER, "Succeeded"), (kubelet.BEGAN, "Failed")])
async def test_clock_that_steps_back_during_a_start_is_not_taken_for_a_rejection(admitted, phase):
    harness = await running()

    harness.set_pod_status(**kubelet.rejected_then_exited_with_0() | {"startTime": admitted})
    await harness.step("uid-box")

    assert harness.status()["phase"] == phase
