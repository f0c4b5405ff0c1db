"""Tests the node rows and placement decisions that the dashboard shows."""

import json
from datetime import UTC, datetime

import msgspec
import pytest

from sandberth.control.cache.phases import WaitingGroup
from sandberth.control.dashboard import rows as module
from sandberth.control.dashboard.history import ImbalanceHistory
from sandberth.control.dashboard.pagedata import Queues, ServingProcess, snapshot
from sandberth.control.dashboard.rows import Row, Rows
from sandberth.control.telemetry.decisions import DecisionLog
from sandberth.core.accounting.account import Account
from sandberth.core.nodes.constraints import Rejection
from sandberth.core.placement.fleet import Fleet
from sandberth.core.placement.spread import cpu_spread
from sandberth.core.resources import Resources
from sandberth.flags import Flags
from sandberth.kube.resources.sandbox import Candidate, Decision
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
    some_requests,
)

PROCESS = ServingProcess("1.2.3", "life-1", "leading", "", 7)


def rows_of(fleet: Fleet, now_s: float = NOW_S) -> dict[str, Row]:
    return {row.name: row for row in Rows().build(fleet, overcommit_percent=400, now_s=now_s)}


def a_snapshot(fleet: Fleet, decisions: DecisionLog | None = None) -> dict[str, object]:
    rows = Rows().build(fleet, overcommit_percent=400, now_s=NOW_S)
    return snapshot(
        PROCESS,
        queues=Queues(queued=2, waiting=[WaitingGroup("QuotaExceeded", "team", 3, 5.0)], suspended=4),
        rows=rows,
        spread=cpu_spread(fleet.nodes.values(), Flags().parameters),
        history=ImbalanceHistory().values(),
        flags=Flags(),
        flag_defaults=Flags(),
        entries=(decisions or DecisionLog()).newest_first(),
        history_interval_seconds=5.0,
    )


def test_dashboard_shows_the_cpu_of_reported_pods_unreported_pods_and_reservations_separately() -> None:
    fleet = a_fleet()
    hold(fleet, "node-a", pod_uid="foreign", nominal=a_size(500))
    fleet.ledger.pod_observed(a_pod("old.1", pod_uid="p1", nominal=a_size(1_000)))
    report = a_report(
        sequence=2, allocated=Resources(1_500, GIB), used=Resources(300, GIB), sandboxes={"old.1": a_size()}
    )
    fleet.accept_report(report, NOW_S)
    fleet.ledger.pod_observed(a_pod("new.1", pod_uid="p2", nominal=a_size(2_000)))
    fleet.ledger.reserve("next.1", "uid-of-node-a", a_size(4_000), some_requests(a_size(4_000)))

    row = rows_of(fleet)["node-a"]

    assert (row.confirmed, row.unconfirmed, row.in_progress) == (1_500, 2_000, 4_000)
    assert (
        row.confirmed + row.unconfirmed + row.in_progress
        == fleet.ledger.account("uid-of-node-a").reconciled.cpu_millicores
    )
    assert (row.reported, row.used, row.memory_used, row.sandboxes) == (1_500, 300, GIB, 2)


def test_dashboard_counts_a_pod_only_once_it_is_known_to_exist() -> None:
    fleet = a_fleet()
    rows = Rows()
    for attempt_id in ("box.1", "pool.1"):
        fleet.ledger.reserve(attempt_id, "uid-of-node-a", a_size(), some_requests(a_size()))
    fleet.ledger.set_warm("pool.1", warm=True)

    (before,) = rows.build(fleet, overcommit_percent=400, now_s=NOW_S)
    fleet.ledger.pod_observed(a_pod("box.1", pod_uid="p1", starting=True))
    fleet.ledger.pod_observed(a_pod("pool.1", pod_uid="p2", starting=True))
    (after,) = rows.build(fleet, overcommit_percent=400, now_s=NOW_S)

    assert (before.sandboxes, before.starting, before.warm, before.warm_cpu, before.creating) == (0, 0, 0, 0, 2)
    assert (after.sandboxes, after.starting, after.warm, after.warm_cpu, after.creating) == (1, 1, 1, 1_000, 0)


def test_dashboard_row_of_a_node_without_a_report_has_no_values_instead_of_zeros() -> None:
    row = rows_of(a_fleet(reported=False))["node-a"]

    assert (row.reported, row.used, row.report_age_seconds) == (None, None, None)
    assert (row.fresh, row.schedulable) == ("NoReport", "NoReport")


def test_dashboard_clamps_node_quantities_that_exceed_64_bits() -> None:
    fleet = a_fleet(a_node("honest"), a_node("liar", allocatable=an_allocatable(10**30, 10**30)))
    huge = Resources(2**63 - 1, 2**63 - 1)
    report = a_report("uid-of-liar", 2, allocated=huge, used=huge, sandboxes={f"{each}.1": huge for each in "abc"})
    fleet.accept_report(report, NOW_S)

    document = json.loads(msgspec.json.encode(a_snapshot(fleet)))

    honest, liar = (Row(*cells) for cells in document["nodes"]["rows"])
    assert honest.cpu == 8_000
    assert liar.cpu == liar.memory == liar.confirmed == 2**63 - 1


def test_dashboard_marks_a_node_as_stale_when_its_report_gets_old() -> None:
    fleet = a_fleet()
    rows = Rows()

    fresh, late, stale = (rows.build(fleet, overcommit_percent=400, now_s=NOW_S + age)[0] for age in (10, 61, 201))

    assert [(row.report_age_seconds, row.fresh) for row in (fresh, late, stale)] == [
        (10, "Reported"),
        (61, "Stale"),
        (201, "Stale"),
    ]
    assert [row.schedulable for row in (fresh, late, stale)] == ["Schedulable", "Schedulable", "Stale"]


def test_dashboard_recomputes_node_totals_only_when_the_node_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet = a_fleet(a_node("a"), a_node("b"))
    rows = Rows()
    summed: list[str] = []
    real = module._cpu_totals

    def counted(account: Account) -> tuple[int, int, int, int | None]:
        summed.append(account.node_name)
        return real(account)

    monkeypatch.setattr(module, "_cpu_totals", counted)

    rows.build(fleet, overcommit_percent=400, now_s=NOW_S)
    fleet.ledger.pod_observed(a_pod("new.1", node_name="b"))
    second = rows.build(fleet, overcommit_percent=400, now_s=NOW_S)
    fleet.accept_report(a_report("uid-of-b", sequence=2, sandboxes={"new.1": a_size()}), NOW_S)
    third = rows.build(fleet, overcommit_percent=400, now_s=NOW_S)

    assert summed == ["a", "b", "b", "b"]
    assert (second[1].unconfirmed, third[1].unconfirmed) == (1_000, 0)


def test_dashboard_drops_a_deleted_node_from_its_rows_and_its_cache() -> None:
    fleet = a_fleet(a_node("a"), a_node("b"))
    rows = Rows()
    rows.build(fleet, overcommit_percent=400, now_s=NOW_S)

    fleet.forget_node("uid-of-a")

    assert [row.name for row in rows.build(fleet, overcommit_percent=400, now_s=NOW_S)] == ["b"]
    assert set(rows._cache) == {"uid-of-b"}


def test_dashboard_row_uses_the_overcommit_setting_of_its_node() -> None:
    fleet = a_fleet(a_node("a"), a_node("b"))
    fleet.set_settings("uid-of-b", settings_of(overcommit_percent=150))

    rows = rows_of(fleet)

    assert (rows["a"].overcommit_percent, rows["b"].overcommit_percent) == (400, 150)


def test_dashboard_history_keeps_only_the_newest_values() -> None:
    history = ImbalanceHistory(length=3)

    for cv in (0.1, None, 0.30001, 0.4):
        history.add(cv)

    assert list(history.values()) == [None, 0.3, 0.4]


def test_log_of_placement_decisions_is_bounded_and_returns_the_newest_first() -> None:
    decisions = DecisionLog(length=2)

    for name in ("one", "two", "three"):
        decisions.add("team", name, Decision(), "")

    assert [(entry.number, entry.name) for entry in decisions.newest_first()] == [(3, "three"), (2, "two")]


def test_dashboard_shows_the_candidate_nodes_and_rejection_counts_of_a_placement_decision() -> None:
    decisions = DecisionLog()
    decision = Decision(
        attempt=1,
        node="node-a",
        score=0.25,
        view="reconciled",
        sampled=2,
        candidates=(Candidate(node="node-a", score=0.25, accounted="8", in_progress=1, report_age_seconds=4),),
        rejected={str(Rejection.CORDONED): 2},
        decided_at=datetime(2026, 11, 30, 12, 0, tzinfo=UTC),
    )
    decisions.add("team", "box", decision, "node-a has the lowest load")

    document = json.loads(json.dumps(a_snapshot(a_fleet(), decisions)))

    (placement,) = document["placements"]
    assert placement["candidates"] == [["node-a", 0.25, "8", 1, 4]]
    assert placement["rejected"] == {str(Rejection.CORDONED): 2}
    assert placement["decidedAt"] == "2026-11-30T12:00:00+00:00"


def test_dashboard_snapshot_counts_unschedulable_nodes_and_names_stale_ones() -> None:
    fleet = a_fleet(a_node("a"), a_node("b", cordoned=True))
    fleet.observe_node(a_node("c"))

    document = json.loads(json.dumps(a_snapshot(fleet)))

    assert document["schedulable"] == {"Schedulable": 1, "Cordoned": 1, "NoReport": 1}
    assert document["stale"] == {"count": 1, "names": ["c"]}
    assert document["totals"] == {
        "nodes": 3,
        "sandboxes": 0,
        "starting": 0,
        "waiting": 3,
        "suspended": 4,
        "queued": 2,
        "zombies": 0,
    }
    assert document["process"]["role"] == "leading"
    assert [flag["value"] for flag in document["flags"]] == [flag["default"] for flag in document["flags"]]
