"""Tests that the operator's metrics are documented, have few label values, and follow the current state."""

from collections.abc import AsyncIterator
from typing import Any

import pytest

from sandberth.control.cache.cachedsandbox import NEW, OTHER, CachedSandbox, cached_sandbox, running_seconds
from sandberth.control.cache.phases import PhaseCounts
from sandberth.control.leaderelection.leadership import Leadership
from sandberth.control.manager import Operator
from sandberth.control.settings import Settings
from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.nodes.constraints import Rejection
from sandberth.core.placement.choice import NodeChoice
from sandberth.kube.api.client import Client
from sandberth.kube.api.paths import resource_of
from tests.support.builders import a_node, a_pod, a_report, a_size
from tests.support.exposition import documented, labels_by_metric, value_of
from tests.support.scripted_server import ScriptedServer, scripted_server, status


@pytest.fixture
async def server() -> AsyncIterator[ScriptedServer]:
    async with scripted_server() as script:
        yield script


@pytest.fixture
async def operator(server: ScriptedServer) -> AsyncIterator[Operator]:
    async with Client(server.access) as client:
        leadership = Leadership(uses_election=False)
        yield Operator(Settings(), server.access, client, leadership=leadership, lease_client=client)


def scrape(operator: Operator) -> str:
    return operator.render_metrics().decode()


async def test_metrics_docs_list_exactly_the_exported_metrics_and_labels(operator: Operator) -> None:
    state = operator.state
    metrics = operator.state.metrics
    state.fleet.observe_node(a_node())
    state.fleet.accept_report(a_report(used=a_size()), state.now_s())
    operator.sandboxes.queue.add("uid")
    metrics.count_response("get", "/api/v1/namespaces/team/pods/box", 200, 0.1)
    metrics.api_errors.labels("create", "pods", "Forbidden").inc()
    metrics.events.labels("NoEligibleNode", "sent").inc()
    metrics.flag_problems.labels("best-of-k-alpha", "InvalidFlag").inc()

    reported = labels_by_metric(scrape(operator))

    assert reported == documented()


async def test_metrics_of_a_deleted_node_are_removed(operator: Operator) -> None:
    operator.state.fleet.observe_node(a_node("node-a"))
    operator.state.fleet.observe_node(a_node("node-b"))
    before = scrape(operator)

    operator.state.fleet.forget_node("uid-of-node-a")

    assert 'node="node-a"' in before
    assert 'node="node-a"' not in scrape(operator)
    assert 'node="node-b"' in scrape(operator)


async def test_node_metrics_report_each_cpu_figure_in_cores(operator: Operator) -> None:
    state = operator.state
    state.fleet.observe_node(a_node())
    listed = {"a.1": a_size(1500)}
    report = a_report(allocated=a_size(2500), used=a_size(700), sandboxes=listed)
    state.fleet.accept_report(report, state.now_s())
    state.ledger.pod_observed(a_pod("a.1", pod_uid="1", nominal=a_size(1500)))
    state.ledger.pod_observed(a_pod("b.1", pod_uid="2", nominal=a_size(500)))
    state.ledger.reserve("c.1", "uid-of-node-a", a_size(250), a_pod().requests)

    text = scrape(operator)

    cores = {
        name: value_of(text, f"sandberth_node_{name}_cpu_cores", node="node-a")
        for name in ("accounted", "reconciled", "reported", "used", "unconfirmed", "in_progress", "allocatable")
    }
    assert cores == {
        "accounted": 3.25,
        "reconciled": 2.25,
        "reported": 2.5,
        "used": 0.7,
        "unconfirmed": 0.5,
        "in_progress": 0.25,
        "allocatable": 8.0,
    }
    assert value_of(text, "sandberth_node_sandboxes", node="node-a") == 3
    assert value_of(text, "sandberth_ledger_drift_cpu_cores", view="metrics") == 0.25
    assert value_of(text, "sandberth_node_reports", freshness="Fresh") == 1


async def test_node_without_a_report_has_no_age_or_usage_metric(operator: Operator) -> None:
    operator.state.fleet.observe_node(a_node())

    text = scrape(operator)

    assert value_of(text, "sandberth_node_report_age_seconds", node="node-a") is None
    assert value_of(text, "sandberth_node_used_cpu_cores", node="node-a") is None
    assert value_of(text, "sandberth_node_accounted_cpu_cores", node="node-a") == 0


async def test_metrics_count_a_node_without_a_recent_report_as_a_fallback_node_even_before_any_placement(
    operator: Operator,
) -> None:
    state = operator.state
    ages = {"fresh": 0, "stopped": 10_000, "cordoned": 10_000}
    for name, age in ages.items():
        state.fleet.observe_node(a_node(name, cordoned=name == "cordoned"))
        state.fleet.accept_report(a_report(f"uid-of-{name}"), state.now_s() - age)
    state.fleet.observe_node(a_node("silent"))

    text = scrape(operator)

    reported = {each: value_of(text, "sandberth_nodes", state=each) for each in ("fresh", "second-choice", "barred")}
    assert reported == {"fresh": 1, "second-choice": 2, "barred": 1}


@pytest.mark.parametrize(
    ("held", "cv", "max_over_mean"), [((1000, 1000), 0.0, 1.0), ((2000, 0), 1.0, 2.0), ((0, 0), 0.0, 1.0)]
)
async def test_imbalance_metrics_are_computed_from_the_cpu_share_of_each_node(
    operator: Operator, held: tuple[int, int], cv: float, max_over_mean: float
) -> None:
    for number, millicores in enumerate(held):
        operator.state.fleet.observe_node(a_node(f"node-{number}"))
        if millicores:
            pod = a_pod(f"{number}.1", pod_uid=str(number), node_name=f"node-{number}", nominal=a_size(millicores))
            operator.state.ledger.pod_observed(pod)

    text = scrape(operator)

    assert value_of(text, "sandberth_imbalance_cv") == cv
    assert value_of(text, "sandberth_imbalance_max_over_mean") == max_over_mean


async def test_imbalance_metric_excludes_cordoned_nodes(operator: Operator) -> None:
    operator.state.fleet.observe_node(a_node("node-a"))
    operator.state.fleet.observe_node(a_node("node-b", cordoned=True))
    operator.state.ledger.pod_observed(a_pod(node_name="node-a"))

    assert value_of(scrape(operator), "sandberth_imbalance_cv") == 0


async def test_placement_metrics_count_outcomes_and_rejected_nodes(operator: Operator) -> None:
    operator.state.metrics.count_decision(AccountingMode.METRICS, NodeChoice(None, rejected={Rejection.CPU: 3}))

    text = scrape(operator)
    assert value_of(text, "sandberth_placements_total", view="metrics", outcome="none") == 1
    assert value_of(text, "sandberth_placement_rejected_nodes_total", reason="InsufficientCpu") == 3


# --- Sandboxes ---


def a_cached_sandbox(
    uid: str = "1", version: int = 1, *, phase: Any = None, reason: Any = None, **status: Any
) -> CachedSandbox:
    conditions = [] if reason is None else [{"type": "Placed", "status": "False", "reason": reason}]
    stored = {"phase": phase, "conditions": conditions, **status} if phase is not None else {}
    metadata = {"uid": uid, "namespace": "team", "name": uid, "resourceVersion": str(version)}
    return cached_sandbox({"metadata": metadata, "spec": {}, "status": stored})


@pytest.mark.parametrize(
    ("stored", "phase", "waiting_reason"),
    [
        ({}, NEW, ""),
        ({"phase": "Running", "reason": "Placed"}, "Running", ""),
        ({"phase": "Pending", "reason": "NoEligibleNode"}, "Pending", "NoEligibleNode"),
        ({"phase": "Pending", "reason": "made up"}, "Pending", OTHER),
        ({"phase": "Pending", "reason": ["x"]}, "Pending", OTHER),
        ({"phase": ["x"]}, NEW, ""),
    ],
)
def test_unexpected_phases_and_reasons_map_to_a_fixed_set_of_metric_labels(
    stored: dict[str, Any], phase: str, waiting_reason: str
) -> None:
    sandbox = a_cached_sandbox(**stored)

    assert (sandbox.phase, sandbox.waiting_reason) == (phase, waiting_reason)


@pytest.mark.parametrize("conditions", [None, "x", [None], [{"type": "Placed"}], {"type": "Placed"}])
def test_sandbox_with_malformed_conditions_is_still_readable(conditions: Any) -> None:
    assert a_cached_sandbox(phase="Pending", conditions=conditions).phase == "Pending"


def test_phase_counts_follow_sandbox_creation_update_and_deletion() -> None:
    phase_counts = PhaseCounts(lambda: 0.0)
    new = a_cached_sandbox()
    running = a_cached_sandbox(version=2, phase="Running")
    other = a_cached_sandbox("2", phase="Running")

    phase_counts.apply(None, new)
    phase_counts.apply(new, running)
    phase_counts.apply(None, other)
    phase_counts.apply(running, None)

    nonzero = {phase: count for phase, count in phase_counts.phases.items() if count > 0}
    assert nonzero == {"Running": 1}


def waits_of(phase_counts):
    return [(group.reason, group.sandboxes, group.longest_seconds) for group in phase_counts.waiting()]


def test_longest_wait_metric_follows_the_oldest_sandbox_that_is_still_pending() -> None:
    now_s = 0.0
    phase_counts = PhaseCounts(lambda: now_s)
    first = a_cached_sandbox("1", phase="Pending", reason="NoEligibleNode")
    second = a_cached_sandbox("2", phase="Pending", reason="NoEligibleNode")
    phase_counts.apply(None, first)
    now_s = 10.0
    phase_counts.apply(None, second)
    now_s = 30.0

    both = waits_of(phase_counts)
    phase_counts.apply(first, a_cached_sandbox("1", 2, phase="Running"))
    one = waits_of(phase_counts)
    phase_counts.apply(second, None)

    assert both == [("NoEligibleNode", 2, 30.0)]
    assert one == [("NoEligibleNode", 1, 20.0)]
    assert waits_of(phase_counts) == []


def test_wait_time_metric_of_a_pending_sandbox_is_reset_only_when_its_reason_for_waiting_changes() -> None:
    now_s = 0.0
    phase_counts = PhaseCounts(lambda: now_s)
    before = a_cached_sandbox(phase="Pending", reason="NoEligibleNode")
    phase_counts.apply(None, before)
    now_s = 10.0
    again = a_cached_sandbox(version=2, phase="Pending", reason="NoEligibleNode")
    phase_counts.apply(before, again)
    same = waits_of(phase_counts)

    phase_counts.apply(again, a_cached_sandbox(version=3, phase="Pending", reason="QuotaExceeded"))

    now_s = 30.0

    assert same == [("NoEligibleNode", 1, 10.0)]
    assert waits_of(phase_counts) == [("QuotaExceeded", 1, 20.0)]


def test_sandbox_lifetime_metric_counts_from_the_start_time_in_its_status() -> None:
    sandbox = a_cached_sandbox(phase="Running", startedAt="1970-01-01T00:01:40Z")

    assert running_seconds(sandbox, 160.0) == 60.0
    assert running_seconds(sandbox, 90.0) == 0.0, "another clock may be ahead of ours"
    assert running_seconds(a_cached_sandbox(phase="Running"), 160.0) is None
    assert running_seconds(a_cached_sandbox(phase="Running", startedAt="soon"), 160.0) is None


# --- API request metrics ---


@pytest.mark.parametrize(
    ("path", "resource", "is_named"),
    [
        ("/api/v1/pods", "pods", False),
        ("/api/v1/namespaces/team/pods", "pods", False),
        ("/api/v1/namespaces/team/pods/box", "pods", True),
        ("/api/v1/namespaces/team", "namespaces", True),
        ("/apis/sandberth.dev/v1alpha1/namespaces/a/sandboxes/b/status", "sandboxes/status", True),
        ("/apis/sandberth.dev/v1alpha1/nodecapacities", "nodecapacities", False),
        ("/version", "other", False),
    ],
)
def test_api_request_metric_takes_its_resource_label_from_the_url_path(
    path: str, resource: str, is_named: bool
) -> None:
    assert resource_of(path) == (resource, is_named)


async def test_api_client_passes_verb_path_and_status_code_of_each_response_to_its_callback(
    server: ScriptedServer,
) -> None:
    reported: list[tuple[str, str, int]] = []
    pod = {"metadata": {"name": "box", "resourceVersion": "7"}}
    async with Client(
        server.access, answered=lambda verb, path, code, _: reported.append((verb, path, code))
    ) as client:
        server.answer(pod)
        await client.get("/api/v1/namespaces/team/pods/box")
        server.answer(pod)
        await client.list("/api/v1/pods")
        server.answer(status(403, "Forbidden"), status=403)
        with pytest.raises(Exception, match="Forbidden"):
            await client.post("/api/v1/namespaces/team/pods", {})

    assert reported == [
        ("get", "/api/v1/namespaces/team/pods/box", 200),
        ("list", "/api/v1/pods", 200),
        ("create", "/api/v1/namespaces/team/pods", 403),
    ]
