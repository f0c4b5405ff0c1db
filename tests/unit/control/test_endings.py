"""Tests how the end of a Pod is classified, and what is decided for its Sandbox."""

import pytest

from sandberth.control.sandboxes.transitions import (
    Ending,
    Finish,
    Retry,
    after_missing_pod,
    after_terminal_pod,
    ending_of,
)
from sandberth.core.resources import Requests
from sandberth.kube.names import FinishedReason, Phase, PlacedReason
from sandberth.kube.resources.sandbox import Sandbox
from tests.unit.pods import a_failed_pod, a_running_pod
from tests.unit.sandbox_specs import a_sandbox, a_template, an_image


def test_pod_with_exit_code_0_has_completed() -> None:
    assert ending_of(a_running_pod(phase="Succeeded")) is Ending.COMPLETED


def test_pod_with_a_nonzero_exit_code_has_failed() -> None:
    assert ending_of(a_failed_pod()) is Ending.FAILED


@pytest.mark.parametrize(
    "reason",
    [
        "OutOfcpu",
        "OutOfmemory",
        "OutOfpods",
        "OutOfephemeral-storage",
        "OutOfnvidia.com/gpu",
        "NodePorts",
        "NodeAffinity",
        "TaintToleration",
        "PodOSNotSupported",
        "UnexpectedAdmissionError",
        "Evicted",
        "NodeShutdown",
        "SMTAlignmentError",
        "OfALaterKubelet",
    ],
)
def test_pod_that_the_kubelet_did_not_admit_counts_as_refused_by_the_node(reason: str) -> None:
    pod = a_failed_pod(reason=reason, message="Pod was rejected: no", ran=False, exit_code=None)

    assert ending_of(pod) is Ending.NODE_REFUSED


@pytest.mark.parametrize("reason", ["Evicted", "NodeShutdown", "Terminated", "Preempting", "NodeLost"])
def test_pod_terminated_by_its_node_counts_as_lost_even_if_it_has_an_exit_code(reason: str) -> None:
    assert ending_of(a_failed_pod(reason=reason, exit_code=137)) is Ending.LOST


def test_disrupted_pod_counts_as_lost() -> None:
    assert ending_of(a_failed_pod(disruption="DeletionByTaintManager")) is Ending.LOST


@pytest.mark.parametrize(("code", "reason"), [(137, "ContainerStatusUnknown"), (255, "Unknown")])
def test_pod_counts_as_lost_if_the_kubelet_did_not_observe_its_exit(code: int, reason: str) -> None:
    assert ending_of(a_failed_pod(exit_code=code, exit_reason=reason)) is Ending.LOST


def test_pod_whose_program_itself_exits_with_255_counts_as_failed_and_not_as_lost() -> None:
    assert ending_of(a_failed_pod(exit_code=255, exit_reason="Error")) is Ending.FAILED


@pytest.mark.parametrize("phase", ["Succeeded", "Failed"])
def test_pod_that_ends_while_being_deleted_counts_as_lost_regardless_of_its_exit_code(phase: str) -> None:
    assert ending_of(a_failed_pod(phase=phase, deleting=True)) is Ending.LOST


def test_pod_rejected_for_a_forbidden_sysctl_counts_as_never_started() -> None:
    assert (
        ending_of(a_failed_pod(ran=False, exit_code=None, reason="SysctlForbidden", message="Pod was rejected: no"))
        is Ending.NEVER_RAN
    )


def test_pod_that_exceeded_its_active_deadline_before_running_has_failed() -> None:
    assert ending_of(a_failed_pod(ran=False, exit_code=None, reason="DeadlineExceeded")) is Ending.FAILED


def test_oom_killed_pod_has_failed() -> None:
    assert ending_of(a_failed_pod(exit_code=137, exit_reason="OOMKilled")) is Ending.FAILED


def a_placed_sandbox(node="node-a", **spec):
    metadata = {"name": "box", "namespace": "team", "uid": "uid-box"}
    spec |= {"image": "busybox", "resources": {"cpu": "1", "memory": "1Gi"}}
    return Sandbox.model_validate({"metadata": metadata, "spec": spec, "status": {"nodeName": node}})


def test_sandbox_whose_pod_is_gone_is_placed_again_by_default():
    outcome = after_missing_pod(a_placed_sandbox(), "it was evicted")

    assert outcome == Retry(PlacedReason.POD_LOST, "the Pod on node-a is gone: it was evicted")


def test_missing_pod_fails_a_sandbox_with_recovery_disabled_only_if_the_sandbox_was_already_placed():
    placed, unplaced = (after_missing_pod(a_placed_sandbox(node, recovery="Never"), None) for node in ("node-a", None))

    assert placed == Finish(Phase.FAILED, FinishedReason.FAILED, "the Pod on node-a is gone, and recovery is Never")
    assert unplaced == Retry(PlacedReason.POD_LOST, "the Pod went before it was recorded")


@pytest.mark.parametrize(("failed_starts", "reason"), [(2, PlacedReason.NODES_REFUSED), (3, FinishedReason.FAILED)])
def test_sandbox_fails_after_three_of_its_pods_never_started(failed_starts, reason):
    pod = a_failed_pod(ran=False, exit_code=None)

    assert after_terminal_pod(a_placed_sandbox(), pod, failed_starts).reason is reason


LOW_ON_MEMORY = (
    "The node was low on resource: memory. Threshold quantity: 100Mi, available: 91236Ki. "
    "Container sandbox was using 3Gi, request is 1Gi, has larger consumption of memory. "
)
UP_TO_4GI = an_image(resources={"memoryLimit": "4Gi"})


@pytest.mark.parametrize("recovery", ["Recreate", "Never"])
@pytest.mark.parametrize(
    "eviction",
    [
        {"reason": "Evicted", "message": LOW_ON_MEMORY},
        {"phase": "Succeeded", "disruption": "TerminationByKubelet", "disruption_message": LOW_ON_MEMORY},
    ],
)
@pytest.mark.parametrize(
    ("spec", "field"), [(UP_TO_4GI, "resources.memory"), (a_template(), "the memory requests in podTemplate")]
)
def test_sandbox_evicted_for_memory_says_what_it_had_reserved_and_what_to_raise(spec, field, eviction, recovery):
    pod = a_failed_pod(requests=Requests(memory_bytes=2**30), **eviction)

    message = after_terminal_pod(a_sandbox(spec | {"recovery": recovery}), pod, 0).message

    assert "was using 3Gi" in message
    assert message.endswith(f"; it had reserved 1Gi of memory, so raise {field}")


@pytest.mark.parametrize(
    "fields", [{}, {"reason": "Evicted", "message": "The node was low on resource: ephemeral-storage. "}]
)
def test_sandbox_that_ends_for_another_reason_gets_no_advice_on_memory(fields):
    assert "raise" not in after_terminal_pod(a_sandbox(UP_TO_4GI), a_failed_pod(**fields), 0).message


@pytest.mark.parametrize(
    ("spec", "advice"),
    [
        (an_image(), "was 1Gi, so raise resources.memory"),
        (an_image(resources={"memoryLimit": "1Gi"}), "was 1Gi, so raise resources.memoryLimit"),
        (UP_TO_4GI, "was 4Gi, so raise resources.memoryLimit, or resources.memory if the node itself ran out"),
        (a_template(), "raise the container's memory limit in podTemplate"),
    ],
)
def test_oom_killed_sandbox_names_the_field_that_sets_its_limit(spec, advice):
    pod = a_failed_pod(exit_code=137, exit_reason="OOMKilled")

    assert after_terminal_pod(a_sandbox(spec), pod, 0).message.endswith(advice)
