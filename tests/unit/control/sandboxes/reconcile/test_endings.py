"""Tests how the end of a Pod is classified, and what is decided for its Sandbox."""

import pytest

from sandberth.control.sandboxes.following.messages import terminal_ending
from sandberth.control.sandboxes.reconcile.endings import Cause, cause_of, outcome_of
from sandberth.core.resources import Requests
from sandberth.kube.names import Phase
from tests.support.builders import GIB, NOW_S, a_fleet, a_node, a_report, a_size
from tests.support.recovery import recreating
from tests.unit.pods import a_failed_pod
from tests.unit.sandbox_specs import a_sandbox, a_template, an_image


def outcome(spec, pod, fleet=None):
    parsed = a_sandbox(recreating(spec)).spec
    ending = terminal_ending(pod, parsed, fleet or a_fleet(), failed_starts=0, is_last_try=False)
    return outcome_of(ending, parsed.recovery)


UNSTARTED = {"ran": False, "exit_code": None}
REJECTED = UNSTARTED | {"message": "Pod was rejected: no"}


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        (REJECTED | {"reason": "Evicted"}, Cause.REJECTED),
        (REJECTED | {"reason": "NodeShutdown"}, Cause.REJECTED),
        (REJECTED | {"reason": "OfALaterKubelet"}, Cause.REJECTED),
        (REJECTED | {"reason": "SysctlForbidden"}, Cause.START_FAILED),
        ({"reason": "Evicted"}, Cause.LOST),
        ({"reason": "NodeShutdown"}, Cause.LOST),
        ({"reason": "Terminated"}, Cause.LOST),
        ({"reason": "Preempting"}, Cause.LOST),
        ({"reason": "NodeLost"}, Cause.LOST),
        ({"disruption": "DeletionByTaintManager"}, Cause.LOST),
        ({"exit_code": 137, "exit_reason": "ContainerStatusUnknown"}, Cause.LOST),
        ({"exit_code": 255, "exit_reason": "Unknown"}, Cause.LOST),
        ({"exit_code": 255, "exit_reason": "Error"}, Cause.OWN_FAULT),
        ({"exit_code": 137, "exit_reason": "OOMKilled"}, Cause.OWN_FAULT),
        (UNSTARTED | {"reason": "DeadlineExceeded"}, Cause.OWN_FAULT),
    ],
)
def test_cause_of_a_failed_pod(fields, cause):
    assert cause_of(a_failed_pod(**fields)) is cause


@pytest.mark.parametrize(
    ("message", "field"),
    [
        ("Pod ephemeral local storage usage exceeds the total limit of containers 1Gi. ", "ephemeralStorage"),
        ('Container sandbox exceeded its local ephemeral storage limit "1Gi". ', "ephemeralStorage"),
        ('Usage of EmptyDir volume "scratch" exceeds the limit "1Mi". ', "sizeLimit"),
    ],
)
def test_sandbox_that_exceeds_its_own_disk_limit_fails_and_names_the_field(message, field):
    finish = outcome(an_image(), a_failed_pod(reason="Evicted", message=message))

    assert finish.phase is Phase.FAILED
    assert field in finish.message


@pytest.mark.parametrize(
    ("other", "seconds", "is_advised"), [("amd64", 0, True), ("amd64", 9, False), ("arm64", 0, False)]
)
def test_immediate_exit_in_a_mixed_cluster_names_the_architecture(other, seconds, is_advised):
    fleet = a_fleet(
        a_node("a", labels={"kubernetes.io/arch": "arm64"}), a_node("b", labels={"kubernetes.io/arch": other})
    )
    times = {"started_at": "2030-01-01T00:00:00Z", "finished_at": f"2030-01-01T00:00:0{seconds}Z"}

    message = outcome(an_image(), a_failed_pod(node_name="a", exit_code=255, **times), fleet).message

    assert ("on arm64" in message and "placement.architecture" in message) == is_advised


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

    message = outcome(spec | {"recovery": recovery}, pod).message

    assert "was using 3Gi" in message
    assert message.endswith(f"; it had reserved 1Gi of memory, so raise {field}")


@pytest.mark.parametrize(
    "fields", [{}, {"reason": "Evicted", "message": "The node was low on resource: ephemeral-storage. "}]
)
def test_sandbox_that_ends_for_another_reason_gets_no_advice_on_memory(fields):
    assert "raise" not in outcome(UP_TO_4GI, a_failed_pod(**fields)).message


@pytest.mark.parametrize(("main_ran", "advice"), [(True, "resources.ephemeralStorage"), (False, "larger disks")])
def test_sandbox_evicted_for_disk_is_told_to_reserve_some_only_if_it_had_started(main_ran, advice):
    pod = a_failed_pod(reason="Evicted", message="The node was low on resource: ephemeral-storage. ", main_ran=main_ran)

    assert outcome(an_image(), pod).message.endswith(advice)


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

    assert outcome(spec, pod).message.endswith(advice)


def test_oom_kill_on_a_nearly_full_node_advises_to_reserve_more_first():
    fleet = a_fleet()
    fleet.accept_report(a_report(sequence=2, used=a_size(memory_bytes=30 * GIB)), NOW_S)
    pod = a_failed_pod(node_name="node-a", exit_code=137, exit_reason="OOMKilled")

    assert "so raise resources.memory, or resources.memoryLimit" in outcome(UP_TO_4GI, pod, fleet).message


@pytest.mark.parametrize("spec", [an_image(), a_template()])
def test_oom_reason_with_the_programs_own_exit_code_only_mentions_an_earlier_kill(spec):
    message = outcome(spec, a_failed_pod(exit_code=1, exit_reason="OOMKilled")).message

    assert "killed earlier" in message
    assert "raise" not in message
