"""Benchmarks the operator's dashboard: one encoded snapshot of 1,000 nodes with 10,000 Sandboxes."""

from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from sandberth.control.dashboard.history import MAX_SAMPLES as POINTS
from sandberth.control.dashboard.pagedata import Queues, ServingProcess, snapshot
from sandberth.control.dashboard.rows import Rows
from sandberth.control.telemetry.decisions import MAX_ENTRIES, DecisionLog
from sandberth.core.placement.fleet import Fleet
from sandberth.core.placement.spread import cpu_spread
from sandberth.core.resources import Resources
from sandberth.flags import Flags
from sandberth.kube.resources.sandbox import Candidate, Decision
from tests.support.builders import GIB, NOW_S, a_fleet, a_node, a_pod, a_report, an_allocatable

pytestmark = pytest.mark.bench

NODES = 1_000
SANDBOXES = 10_000
SIZE = Resources(1_000, GIB)


@pytest.fixture(scope="module")
def fleet() -> Fleet:
    """Every node has ten Sandboxes, of which its last report lists eight."""
    fleet = a_fleet(*(a_node(f"node-{i:04}", allocatable=an_allocatable(64_000, 256 * GIB)) for i in range(NODES)))
    for i in range(SANDBOXES):
        node = f"node-{i % NODES:04}"
        fleet.ledger.pod_observed(a_pod(f"sandbox-{i}.1", pod_uid=f"pod-{i}", node_name=node, nominal=SIZE))
    for i in range(NODES):
        listed = {f"sandbox-{k}.1": SIZE for k in range(i, SANDBOXES * 8 // 10, NODES)}
        used = Resources(2_000, GIB)
        report = a_report(f"uid-of-node-{i:04}", 2, allocated=Resources(8_000, 8 * GIB), used=used, sandboxes=listed)
        fleet.accept_report(report, NOW_S)
    return fleet


@pytest.fixture(scope="module")
def decisions() -> DecisionLog:
    decisions = DecisionLog()
    candidates = tuple(
        Candidate(node=f"node-{i:04}", score=0.1, accounted="10", in_progress=1, report_age_seconds=9) for i in range(3)
    )
    for i in range(MAX_ENTRIES):
        decision = Decision(attempt=1, node="node-0000", score=0.1, view="reconciled", sampled=3, candidates=candidates)
        decisions.add("team", f"sandbox-{i}", decision, "node-0000 has the lowest load of 3 compared: score 0.1000")
    return decisions


def composer(fleet: Fleet, decisions: DecisionLog, rows: Rows) -> Callable[[], bytes]:
    process = ServingProcess("1.0.0", "0" * 32, "leading", "sandberth-operator-0_0", 1)

    def compose() -> bytes:
        moment: dict[str, Any] = snapshot(
            process,
            queues=Queues(),
            rows=rows.build(fleet, overcommit_percent=400, now_s=NOW_S),
            spread=cpu_spread(fleet.nodes.values(), Flags().parameters),
            history=[0.1234] * POINTS,
            flags=Flags(),
            flag_defaults=Flags(),
            entries=decisions.newest_first(),
            history_interval_seconds=5.0,
        )
        return msgspec.json.encode(moment)

    return compose


def test_speed_of_building_a_dashboard_update_when_all_nodes_are_cached(
    benchmark: Any, fleet: Fleet, decisions: DecisionLog
) -> None:
    """Node rows are usually cached, because the dashboard takes a snapshot every second."""
    compose = composer(fleet, decisions, Rows())
    compose()

    message = benchmark(compose)

    print(f"\n{len(message)} bytes")


def test_speed_of_building_a_dashboard_update_with_an_empty_cache(
    benchmark: Any, fleet: Fleet, decisions: DecisionLog
) -> None:
    """The first snapshot computes all node totals, as does a snapshot after every node has changed."""

    def first() -> bytes:
        return composer(fleet, decisions, Rows())()

    benchmark(first)


def test_speed_of_sampling_node_load_for_the_dashboard_history(benchmark: Any, fleet: Fleet) -> None:
    """The operator samples the node load every five seconds while the dashboard is enabled, even without viewers."""
    benchmark(lambda: cpu_spread(fleet.nodes.values(), Flags().parameters))


def test_speed_of_adding_a_placement_decision_to_the_dashboard_log(benchmark: Any) -> None:
    """The operator adds every placement decision to this log, even if the dashboard is disabled."""
    decisions = DecisionLog()
    decision = Decision()

    benchmark(lambda: decisions.add("team", "box", decision, ""))
