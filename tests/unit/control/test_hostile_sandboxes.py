"""Tests that unreadable or tampered Sandboxes and skewed clocks do no harm."""

import json
from typing import Any

import pytest

from sandberth.control.cache.streams import cached_sandbox
from sandberth.kube.api.client import decoded
from sandberth.kube.podbuilding.building import base_pod_spec
from sandberth.kube.resources.sandbox import SandboxSpec
from tests.unit.fake_api import Bench


@pytest.fixture
async def bench() -> Bench:
    return Bench()


def nested(levels: int) -> dict[str, Any]:
    result: dict[str, Any] = {}
    for _ in range(levels):
        result = {"a": result}
    return result


def a_template(**fields: Any) -> dict[str, Any]:
    return {"podTemplate": {"spec": {"containers": [{"name": "main", "image": "busybox"}], **fields}}}


def placed(bench: Bench) -> dict[str, Any]:
    found: dict[str, Any] = next(item for item in bench.status()["conditions"] if item["type"] == "Placed")
    return found


@pytest.mark.parametrize("value", [nested(300), 10**20], ids=["deep", "beyond 64 bits"])
async def test_spec_that_cannot_be_cached_is_reported_and_gets_no_pod(bench: Bench, value: object) -> None:
    metadata = {"name": "box", "namespace": "team", "uid": "uid-box", "generation": 1}
    bench.put_sandbox({"metadata": metadata, "spec": a_template(x=value)})

    await bench.step("uid-box", times=3)

    assert bench.api.verbs() == ["status"]
    assert bench.status()["phase"] == "Pending"
    assert (placed(bench)["status"], placed(bench)["reason"]) == ("False", "InvalidPod")
    assert "nested too deeply" in placed(bench)["message"]


async def test_status_that_cannot_be_cached_is_not_overwritten(bench: Bench) -> None:
    metadata = {"name": "box", "namespace": "team", "uid": "uid-box", "generation": 1}
    stored = {"phase": "Succeeded", "placement": {"x": nested(300)}}
    bench.put_sandbox({"metadata": metadata, "spec": a_template(), "status": stored})

    await bench.step("uid-box", times=3)

    assert bench.api.verbs() == []
    assert bench.status() == stored


async def test_unreadable_sandbox_is_reported_in_one_status_write(bench: Bench) -> None:
    uid = bench.apply(lifetime={"shutdownTime": "0000-01-01T00:00:00Z"})

    await bench.step(uid, times=3)

    assert bench.api.verbs() == ["status"]
    assert "lifetime.shutdownTime" in placed(bench)["message"]


def test_moderately_nested_spec_is_cached_unchanged() -> None:
    metadata = {"name": "box", "namespace": "team", "uid": "u", "resourceVersion": "7"}

    seen = cached_sandbox({"metadata": metadata, "spec": a_template(x=nested(50))})

    assert seen.problem == ""
    assert json.loads(seen.content)["spec"] == a_template(x=nested(50))


@pytest.mark.parametrize("levels", [10, 300])
def test_deeply_nested_json_is_decoded(levels: int) -> None:
    assert decoded(json.dumps(nested(levels)).encode()) == nested(levels)


def test_decoding_invalid_json_raises_value_error() -> None:
    with pytest.raises(ValueError, match="Expecting"):
        decoded(b"<html>")


@pytest.mark.parametrize("skew_seconds", [-3600.0, 700.0])
async def test_clock_skew_against_the_api_server_does_not_trigger_the_start_deadline(
    bench: Bench, skew_seconds: float
) -> None:
    server_s = 1_900_000_000.0
    bench.state.wall_s = lambda: server_s + skew_seconds
    uid = bench.apply()

    await bench.step(uid)
    bench.pod()["metadata"]["creationTimestamp"] = "2030-03-17T17:46:40Z"  # This is the time `server_s`.
    bench.pod_becomes(phase="Pending")
    await bench.step(uid)

    assert bench.status()["phase"] == "Starting"


async def test_start_deadline_counts_from_the_operators_own_create(bench: Bench) -> None:
    uid = bench.apply(lifetime={"startDeadlineSeconds": 30})
    await bench.step(uid)
    bench.pod()["metadata"]["creationTimestamp"] = "2030-03-17T17:46:40Z"
    bench.pod_becomes(phase="Pending")

    bench.now_s += 31
    await bench.step(uid)

    assert bench.status()["phase"] == "Failed"


async def test_clearing_node_name_by_hand_after_an_edit_does_not_delete_the_pod(bench: Bench) -> None:
    uid = bench.apply()
    await bench.step(uid)
    bench.pod_becomes(phase="Running")
    await bench.step(uid)
    body = bench.sandbox()
    body["metadata"]["generation"] = 2
    body["spec"]["lifetime"] = {"ttlSecondsAfterFinished": 60}
    del body["status"]["nodeName"]

    bench.put_sandbox(body)
    await bench.step(uid, times=2)

    assert "delete" not in bench.api.verbs()
    assert bench.status()["nodeName"] == "node-a"


@pytest.mark.parametrize("field", ["automountServiceAccountToken", "restartPolicy", "securityContext"])
def test_null_template_field_gets_the_secure_default(field: str) -> None:
    given = SandboxSpec.model_validate(a_template(**{field: None}))

    assert base_pod_spec(given) == base_pod_spec(SandboxSpec.model_validate(a_template()))


def test_null_in_a_containers_security_context_gets_the_secure_default() -> None:
    context = {"allowPrivilegeEscalation": None, "capabilities": {"drop": None}}
    containers = [{"name": "main", "image": "busybox", "securityContext": context}]

    pod_spec = base_pod_spec(SandboxSpec.model_validate(a_template(containers=containers)))

    secured = pod_spec["containers"][0]["securityContext"]
    assert secured == {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}


def test_windows_pod_gets_no_linux_security_context() -> None:
    pod_spec = base_pod_spec(SandboxSpec.model_validate(a_template(os={"name": "windows"})))

    assert "securityContext" not in pod_spec
    assert "securityContext" not in pod_spec["containers"][0]


@pytest.mark.parametrize("number", ["999999999", "0", "-1", "2147483647"])
async def test_implausible_attempt_number_in_a_pod_label_is_ignored(bench: Bench, number: str) -> None:
    uid = bench.apply()
    await bench.step(uid)
    bench.pod()["metadata"]["labels"]["sandberth.dev/attempt"] = f"{uid}.{number}"
    bench.pod_becomes(phase="Running")
    await bench.step(uid)
    bench.pod_goes()
    await bench.step(uid, times=2)

    assert bench.pod()["metadata"]["labels"]["sandberth.dev/attempt"] == f"{uid}.2"
    assert bench.status()["placement"]["attempt"] == 2


async def test_largest_trusted_attempt_number_can_be_incremented(bench: Bench) -> None:
    uid = bench.apply()
    await bench.step(uid)
    bench.pod()["metadata"]["labels"]["sandberth.dev/attempt"] = f"{uid}.1000000"
    bench.pod_becomes(phase="Running")
    await bench.step(uid)
    bench.pod_goes()
    await bench.step(uid, times=2)

    assert bench.status()["placement"]["attempt"] == 1_000_001


@pytest.mark.parametrize("time", ["0000-01-01T00:00:00Z", "10000-01-01T00:00:00Z"])
async def test_pod_timestamps_out_of_range_are_ignored(bench: Bench, time: str) -> None:
    uid = bench.apply()
    await bench.step(uid)
    bench.pod_becomes(phase="Running", containerStatuses=[{"name": "main", "state": {"running": {"startedAt": time}}}])
    await bench.step(uid)
    phases, ended = [bench.status()["phase"]], {"exitCode": 0, "startedAt": time, "finishedAt": time}
    bench.pod_becomes(phase="Succeeded", containerStatuses=[{"name": "main", "state": {"terminated": ended}}])
    await bench.step(uid)
    phases.append(bench.status()["phase"])

    assert phases == ["Running", "Succeeded"]
    assert "startedAt" not in bench.status()
    assert bench.status()["finishedAt"]
