"""Tests the ordering of reports against a fake that checks the same preconditions as the API server."""

from typing import Any

import msgspec
import pytest

from sandberth.control.cache.accounting import report_of
from sandberth.core.resources import ZERO, Resources
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.resources.nodecapacity import StoredReport
from sandberth.reporter.capacity import Capacity, decode_capacity
from sandberth.reporter.snapshot import report_body, take_snapshot
from sandberth.reporter.writing import WriteOutcome, Writer
from tests.unit.pods import a_pod
from tests.unit.report_server import ReportServer


def empty_report() -> dict[str, Any]:
    return {}


def no_answer() -> Unreachable:
    return Unreachable("PATCH", "/x", TimeoutError())


async def test_new_reporter_increments_the_restart_counter_once_and_numbers_its_reports_from_1() -> None:
    server = ReportServer()
    server.report = {"epoch": 4, "sequence": 99}
    writer = Writer(server)

    outcomes = [await writer.write(server.capacity(), empty_report) for _ in range(3)]

    assert outcomes == [WriteOutcome.WRITTEN] * 3
    assert server.accepted == [(5, 1), (5, 2), (5, 3)]


async def test_first_report_of_a_new_reporter_clears_nodecapacity_fields_left_by_the_previous_reporter() -> None:
    server = ReportServer()
    server.report = {"epoch": 4, "sequence": 1, "used": {"cpu": "1"}, "sandboxCpu": {}, "sandboxMemory": {}}
    sent: list[Any] = []
    patch = server.patch_status

    async def watched(name: str, body: Any, content_type: str) -> None:
        sent.append(body)
        await patch(name, body, content_type)

    server.patch_status = watched

    await Writer(server).write(server.capacity(), empty_report)

    assert sent[0]["status"]["report"]["used"] is None
    assert server.report == {"epoch": 5, "sequence": 1}


async def test_samples_that_a_first_report_inherits_count_only_for_the_sandboxes_that_it_lists():
    def report_with(*attempt_ids):
        pods = [a_pod(name=each, uid=each, attempt_id=each) for each in attempt_ids]
        samples = dict.fromkeys(attempt_ids, 100)
        body = report_body(take_snapshot(pods), "node-uid", ZERO, Resources(1000, 1000), interval_seconds=20)
        return (body | {"sandboxCpu": samples, "sandboxMemory": samples}).copy

    server = ReportServer()
    await Writer(server).write(server.capacity(), report_with("ended.1", "running.1"))

    await Writer(server).write(server.capacity(), report_with("running.1"))

    assert set(server.report["sandboxMemory"]) == {"ended.1", "running.1"}
    counted = report_of("history", StoredReport.model_validate(server.report))
    assert counted.sandbox_memory == {"running.1": 100}
    assert counted.sandbox_cpu == {"running.1": 100}


async def test_report_write_is_retried_if_the_cached_nodecapacity_is_stale() -> None:
    server = ReportServer()
    stale = server.capacity()
    server.version += 5
    server.report = {"epoch": 2, "sequence": 1}

    assert await Writer(server).write(stale, empty_report) is WriteOutcome.WRITTEN
    assert server.accepted == [(3, 1)]


async def test_older_of_two_reporters_for_the_same_node_stops_writing() -> None:
    server = ReportServer()
    older = Writer(server)
    younger = Writer(server)
    seen = server.capacity()
    await older.write(seen, empty_report)

    await younger.write(server.capacity(), empty_report)

    assert await older.write(seen, empty_report) is WriteOutcome.SUPERSEDED
    assert older.is_superseded(server.capacity())
    assert await younger.write(server.capacity(), empty_report) is WriteOutcome.WRITTEN
    assert server.accepted == [(1, 1), (2, 1), (2, 2)]


async def test_reporter_sends_no_write_if_the_nodecapacity_holds_a_report_from_a_newer_reporter() -> None:
    server = ReportServer()
    writer = Writer(server)
    await writer.write(server.capacity(), empty_report)

    assert await writer.write(replace_epoch(server.capacity(), 7), empty_report) is WriteOutcome.SUPERSEDED
    assert server.sent == [(1, 1)]


async def test_two_reporters_that_start_together_put_different_epoch_numbers_in_their_reports() -> None:
    server = ReportServer()
    first = Writer(server)
    second = Writer(server)
    seen = server.capacity()

    await first.write(seen, empty_report)
    await second.write(seen, empty_report)

    assert server.accepted == [(1, 1), (2, 1)]


async def test_reporter_rereads_a_recreated_nodecapacity_and_restarts_the_numbering_of_its_reports_at_1() -> None:
    server = ReportServer()
    writer = Writer(server)
    seen = server.capacity()
    await writer.write(seen, empty_report)
    await writer.write(seen, empty_report)
    server.replace_object("uid-2")

    assert await writer.write(seen, empty_report) is WriteOutcome.GONE
    assert server.report is None
    assert await writer.write(server.capacity(), empty_report) is WriteOutcome.WRITTEN
    assert server.accepted[-1] == (1, 1)


async def test_reporter_displaced_by_a_newer_reporter_writes_again_once_the_nodecapacity_is_recreated() -> None:
    server = ReportServer()
    writer = Writer(server)
    await writer.write(server.capacity(), empty_report)
    server.report = {"epoch": 9, "sequence": 1}
    await writer.write(server.capacity(), empty_report)

    server.replace_object("uid-2")

    assert await writer.write(server.capacity(), empty_report) is WriteOutcome.WRITTEN


async def test_reporter_increments_the_epoch_counter_of_its_reports_if_its_last_report_was_deleted() -> None:
    server = ReportServer()
    server.report = {"epoch": 6, "sequence": 1}
    writer = Writer(server)
    seen = server.capacity()
    await writer.write(seen, empty_report)
    server.report = None
    server.version += 1

    assert await writer.write(seen, empty_report) is WriteOutcome.WRITTEN
    assert server.accepted == [(7, 1), (8, 1)]


async def test_report_sequence_number_is_not_reused_after_a_lost_response() -> None:
    server = ReportServer()
    writer = Writer(server)
    await writer.write(server.capacity(), empty_report)
    server.before.append(no_answer())

    with pytest.raises(Unreachable):
        await writer.write(server.capacity(), empty_report)
    await writer.write(server.capacity(), empty_report)

    assert server.sent == [(1, 1), (1, 2), (1, 3)]
    assert server.accepted == [(1, 1), (1, 3)]


async def test_reporter_increments_the_epoch_counter_of_its_reports_if_the_response_to_the_first_one_is_lost() -> None:
    server = ReportServer()
    writer = Writer(server)
    server.after.append(no_answer())
    seen = server.capacity()

    with pytest.raises(Unreachable):
        await writer.write(seen, empty_report)
    await writer.write(seen, empty_report)

    assert server.accepted == [(1, 1), (2, 1)]


async def test_report_rejected_as_invalid_does_not_change_the_epoch_counter_that_marks_reporter_restarts() -> None:
    server = ReportServer()
    writer = Writer(server)
    await writer.write(server.capacity(), empty_report)
    server.before.append(ApiError(422, "Invalid", "intervalSeconds: too small"))

    with pytest.raises(ApiError):
        await writer.write(server.capacity(), empty_report)

    assert await writer.write(server.capacity(), empty_report) is WriteOutcome.WRITTEN
    assert server.accepted == [(1, 1), (1, 3)]


async def test_report_write_that_hits_a_conflict_is_retried_with_a_new_sequence_number() -> None:
    server = ReportServer()
    writer = Writer(server)
    await writer.write(server.capacity(), empty_report)
    server.before.append(ApiError(409, "Conflict", "busy"))

    assert await writer.write(server.capacity(), empty_report) is WriteOutcome.WRITTEN
    assert server.accepted == [(1, 1), (1, 3)]


async def test_report_write_fails_after_repeated_conflicts() -> None:
    server = ReportServer()
    server.before.extend(ApiError(409, "Conflict", "busy") for _ in range(50))

    with pytest.raises(ApiError):
        await Writer(server).write(server.capacity(), empty_report)

    assert len(server.sent) < 10


async def test_writing_a_report_to_a_deleted_nodecapacity_returns_the_outcome_gone_instead_of_raising() -> None:
    server = ReportServer()
    writer = Writer(server)
    seen = server.capacity()
    server.is_there = False

    assert await writer.write(seen, empty_report) is WriteOutcome.GONE

    writer.forget(seen.uid)
    assert not writer.knows(seen.uid)


def replace_epoch(capacity: Capacity, epoch: int) -> Capacity:
    return Capacity(capacity.uid, capacity.name, capacity.resource_version, capacity.node_uid, epoch, 1)


def test_reporter_decodes_the_fields_that_it_needs_from_a_nodecapacity() -> None:
    document: dict[str, Any] = {
        "metadata": {
            "name": "node-1",
            "uid": "u",
            "resourceVersion": "12",
            "ownerReferences": [{"kind": "Lease", "uid": "no"}, {"kind": "Node", "uid": "node-uid"}],
        },
        "spec": {},
        "status": {"report": {"epoch": 3, "sequence": 8, "sandboxes": ["a 1 1"]}, "view": {}},
    }

    full = decode_capacity(msgspec.json.encode(document))
    bare = decode_capacity(msgspec.json.encode({"metadata": {"name": "node-1", "uid": "u", "resourceVersion": "1"}}))

    assert full == Capacity("u", "node-1", 12, "node-uid", 3, 8)
    assert (bare.node_uid, bare.epoch, bare.sequence) == (None, 0, 0)
