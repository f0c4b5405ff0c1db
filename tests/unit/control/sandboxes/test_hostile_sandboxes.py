"""Tests that unreadable or tampered Sandboxes and skewed clocks do no harm."""

import json
from typing import Any

import pytest

from sandberth.control.cache.cachedsandbox import cached_sandbox
from sandberth.kube.api.client import decoded
from sandberth.kube.podbuilding.building import base_pod_spec
from sandberth.kube.resources.sandbox import SandboxSpec
from tests.unit.fake_api import Harness


@pytest.fixture
async def harness() -> Harness:
    return Harness()


def nested(levels: int) -> dict[str, Any]:
    result: dict[str, Any] = {}
    for _ in range(levels):
        result = {"a": result}
    return result


def a_template(**fields: Any) -> dict[str, Any]:
    return {"podTemplate": {"spec": {"containers": [{"name": "main", "image": "busybox"}], **fields}}}


def placed(harness: Harness) -> dict[str, Any]:
    found: dict[str, Any] = next(item for item in harness.status()["conditions"] if item["type"] == "Placed")
    return found


@pytest.mark.parametrize("value", [nested(300), 10**20], ids=["deep", "beyond 64 bits"])
async def test_sandbox_spec_with_too_deep_nesting_or_a_huge_integer_is_reported_as_invalid_and_gets_no_pod(
    harness: Harness, value: object
) -> None:
    metadata = {"name": "box", "namespace": "team", "uid": "uid-box", "generation": 1}
    harness.put_sandbox({"metadata": metadata, "spec": a_template(x=value)})

    await harness.step("uid-box", times=3)

    assert harness.api.verbs() == ["status"]
    assert harness.status()["phase"] == "Pending"
    assert (placed(harness)["status"], placed(harness)["reason"]) == ("False", "InvalidPod")
    assert [each["status"] for each in harness.status()["conditions"] if each["type"] == "Ready"] == ["False"]
    assert "nested too deeply" in placed(harness)["message"]


async def test_operator_writes_nothing_for_a_sandbox_whose_status_is_nested_300_levels_deep(
    harness: Harness,
) -> None:
    metadata = {"name": "box", "namespace": "team", "uid": "uid-box", "generation": 1}
    stored = {"phase": "Succeeded", "placement": {"x": nested(300)}}
    harness.put_sandbox({"metadata": metadata, "spec": a_template(), "status": stored})

    await harness.step("uid-box", times=3)

    assert harness.api.verbs() == []
    assert harness.status() == stored


async def test_operator_reports_an_unparsable_sandbox_field_in_the_status_with_a_single_write(harness: Harness) -> None:
    uid = harness.apply(lifetime={"shutdownTime": "0000-01-01T00:00:00Z"})

    await harness.step(uid, times=3)

    assert harness.api.verbs() == ["status"]
    assert "lifetime.shutdownTime" in placed(harness)["message"]


def test_sandbox_spec_with_50_levels_of_nesting_is_within_the_depth_limit_and_is_cached_intact() -> None:
    metadata = {"name": "box", "namespace": "team", "uid": "u", "resourceVersion": "7"}

    seen = cached_sandbox({"metadata": metadata, "spec": a_template(x=nested(50))})

    assert seen.problem == ""
    assert json.loads(seen.content)["spec"] == a_template(x=nested(50))


@pytest.mark.parametrize("levels", [10, 300])
def test_deeply_nested_json_is_decoded(levels: int) -> None:
    assert decoded(json.dumps(nested(levels)).encode()) == nested(levels)


def test_decoding_invalid_json_raises_value_error() -> None:
    with pytest.raises(ValueError, match="JSON is malformed"):
        decoded(b"<html>")


@pytest.mark.parametrize("skew_seconds", [-3600.0, 700.0])
async def test_clock_skew_against_the_api_server_does_not_trigger_the_start_deadline(
    harness: Harness, skew_seconds: float
) -> None:
    server_s = 1_900_000_000.0
    harness.state.wall_s = lambda: server_s + skew_seconds
    uid = harness.apply()

    await harness.step(uid)
    # The API server stamps the Pod with its own time, `server_s`, which differs from the operator's clock.
    harness.pod()["metadata"]["creationTimestamp"] = "2030-03-17T17:46:40Z"
    harness.set_pod_status(phase="Pending")
    await harness.step(uid)

    assert harness.status()["phase"] == "Starting"


async def test_start_deadline_applies_even_if_the_pods_creation_timestamp_is_in_the_future(
    harness: Harness,
) -> None:
    uid = harness.apply(lifetime={"startDeadlineSeconds": 30})
    await harness.step(uid)
    harness.pod()["metadata"]["creationTimestamp"] = "2030-03-17T17:46:40Z"
    harness.set_pod_status(phase="Pending")

    harness.now_s += 31
    await harness.step(uid)

    assert harness.status()["phase"] == "Failed"


async def test_operator_restores_a_node_name_removed_from_the_sandbox_status_and_keeps_the_running_pod(
    harness: Harness,
) -> None:
    uid = harness.apply()
    await harness.step(uid)
    harness.set_pod_status(phase="Running")
    await harness.step(uid)
    body = harness.sandbox()
    body["metadata"]["generation"] = 2
    body["spec"]["lifetime"] = {"ttlSecondsAfterFinished": 60}
    del body["status"]["nodeName"]

    harness.put_sandbox(body)
    await harness.step(uid, times=2)

    assert "delete" not in harness.api.verbs()
    assert harness.status()["nodeName"] == "node-a"


@pytest.mark.parametrize("field", ["automountServiceAccountToken", "restartPolicy", "securityContext"])
def test_null_field_in_a_pod_template_gets_the_secure_default(field: str) -> None:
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
async def test_implausible_attempt_number_in_a_pod_label_is_ignored(harness: Harness, number: str) -> None:
    uid = harness.apply()
    await harness.step(uid)
    harness.pod()["metadata"]["labels"]["sandberth.dev/attempt"] = f"{uid}.{number}"
    harness.set_pod_status(phase="Running")
    await harness.step(uid)
    harness.remove_pod()
    await harness.step(uid, times=2)

    assert harness.pod()["metadata"]["labels"]["sandberth.dev/attempt"] == f"{uid}.2"
    assert harness.status()["placement"]["attempt"] == 2


async def test_replacement_pod_gets_the_next_attempt_number_even_after_attempt_one_million(harness: Harness) -> None:
    uid = harness.apply()
    await harness.step(uid)
    harness.pod()["metadata"]["labels"]["sandberth.dev/attempt"] = f"{uid}.1000000"
    harness.set_pod_status(phase="Running")
    await harness.step(uid)
    harness.remove_pod()
    await harness.step(uid, times=2)

    assert harness.status()["placement"]["attempt"] == 1_000_001


@pytest.mark.parametrize("time", ["0000-01-01T00:00:00Z", "10000-01-01T00:00:00Z"])
async def test_pod_timestamps_out_of_range_are_ignored(harness: Harness, time: str) -> None:
    uid = harness.apply()
    await harness.step(uid)
    harness.set_pod_status(
        phase="Running", containerStatuses=[{"name": "main", "state": {"running": {"startedAt": time}}}]
    )
    await harness.step(uid)
    phases = [harness.status()["phase"]]
    ended = {"exitCode": 0, "startedAt": time, "finishedAt": time}
    harness.set_pod_status(phase="Succeeded", containerStatuses=[{"name": "main", "state": {"terminated": ended}}])
    await harness.step(uid)
    phases.append(harness.status()["phase"])

    assert phases == ["Running", "Succeeded"]
    assert "startedAt" not in harness.status()
    assert harness.status()["finishedAt"]
