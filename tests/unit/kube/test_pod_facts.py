"""Tests how a Pod from the API server is reduced to the facts that the cache keeps."""

import json
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from sandberth.core.resources import Requests, Resources
from sandberth.kube.resources.poddecoding import convert_pod, decode_pod
from sandberth.kube.resources.podrequests import PodSpecError, spec_requests
from sandberth.kube.resources.pods import PodFacts

SANDBOX = {
    "apiVersion": "sandberth.dev/v1alpha1",
    "kind": "Sandbox",
    "name": "one",
    "uid": "owner-uid",
    "controller": True,
}


def a_pod(
    *,
    metadata: dict[str, Any] | None = None,
    spec: dict[str, Any] | None = None,
    status: dict[str, Any] | None = None,
) -> dict[str, Any]:
    """Return the Pod of a Sandbox. It also has some fields that the decoder must ignore."""
    container = {"name": "main", "image": "image", "resources": {"requests": {"cpu": "500m", "memory": "1Gi"}}}
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "name": "one",
            "namespace": "team",
            "uid": "pod-uid",
            "resourceVersion": "41",
            "creationTimestamp": "2026-11-30T08:00:00Z",
            "labels": {"sandberth.dev/attempt": "owner-uid.3"},
            "annotations": {
                "sandberth.dev/nominal-cpu": "2",
                "sandberth.dev/nominal-memory": "4Gi",
                "sandberth.dev/node-uid": "node-uid",
                "sandberth.dev/generation": "7",
            },
            "ownerReferences": [SANDBOX],
            "managedFields": [{"manager": "someone", "fieldsV1": {"f:spec": {}}}],
            **(metadata or {}),
        },
        "spec": {"nodeName": "node-1", "containers": [container], "restartPolicy": "Never", **(spec or {})},
        "status": {"phase": "Pending", "qosClass": "Burstable", **(status or {})},
    }


def facts(**changes: dict[str, Any]) -> PodFacts:
    return decode_pod(json.dumps(a_pod(**changes)).encode())


def container(state: dict[str, Any], *, restarts: int = 0, name: str = "main") -> dict[str, Any]:
    return {"name": name, "restartCount": restarts, "ready": False, "state": state}


def test_cached_sandbox_pod_includes_its_node_owner_and_size() -> None:
    found = facts()

    assert (found.uid, found.namespace, found.name, found.resource_version) == ("pod-uid", "team", "one", 41)
    assert (found.node_name, found.node_uid) == ("node-1", "node-uid")
    assert (found.owner_uid, found.attempt_id, found.generation) == ("owner-uid", "owner-uid.3", 7)
    assert found.nominal == Resources(2000, 4 * 2**30)
    assert found.requests == Requests(cpu_millicores=500, memory_bytes=2**30, cpu_limit_millicores=500)
    assert found.created_at == "2026-11-30T08:00:00Z"
    assert not found.deleting
    assert not found.terminal
    assert not found.ran


def test_cached_pod_is_the_same_whether_decoded_from_json_or_a_dictionary() -> None:
    assert convert_pod(a_pod()) == facts()


@pytest.mark.parametrize(
    "owner",
    [
        SANDBOX | {"controller": False},
        SANDBOX | {"apiVersion": "agents.example.com/v1"},
        SANDBOX | {"apiVersion": "v1"},
        SANDBOX | {"kind": "ReplicaSet"},
    ],
)
def test_pod_label_that_identifies_the_placement_attempt_is_ignored_unless_a_sandbox_controls_the_pod(
    owner: dict[str, Any],
) -> None:
    found = facts(metadata={"ownerReferences": [owner]})

    assert found.owner_uid is None
    assert found.attempt_id is None


@pytest.mark.parametrize("label", ["", "3", "other-uid.3", "owner-uid", "owner-uidx.3", "owner.3"])
def test_pod_label_that_identifies_the_placement_attempt_is_ignored_unless_it_starts_with_the_sandbox_uid(
    label: str,
) -> None:
    found = facts(metadata={"labels": {"sandberth.dev/attempt": label}})

    assert (found.owner_uid, found.attempt_id) == ("owner-uid", None)


def test_cached_pod_that_loses_its_owner_is_treated_like_a_pod_that_never_had_one() -> None:
    assert facts().disowned() == replace(facts(metadata={"ownerReferences": []}), generation=7)


def test_controlling_sandbox_is_found_among_several_owner_references() -> None:
    other = {"apiVersion": "v1", "kind": "ConfigMap", "name": "x", "uid": "x"}

    assert facts(metadata={"ownerReferences": [other, SANDBOX]}).owner_uid == "owner-uid"


def test_cached_pod_without_a_sandbox_owner_has_resource_requests_but_no_owner_uid_or_placement_attempt_id() -> None:
    found = facts(metadata={"labels": None, "annotations": None, "ownerReferences": None})

    assert (found.owner_uid, found.attempt_id, found.generation) == (None, None, None)
    assert found.nominal == found.requests.size
    assert found.node_uid == ""
    assert found.requests.size == Resources(500, 2**30)


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("nominal-cpu", "lots"),
        ("nominal-cpu", "-1"),
        ("nominal-cpu", "1e99999"),
        ("nominal-memory", ""),
        ("generation", "x"),
        ("generation", "-1"),
        ("generation", "²"),
        ("generation", "9" * 5000),
    ],
)
def test_invalid_sandberth_annotations_on_a_pod_are_treated_as_absent(key: str, value: str) -> None:
    annotations = a_pod()["metadata"]["annotations"]
    without = {name: text for name, text in annotations.items() if name != f"sandberth.dev/{key}"}

    found = facts(metadata={"annotations": annotations | {f"sandberth.dev/{key}": value}})

    assert found == facts(metadata={"annotations": without})


def test_pod_is_accounted_with_its_memory_request_if_no_annotation_gives_the_memory_of_its_sandbox() -> None:
    found = facts(metadata={"annotations": {"sandberth.dev/nominal-cpu": "7"}})

    assert found.nominal == Resources(7000, found.requests.memory_bytes)


def test_annotations_that_give_the_sandbox_size_are_ignored_on_a_pod_without_a_sandbox_owner() -> None:
    found = facts(metadata={"ownerReferences": None})

    assert found.nominal == found.requests.size


def test_pod_start_time_is_the_earliest_container_start() -> None:
    found = facts(
        status={
            "phase": "Running",
            "podIP": "10.0.0.7",
            "startTime": "2026-11-30T08:00:01Z",
            "conditions": [{"type": "Ready", "status": "True"}, {"type": "Initialized", "status": "True"}],
            "containerStatuses": [
                container({"running": {"startedAt": "2026-11-30T08:00:05Z"}}, name="b"),
                container({"running": {"startedAt": "2026-11-30T08:00:03Z"}}, name="a"),
            ],
        }
    )

    assert (found.phase, found.ready, found.pod_ip) == ("Running", True, "10.0.0.7")
    assert found.started_at == "2026-11-30T08:00:03Z"
    assert found.finished_at is None
    assert found.ran


def test_running_pod_takes_its_start_time_from_the_pod_status_if_no_container_reports_one() -> None:
    assert facts(status={"phase": "Running", "startTime": "T1"}).started_at == "T1"
    assert facts(status={"phase": "Pending", "startTime": "T1"}).started_at is None


def test_failed_pod_reports_its_first_nonzero_exit_code_and_latest_finish_time() -> None:
    found = facts(
        status={
            "phase": "Failed",
            "reason": "Evicted",
            "message": "low on memory",
            "containerStatuses": [
                container({"terminated": {"exitCode": 0, "reason": "Completed", "finishedAt": "T2"}}),
                container(
                    {"terminated": {"exitCode": 137, "reason": "OOMKilled", "message": "m", "finishedAt": "T4"}},
                    restarts=2,
                ),
                container({"terminated": {"exitCode": 1, "reason": "Error", "finishedAt": "T3"}}),
            ],
            "conditions": [{"type": "DisruptionTarget", "status": "True", "reason": "TerminationByKubelet"}],
        }
    )

    assert found.terminal
    assert (found.reason, found.message) == ("Evicted", "low on memory")
    assert (found.exit_code, found.exit_reason, found.exit_message) == (137, "OOMKilled", "m")
    assert found.finished_at == "T4"
    assert found.restarts == 2
    assert found.disruption == "TerminationByKubelet"


def test_disruption_target_condition_of_a_pod_is_ignored_if_its_status_is_false() -> None:
    condition = {"type": "DisruptionTarget", "status": "False", "reason": "PreemptionByScheduler"}

    assert facts(status={"conditions": [condition]}).disruption is None


def test_pod_rejected_by_the_kubelet_counts_as_never_run() -> None:
    found = facts(status={"phase": "Failed", "reason": "OutOfcpu"})

    assert found.terminal
    assert not found.ran
    assert found.exit_code is None


def test_pod_waiting_reason_is_the_error_of_a_failing_container_even_if_the_others_start_normally() -> None:
    found = facts(
        status={
            "initContainerStatuses": [container({"waiting": {"reason": "PodInitializing"}}, name="init")],
            "containerStatuses": [
                container({"waiting": {"reason": "ContainerCreating"}}),
                container({"waiting": {"reason": "ErrImagePull", "message": "no such image"}}, name="side"),
            ],
        }
    )

    assert (found.waiting_reason, found.waiting_message) == ("ErrImagePull", "no such image")
    assert not found.ran


def test_pod_counts_as_having_started_a_container_if_only_an_init_container_ran() -> None:
    status = {"initContainerStatuses": [container({"terminated": {"exitCode": 0}}, name="init")]}

    assert facts(status=status).ran


def test_pod_in_crash_loop_backoff_counts_as_having_started_a_container() -> None:
    found = facts(status={"containerStatuses": [container({"waiting": {"reason": "CrashLoopBackOff"}}, restarts=4)]})

    assert found.ran
    assert found.restarts == 4


def test_pod_with_a_deletion_timestamp_is_marked_as_deleting() -> None:
    assert facts(metadata={"deletionTimestamp": "2026-11-30T08:01:00Z"}).deleting


def test_pod_requests_include_allocated_resources_during_a_resize() -> None:
    status = {
        "containerStatuses": [
            container({})
            | {"allocatedResources": {"cpu": "2"}, "resources": {"requests": {"cpu": "1", "memory": "3Gi"}}}
        ]
    }
    infeasible = {"conditions": [{"type": "PodResizePending", "status": "True", "reason": "Infeasible"}]}
    huge = {"containers": [{"name": "main", "resources": {"requests": {"cpu": "64", "memory": "1Gi"}}}]}

    assert facts(status=status).requests.size == Resources(2000, 3 * 2**30)
    assert facts(spec=huge, status=status | infeasible).requests.size == Resources(2000, 3 * 2**30)


def test_pod_spec_requests_include_init_containers_sidecars_overhead_and_host_ports() -> None:
    spec = {
        "hostNetwork": True,
        "overhead": {"cpu": "100m"},
        "initContainers": [
            {"name": "side", "restartPolicy": "Always", "resources": {"limits": {"cpu": 1}}},
            {"name": "init", "resources": {"requests": {"cpu": 2.5, "memory": "1Gi"}}},
        ],
        "containers": [
            {"name": "main", "resources": None, "ports": [{"containerPort": 80, "hostIP": "10.0.0.1"}]},
            {"name": "gpu", "resources": {"limits": {"example.com/gpu": "1"}}, "ports": None},
        ],
        "volumes": [{"name": "anything"}],
    }

    found = spec_requests(spec)

    assert found == Requests(
        cpu_millicores=3600,
        cpu_limit_millicores=3600,
        memory_bytes=2**30,
        extended=(("example.com/gpu", 1),),
        host_ports=(("10.0.0.1", "TCP", 80),),
    )


@pytest.mark.parametrize(
    ("spec", "named"),
    [
        ({}, "containers"),
        ({"containers": [{"resources": {"requests": {"cpu": "much"}}}]}, "much"),
        ({"containers": [{"resources": {"requests": {"cpu": ["1"]}}}]}, "resources.requests"),
        ({"containers": [{"ports": [{"containerPort": "http"}]}]}, "containerPort"),
    ],
)
def test_malformed_pod_spec_error_names_the_field_or_value(spec: dict[str, Any], named: str) -> None:
    with pytest.raises(PodSpecError, match=named):
        spec_requests(spec)


@pytest.mark.parametrize("content", [b"", b"[]", b"{}", b'{"metadata": {}, "spec": {"containers": 1}}'])
def test_malformed_pod_raises_a_decoding_error(content: bytes) -> None:
    with pytest.raises(msgspec.MsgspecError):
        decode_pod(content)


def test_copy_of_a_sandbox_pod_under_another_name_is_not_treated_as_belonging_to_the_sandbox() -> None:
    found = facts(metadata={"name": "copy"})

    assert (found.owner_uid, found.attempt_id) == (None, None)


# --- Pods that kube-scheduler binds ---

NOT_SCHEDULED = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "0/3 nodes"}


def for_scheduler(*, bound_to: str | None = None, **changes: Any) -> PodFacts:
    annotations = {"sandberth.dev/node-name": "node-1", "sandberth.dev/node-uid": "node-uid"}
    fields: dict[str, dict[str, Any]] = {"metadata": {"annotations": annotations}, "spec": {"nodeName": bound_to}}
    return facts(**fields | changes)


def test_unbound_sandbox_pod_is_accounted_to_the_node_that_the_operator_chose() -> None:
    found = for_scheduler()

    assert (found.bound, found.node_name, found.node_uid) == (False, "node-1", "node-uid")
    assert found.unschedulable is None


def test_cached_pod_keeps_the_reason_why_it_is_unschedulable_only_until_it_is_bound() -> None:
    assert for_scheduler(status={"conditions": [NOT_SCHEDULED]}).unschedulable == "0/3 nodes"
    wordless = {"type": "PodScheduled", "status": "False", "reason": "SchedulerError"}
    assert for_scheduler(status={"conditions": [wordless]}).unschedulable == "SchedulerError"
    assert for_scheduler(status={"conditions": [NOT_SCHEDULED]}, bound_to="node-1").unschedulable is None
    assert for_scheduler(status={"conditions": [NOT_SCHEDULED | {"status": "True"}]}).unschedulable is None


def test_pod_bound_to_a_different_node_than_chosen_is_accounted_to_the_bound_node() -> None:
    found = for_scheduler(bound_to="node-2")

    assert (found.bound, found.node_name, found.node_uid) == (True, "node-2", "")


def test_unbound_pod_without_a_sandbox_owner_is_accounted_to_its_nominated_node() -> None:
    found = facts(metadata={"ownerReferences": None}, spec={"nodeName": None}, status={"nominatedNodeName": "node-3"})

    assert (found.bound, found.node_name) == (False, "node-3")


def test_node_name_annotation_is_ignored_on_a_pod_without_a_sandbox_owner() -> None:
    annotations = {"sandberth.dev/node-name": "node-1"}

    found = for_scheduler(metadata={"annotations": annotations, "ownerReferences": None})

    assert (found.bound, found.node_name) == (False, "")


def test_failed_pod_names_the_container_that_failed_and_not_the_sidecar_that_was_killed_for_it():
    sidecar = {"name": "web", "image": "a", "restartPolicy": "Always"}
    seed = {"name": "seed", "image": "a"}
    statuses = [
        {"name": name, "state": {"terminated": {"exitCode": code}}} for name, code in (("web", 137), ("seed", 3))
    ]
    status = {"phase": "Failed", "initContainerStatuses": statuses}

    pod = convert_pod(a_pod(spec={"initContainers": [sidecar, seed]}, status=status))

    assert (pod.exit_container, pod.exit_code) == ("seed", 3)


@pytest.mark.parametrize(
    ("restart_policy", "started", "awaited"), [("Always", True, ""), ("Always", False, "first"), (None, True, "first")]
)
def test_running_init_container_holds_a_pod_up_unless_it_is_a_sidecar_that_has_started(
    restart_policy, started, awaited
):
    spec = {"initContainers": [{"name": "first", "restartPolicy": restart_policy}], "containers": [{"name": "main"}]}
    first = {"name": "first", "started": started, "ready": False, "state": {"running": {}}}
    status = {"phase": "Pending", "initContainerStatuses": [first]}

    pod = convert_pod({"metadata": {"name": "box", "namespace": "team", "uid": "1"}, "spec": spec, "status": status})

    assert pod.awaited_init_container == awaited
