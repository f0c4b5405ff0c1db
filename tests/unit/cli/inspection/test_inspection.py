"""Tests capacity forecasts and placement explanations on in-memory fleets."""

from random import Random

import pytest

from sandberth.cli.inspection.analysis.forecast import forecast
from sandberth.cli.inspection.analysis.nodes import natural
from sandberth.cli.inspection.analysis.obstacles import Obstacle, obstacles
from sandberth.cli.inspection.analysis.wording import in_words
from sandberth.control.scheduling.requirements import requirements_of
from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.nodes.constraints import Constraints, Rejection
from sandberth.core.nodes.facts import Taint
from sandberth.core.placement.fleet import Fleet
from sandberth.core.placement.parameters import Parameters
from sandberth.core.resources import Requests, Resources
from sandberth.kube.manifest import InvalidManifest, manifest_of, sandbox_of, sized
from sandberth.kube.names import FinishedReason, Phase, PlacedReason, ReadyReason, SandboxCondition
from sandberth.kube.resources.objects import Condition
from tests.long.prove.sums import verify_sums
from tests.support.builders import (
    GIB,
    NOW_S,
    a_fleet,
    a_node,
    a_pod,
    a_report,
    a_size,
    an_allocatable,
    hold,
    settings_of,
    some_requirements,
)
from tests.support.placing import choose, evaluate_all

PARAMETERS = Parameters(overcommit_percent=100)
ACCOUNTING = Parameters(mode=AccountingMode.OPTIMISTIC)


def found(fleet: Fleet, count: int, parameters: Parameters = PARAMETERS, seed: int = 0) -> tuple[int, int]:
    """Return how many Sandboxes fit, and how many of them can start immediately."""
    answer = forecast(fleet, some_requirements(), count, parameters=parameters, rng=Random(seed), now_s=NOW_S)
    assert sum(answer.by_node.values()) == answer.fit
    assert (answer.stopped is None) == (answer.fit == count)
    return answer.fit, answer.at_once


# --- Forecasts ---


@pytest.mark.parametrize("seed", range(20))
def test_capacity_forecast_does_not_depend_on_the_random_seed(seed: int) -> None:
    nodes = [a_node(f"n{number}", allocatable=an_allocatable(cpu_millicores=1000 * number)) for number in range(6)]
    fleet = a_fleet(*nodes)
    hold(fleet, "n3", pod_uid="other", nominal=a_size(1500))

    assert found(fleet, 100, seed=seed) == (1 + 2 + 1 + 4 + 5, 14 - 1)


def test_capacity_forecast_stops_counting_at_the_number_of_sandboxes_that_the_user_asked_for() -> None:
    assert found(a_fleet(), 3) == (3, 3)


def test_capacity_ledger_has_correct_totals_after_a_forecast_has_placed_hypothetical_sandboxes() -> None:
    fleet = a_fleet()  # The default test fleet has one node with 8 CPUs.

    assert found(fleet, 5) == (5, 5)
    verify_sums(fleet.ledger)


def test_capacity_forecast_respects_per_node_limits_and_cordons() -> None:
    fleet = a_fleet(a_node("few"), a_node("rest"), a_node("off"), a_node("cordoned", cordoned=True))
    fleet.set_settings("uid-of-few", settings_of(max_sandboxes=2))
    fleet.set_settings("uid-of-off", settings_of(unschedulable=True))
    fleet.set_settings("uid-of-rest", settings_of(overcommit_percent=50))

    assert found(fleet, 50) == (2 + 4, 6)


def test_capacity_forecast_says_how_many_sandboxes_start_at_once_if_concurrent_starts_are_capped() -> None:
    fleet = a_fleet(a_node("a"), a_node("b"))
    fleet.ledger.pod_observed(a_pod("real.1", node_name="a", starting=True))

    fit = found(fleet, 100, Parameters(overcommit_percent=100, starting_cap=2))

    assert fit == (7 + 8, 1 + 2)
    verify_sums(fleet.ledger)


def test_capacity_forecast_includes_nodes_without_a_report() -> None:
    fleet = a_fleet(a_node("silent"), reported=False)

    assert found(fleet, 9) == (8, 8)


def test_capacity_forecast_for_a_cluster_without_nodes_is_zero() -> None:
    fleet = a_fleet()
    fleet.forget_node("uid-of-node-a")

    assert found(fleet, 1) == (0, 0)


# --- Ranking all nodes ---


def test_ranking_all_nodes_gives_the_same_candidates_as_a_placement_decision_that_samples_every_node() -> None:
    fleet = a_fleet(*(a_node(f"n{number}") for number in range(30)), a_node("cordoned", cordoned=True))
    for number in range(30):
        hold(fleet, f"n{number}", pod_uid=f"other-{number}", nominal=a_size(100 * ((7 * number) % 30), GIB))
    everything = Parameters(sample_size=None, overcommit_percent=100, mode=AccountingMode.RECONCILED)

    candidates, rejected = evaluate_all(fleet, some_requirements(), parameters=everything, now_s=NOW_S)
    decision = choose(fleet, some_requirements(), parameters=everything, rng=Random(0), now_s=NOW_S)

    assert candidates[:10] == decision.candidates
    assert len(candidates) == 30
    assert {why: len(nodes) for why, nodes in rejected.items()} == decision.rejected == {Rejection.CORDONED: 1}


def test_ranking_of_all_nodes_includes_the_penalty_for_a_missing_report() -> None:
    everything = Parameters(sample_size=None, overcommit_percent=100, mode=AccountingMode.RECONCILED)
    fleet = a_fleet(a_node("fresh"), a_node("late"))
    hold(fleet, "fresh", pod_uid="other", nominal=a_size(400, GIB))
    fleet.observe_node(a_node("silent"))
    later_s = NOW_S + 3600
    fleet.accept_report(a_report("uid-of-fresh", 2), later_s)

    candidates, _ = evaluate_all(fleet, some_requirements(), parameters=everything, now_s=later_s)
    decision = choose(fleet, some_requirements(), parameters=everything, rng=Random(0), now_s=later_s)

    assert decision.chosen is not None
    assert [candidate.node.facts.name for candidate in candidates] == ["fresh", "late", "silent"]
    assert candidates[0] == decision.chosen


# --- Why a Sandbox does not fit ---


def obstacle_for(fleet: Fleet, parameters: Parameters = PARAMETERS, **requirements: object) -> Obstacle:
    wish = some_requirements(**requirements)
    _, rejected = evaluate_all(fleet, wish, parameters=parameters, now_s=NOW_S)
    (only,) = obstacles(rejected, wish, parameters, NOW_S)
    return only


def test_explanation_of_a_pending_sandbox_lists_the_node_that_comes_closest_to_fitting_first() -> None:
    fleet = a_fleet(*(a_node(f"n{number}", allocatable=an_allocatable(memory_bytes=4 * GIB)) for number in range(12)))
    for number in range(12):
        hold(fleet, f"n{number}", pod_uid=f"other-{number}", nominal=a_size(1, (2 if number == 10 else 3) * GIB))

    obstacle = obstacle_for(fleet, memory_bytes=3 * GIB)

    assert (obstacle.reason, obstacle.count, obstacle.nodes) == (Rejection.MEMORY, 12, ("n10", "n0", "n1"))
    assert obstacle.lacking == "n10 needs 1Gi more memory: 2Gi of 4Gi are taken"


def test_explanation_of_the_memory_ceiling_gives_the_use_and_what_young_sandboxes_reserve() -> None:
    fleet = a_fleet(a_node(allocatable=an_allocatable(memory_bytes=10 * GIB)))
    fleet.accept_report(a_report(sequence=2, used=a_size(0, 8 * GIB)), NOW_S)
    fleet.ledger.pod_observed(a_pod(requests=Requests(1, GIB, memory_burst_bytes=16 * GIB)))

    obstacle = obstacle_for(fleet, ACCOUNTING)

    assert (
        obstacle.lacking == "node-a would use 9Gi of memory, with 1Gi reserved by new Sandboxes in their first minute; "
        "its ceiling of 8Gi leaves no room for 1Gi more"
    )
    assert "best-of-k-memory-ceiling" in obstacle.remedy


def test_explanation_of_a_cpu_ceiling_of_100_does_not_suggest_raising_it() -> None:
    fleet = a_fleet(a_node(allocatable=an_allocatable(cpu_millicores=4000)))
    fleet.ledger.pod_observed(a_pod(nominal=a_size(4000, GIB), requests=Requests(1, GIB)))

    obstacle = obstacle_for(fleet, Parameters(cpu_ceiling_percent=100))

    assert "4 of CPU, with 4 asked for by new Sandboxes in their first minute; its ceiling of 4" in obstacle.lacking
    assert "turn off the flag best-of-k-cpu-ceiling" in obstacle.remedy


def test_placement_explanation_says_when_a_request_exceeds_a_whole_node() -> None:
    obstacle = obstacle_for(a_fleet(), cpu_millicores=9000)

    assert obstacle.lacking.endswith("and even the total is too small")
    assert obstacle.remedy.startswith("request less")


def test_placement_explanation_lists_a_full_node_before_a_node_too_small_to_ever_fit_the_sandbox() -> None:
    fleet = a_fleet(a_node("small", allocatable=an_allocatable(cpu_millicores=4000)), a_node("full"))
    hold(fleet, "full", pod_uid="other", nominal=a_size(8000))

    obstacle = obstacle_for(fleet, cpu_millicores=4100)

    assert obstacle.nodes == ("full", "small")
    assert obstacle.lacking == "full needs 4100m more CPU at 100 % overcommit: 8 of 8 are taken"
    assert not obstacle.remedy.startswith("request less")


def test_placement_explanation_says_when_pod_requests_leave_too_little_cpu_on_a_node() -> None:
    fleet = a_fleet()
    hold(fleet, "node-a", pod_uid="other", nominal=Resources(0, 0), requests=Requests(7500, 0))

    assert obstacle_for(fleet).lacking == "node-a needs 500m more CPU by requests: 7500m of 8 are taken"


def test_placement_explanation_names_the_untolerated_taint_or_the_missing_label() -> None:
    tainted = a_fleet(a_node(taints=(Taint("team", "a", "NoSchedule"), Taint("slow", "", "PreferNoSchedule"))))
    constraints = Constraints(node_selector=(("zone", "a"), ("arch", "x")))
    labelled = a_fleet(a_node(labels={"zone": "a"}))

    assert obstacle_for(tainted).lacking == "node-a has the taint team=a:NoSchedule"
    assert obstacle_for(labelled, constraints=constraints).lacking == "node-a lacks the label arch=x"


@pytest.mark.parametrize(
    ("keys", "shown", "remedy"),
    [
        (["ebs.csi.aws.com/agent-not-ready"], 1, "the node is still"),
        (["karpenter.sh/unregistered", "startup-taint.cluster-autoscaler.kubernetes.io/cni"], 2, "the node is still"),
        (["readiness.k8s.io/network-unavailable"], 1, "the node is still"),
        (["team", "karpenter.sh/unregistered"], 1, "tolerate"),
    ],
)
def test_placement_explanation_never_advises_tolerating_a_taint_of_an_autoscaler(keys, shown, remedy) -> None:
    obstacle = obstacle_for(a_fleet(a_node(taints=tuple(Taint(key, "", "NoSchedule") for key in keys))))

    assert obstacle.lacking == f"node-a has the taint {', '.join(f'{key}:NoSchedule' for key in keys[:shown])}"
    assert obstacle.remedy.startswith(remedy)


def a_tainted_node(name: str, *keys: str, **fields):
    return a_node(name, taints=tuple(Taint(key, "", "NoSchedule") for key in keys), **fields)


@pytest.mark.parametrize("condition", ["disk-pressure", "memory-pressure", "pid-pressure", "network-unavailable"])
def test_placement_explanation_advises_repairing_the_condition_behind_a_taint(condition: str) -> None:
    control_plane = a_tainted_node("control", "node-role.kubernetes.io/control-plane")
    worker = a_tainted_node("worker", f"node.kubernetes.io/{condition}")

    obstacle = obstacle_for(a_fleet(control_plane, worker))

    assert obstacle.lacking == f"worker has the taint node.kubernetes.io/{condition}:NoSchedule"
    assert obstacle.remedy == "repair the condition that the taint stands for: kubectl describe node worker"


def test_advice_to_tolerate_names_neither_a_condition_nor_a_node_that_does_not_match() -> None:
    dedicated = a_tainted_node("dedicated", "team", "node.kubernetes.io/disk-pressure")
    windows = a_tainted_node("a", "node.kubernetes.io/disk-pressure", labels={"kubernetes.io/os": "windows"})

    obstacle = obstacle_for(a_fleet(dedicated, windows))

    assert obstacle.lacking == "dedicated has the taint team:NoSchedule"
    assert obstacle.remedy.startswith("tolerate")


@pytest.mark.parametrize("key", ["karpenter.sh/disrupted", "cloud.google.com/impending-node-termination"])
def test_placement_explanation_does_not_advise_to_uncordon_a_node_that_is_being_removed(key: str) -> None:
    leaving = a_tainted_node("node-a", key)

    assert obstacle_for(a_fleet(leaving)).remedy == "wait for another node, or add one"
    assert obstacle_for(a_fleet(leaving, a_node("node-b", cordoned=True))).remedy == "kubectl uncordon node-b"


@pytest.mark.parametrize("reason", list(Rejection))
def test_every_node_rejection_reason_has_a_suggested_remedy(reason: Rejection) -> None:
    fleet = a_fleet()
    node = fleet.nodes["uid-of-node-a"]

    (obstacle,) = obstacles(
        {reason: [node]}, some_requirements(requests=Requests(1, 1, extended=(("a/b", 1),))), PARAMETERS, NOW_S
    )

    assert obstacle.remedy
    assert "{" not in obstacle.remedy


@pytest.mark.parametrize(("listed", "expected"), [(0, "has no hugepages-2Mi"), (2**30, "needs 1Gi more hugepages-2Mi")])
def test_obstacle_gives_huge_pages_with_a_unit_and_treats_zero_as_not_listed(listed, expected):
    fleet = a_fleet(a_node(allocatable=an_allocatable(extended={"hugepages-2Mi": listed})))
    requirements = some_requirements(requests=Requests(1, 1, extended=(("hugepages-2Mi", 2**31),)))

    (obstacle,) = obstacles({Rejection.EXTENDED: list(fleet.nodes.values())}, requirements, PARAMETERS, NOW_S)

    assert expected in str(obstacle)


@pytest.mark.parametrize(
    ("kind", "reason"),
    [
        *((SandboxCondition.PLACED, reason) for reason in PlacedReason),
        *((SandboxCondition.READY, reason) for reason in ReadyReason),
        *((SandboxCondition.FINISHED, reason) for reason in FinishedReason),
    ],
)
def test_every_sandbox_condition_reason_has_an_explanation(kind: SandboxCondition, reason: str) -> None:
    condition = Condition.model_validate(
        {"type": kind, "status": "False", "reason": reason, "lastTransitionTime": "2026-01-01T00:00:00Z"}
    )

    assert in_words(condition)


# --- Reading the Sandbox to explain ---


def test_hypothetical_sandbox_for_the_what_if_command_has_the_given_cpu_memory_and_node_selector() -> None:
    requirements = requirements_of(sized("1500m", "2Gi", {"zone": "a"}, "team").spec)

    assert (requirements.nominal, requirements.divides_cpu) == (Resources(1500, 2 * GIB), True)
    assert requirements.constraints.node_selector == (("zone", "a"),)


MANIFEST = """
apiVersion: v1
kind: ConfigMap
metadata: {name: other}
---
apiVersion: sandberth.dev/v1alpha1
kind: Sandbox
metadata: {generateName: box-}
spec: {image: busybox, resources: {cpu: 2, memory: 1Gi}}
"""


def test_sandbox_manifest_may_contain_other_objects_and_omit_name_and_namespace() -> None:
    sandbox = sandbox_of(manifest_of(MANIFEST, "team"))

    assert sandbox.namespace == "team"
    assert requirements_of(sandbox.spec).nominal == Resources(2000, GIB)


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("a: [", "invalid YAML"),
        ("kind: Pod", "one Sandbox of sandberth.dev/v1alpha1, not 0"),
        (MANIFEST.replace("sandberth.dev/v1alpha1", "agents.x-k8s.io/v1alpha1"), "v1alpha1, not 0"),
        (MANIFEST + "---" + MANIFEST, "v1alpha1, not 2"),
        ("{apiVersion: sandberth.dev/v1alpha1, kind: Sandbox, metadata: x}", "metadata is not a map"),
        (
            "{apiVersion: sandberth.dev/v1alpha1, kind: Sandbox, spec: {image: a}}",
            "resources.cpu and resources.memory are required",
        ),
        ("{apiVersion: sandberth.dev/v1alpha1, kind: Sandbox}", "spec"),
        ("kind: Sandbox", "apiVersion is missing"),
        ("- 1\\n- 2", "v1alpha1, not 0"),
    ],
)
def test_invalid_sandbox_manifest_is_rejected_with_the_cause(text: str, complaint: str) -> None:
    with pytest.raises(InvalidManifest, match=complaint):
        manifest_of(text, "")


def test_unquoted_date_in_a_sandbox_manifest_is_read_as_a_string() -> None:
    dated = MANIFEST.replace("image: busybox,", "image: busybox, env: [{name: SINCE, value: 2026-12-17}],")

    assert sandbox_of(manifest_of(dated, "")).spec.env[0].value == "2026-12-17"
    with pytest.raises(InvalidManifest, match=r"lifetime\.shutdownTime"):
        manifest_of(dated.replace("1Gi}", "1Gi}, lifetime: {shutdownTime: 2027-02-29T00:00:00Z}"), "")


def test_natural_sort_puts_node_2_before_node_10() -> None:
    names = ["node-10", "node-2", "a", "node-2b", "10", ""]

    assert sorted(names, key=natural) == ["", "10", "a", "node-2", "node-2b", "node-10"]


def test_explanation_of_an_ended_sandbox_does_not_promise_another_placement_attempt() -> None:
    fields = {"type": "Placed", "status": "False", "reason": "NoEligibleNode"}
    placed = Condition.model_validate(fields | {"lastTransitionTime": "2026-01-02T03:04:05Z"})

    assert "retried" in in_words(placed, Phase.PENDING)
    assert in_words(placed, Phase.FAILED) == "it has ended, so it no longer waits for a node"
