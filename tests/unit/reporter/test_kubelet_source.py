"""Tests the reporter of one node: when it reports, how it handles faults, and when it yields to another reporter."""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from random import Random
from typing import Any

import pytest

from sandberth.core.resources import Resources
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.resources.pods import PodFacts
from sandberth.reporter.kubelet import STATS_PATH, KubeletError, KubeletPods, KubeletUsage
from sandberth.reporter.kubelet_source import KubeletReporter
from sandberth.reporter.settings import KubeletSettings, UsageSource
from tests.unit.pods import a_pod
from tests.unit.report_server import NODE, ReportServer

DEADLINE_SECONDS = 60.0
LONG = 3600.0
SETTINGS = KubeletSettings(node_name=NODE, address="10.0.0.7", interval_seconds=LONG)
MIB = 2**20


class KubeletFake:
    """A fake kubelet whose responses the test sets. Each call raises the next entry of `faults`, if there is one."""

    def __init__(self) -> None:
        self.held: tuple[PodFacts, ...] = (a_pod(),)
        self.unreadable: tuple[str, ...] = ()
        self.used: Resources | None = Resources(1500, 2**30)
        self.faults: list[Exception] = []
        self.stats_fault: KubeletError | None = None
        self.asked = 0
        # `runs` holds the UIDs of the Pods with running containers, which may be missing from the kubelet's Pod list.
        self.runs: set[str] = set()
        self.asked_what_runs = 0
        self.pod_cpu: dict[str, int] = {}
        self.pod_memory: dict[str, int] = {}

    async def running(self) -> frozenset[str]:
        self.asked_what_runs += 1
        await asyncio.sleep(0)
        if self.faults:
            raise self.faults.pop(0)
        return frozenset(self.runs)

    async def pods(self) -> KubeletPods:
        self.asked += 1
        await asyncio.sleep(0)
        if self.faults:
            raise self.faults.pop(0)
        return KubeletPods(self.held, self.unreadable)

    async def usage(self) -> KubeletUsage | None:
        await asyncio.sleep(0)
        if self.stats_fault is not None:
            raise self.stats_fault
        return self.used and KubeletUsage(self.used, self.pod_cpu, self.pod_memory)


class Harness:
    """Connects a reporter to a fake kubelet and a fake API server, with a clock that the test can advance."""

    def __init__(self, settings: KubeletSettings = SETTINGS) -> None:
        self.kubelet = KubeletFake()
        self.server = ReportServer()
        self.now_s = 1000.0
        self.reporter = KubeletReporter(
            self.kubelet, self.server, settings, rng=Random(1), clock=lambda: self.now_s + asyncio_time()
        )

    @asynccontextmanager
    async def running(self) -> AsyncIterator[KubeletReporter]:
        task = asyncio.create_task(self.reporter.run())
        try:
            yield self.reporter
        finally:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task

    async def until_written(self, count: int = 1) -> dict[str, Any]:
        """Wait until the server has accepted `count` reports, and return the latest."""
        await until(lambda: len(self.server.accepted) >= count)
        assert self.server.report is not None
        return self.server.report

    async def tick(self) -> None:
        await self.reporter._tick(None)


def asyncio_time() -> float:
    try:
        return asyncio.get_running_loop().time()
    except RuntimeError:
        return 0.0


async def until(claim: Any) -> None:
    async with asyncio.timeout(DEADLINE_SECONDS):
        while not claim():  # noqa: ASYNC110 - There is no event to wait for.
            await asyncio.sleep(0.005)


def no_answer() -> Unreachable:
    return Unreachable("PATCH", "/x", TimeoutError())


async def test_node_report_has_the_usage_from_the_kubelet_and_the_capacity_from_the_reporter_settings() -> None:
    harness = Harness(replace(SETTINGS, allocatable=Resources(1930, 2**33)))

    async with harness.running():
        report = await harness.until_written()

    assert (report["epoch"], report["sequence"], report["intervalSeconds"]) == (1, 1, LONG)
    assert report["nodeUID"] == "node-uid"
    assert report["capacity"] == {"cpu": "1930m", "memory": "8Gi"}
    assert report["used"] == {"cpu": "1500m", "memory": "1Gi"}
    assert report["allocated"] == {"cpu": "2", "memory": "1Gi"}
    assert report["requested"] == {"cpu": "0", "memory": "0"}
    assert list(report["sandboxes"]) == [f"box-uid.1 2000 {2**30}"]
    assert report["complete"]


async def test_node_report_lists_a_force_deleted_sandbox_pod_while_its_containers_still_run() -> None:
    harness = Harness()
    box = harness.kubelet.held[0]
    other = a_pod(uid="other", attempt_id=None, owner_uid=None)
    harness.kubelet.held = (box, other)

    async def listed() -> list[str]:
        await harness.tick()
        assert harness.server.report is not None
        return [line.partition(" ")[0] for line in harness.server.report["sandboxes"]]

    assert await listed() == ["box-uid.1"]
    assert harness.kubelet.asked_what_runs == 0
    harness.kubelet.held = ()  # Force-deleted Pods leave the kubelet's Pod list while their containers still run.
    harness.kubelet.runs = {box.uid, other.uid}
    assert await listed() == ["box-uid.1"]
    assert await listed() == ["box-uid.1"]
    harness.kubelet.runs = set()
    assert await listed() == []
    assert await listed() == []
    assert harness.kubelet.asked_what_runs == 3


async def test_report_has_the_usage_of_each_sandbox_also_if_its_pod_has_just_vanished() -> None:
    harness = Harness()
    box = harness.kubelet.held[0]
    other = a_pod(uid="other", attempt_id=None, owner_uid=None)
    harness.kubelet.pod_cpu = {box.uid: 300, other.uid: 500}
    harness.kubelet.pod_memory = {box.uid: 5 * MIB, other.uid: 7 * MIB}

    for held in [(box, other), (other,)]:
        harness.kubelet.held = held
        await harness.tick()

        assert harness.server.report["sandboxCpu"] == {"box-uid.1": 300}
        assert harness.server.report["sandboxMemory"] == {"box-uid.1": 5 * MIB}


@pytest.mark.parametrize(("still_runs", "expected"), [(False, {"plain": 500}), (True, None)])
async def test_usage_of_a_vanished_plain_pod_is_set_apart_only_if_it_has_stopped(still_runs, expected):
    harness = Harness()
    harness.kubelet.held = (a_pod(uid="plain", attempt_id=None, owner_uid=None, has_custom_scheduler=True),)
    harness.kubelet.pod_cpu = {"plain": 500}
    await harness.tick()
    harness.kubelet.held = ()
    harness.kubelet.runs = {"plain"} if still_runs else set()

    await harness.tick()

    assert harness.server.report.get("podCpu") == expected


async def test_plain_pods_have_their_own_bounded_fields_and_displace_no_sandbox():
    harness = Harness()
    plain = [
        a_pod(uid=f"plain-{number}", attempt_id=None, owner_uid=None, has_custom_scheduler=True)
        for number in range(2001)
    ]
    harness.kubelet.held = (
        a_pod(uid="other", attempt_id=None, owner_uid=None),
        *plain,
        a_pod(has_custom_scheduler=True),
    )
    harness.kubelet.pod_cpu = harness.kubelet.pod_memory = {pod.uid: 7 for pod in harness.kubelet.held}

    await harness.tick()

    report = harness.server.report
    assert report["sandboxCpu"] == report["sandboxMemory"] == {"box-uid.1": 7}
    assert report["podCpu"] == report["podMemory"] == {pod.uid: 7 for pod in plain[:2000]}


async def test_reporter_keeps_counting_running_pods_that_a_restarted_kubelet_does_not_list_yet() -> None:
    harness = Harness()
    harness.kubelet.held = tuple(a_pod(uid=uid, attempt_id=None, owner_uid=None) for uid in ("reporter", "younger"))
    harness.kubelet.runs = {"reporter", "younger"}
    await harness.tick()

    harness.kubelet.held = harness.kubelet.held[:1]
    await harness.tick()

    assert (harness.server.report["sequence"], harness.server.report["pods"]) == (2, 2)


async def test_reporter_still_reports_if_the_runningpods_endpoint_of_the_kubelet_fails() -> None:
    harness = Harness()
    await harness.tick()
    harness.kubelet.held = ()

    async def refuse() -> frozenset[str]:
        raise KubeletError("404", "no such endpoint")

    harness.kubelet.running = refuse
    await harness.tick()

    assert harness.server.report is not None
    assert list(harness.server.report["sandboxes"]) == []


async def test_kubelet_report_omits_unknown_capacity_and_usage() -> None:
    harness = Harness()
    harness.kubelet.used = None

    await harness.tick()

    assert harness.server.report is not None
    assert not {"capacity", "used"} & harness.server.report.keys()


@pytest.mark.parametrize(
    ("usage", "used"), [(UsageSource.NONE, None), (UsageSource.REQUESTS, {"cpu": "0", "memory": "0"})]
)
async def test_reporter_can_be_configured_to_omit_usage_or_to_report_pod_requests_as_usage(
    usage: UsageSource, used: dict[str, str] | None
) -> None:
    harness = Harness(replace(SETTINGS, usage=usage))
    harness.kubelet.stats_fault = KubeletError("x", "nobody should ask")

    await harness.tick()

    assert harness.server.report is not None
    assert harness.server.report.get("used") == used


async def test_reporter_keeps_reporting_without_kubelet_stats_and_logs_once(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    harness = Harness()
    harness.kubelet.stats_fault = KubeletError("/stats 403", "403, it lacks the right")

    for _ in range(3):
        await harness.tick()
    harness.kubelet.stats_fault = None
    await harness.tick()

    assert harness.server.accepted == [(1, number) for number in (1, 2, 3, 4)]
    assert caplog.text.count("Reports leave usage out: the kubelet: 403, it lacks the right") == 1
    assert caplog.text.count("The kubelet's stats are back") == 1


async def test_reporter_reads_its_nodecapacity_only_at_the_start_and_then_sends_one_write_per_report() -> None:
    harness = Harness()

    for _ in range(5):
        await harness.tick()

    assert harness.server.reads_served == 1
    assert harness.server.sent == harness.server.accepted == [(1, number) for number in range(1, 6)]


async def test_kubelet_reporter_writes_at_most_one_report_per_interval() -> None:
    harness = Harness(replace(SETTINGS, interval_seconds=0.1))
    began = asyncio_time()

    async with harness.running():
        await harness.until_written(6)

    assert asyncio_time() - began >= 0.4


def test_reporters_that_start_together_get_different_schedule_offsets() -> None:
    shifts = {
        KubeletReporter(KubeletFake(), ReportServer(), SETTINGS, rng=Random(seed)).schedule._early_seconds
        for seed in range(10)
    }

    assert len(shifts) == 10
    assert all(0 <= shift <= LONG for shift in shifts)


# --- Kubelet and API server failures ---


@pytest.mark.slow
async def test_reporter_retries_an_unreachable_kubelet_and_logs_once(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    harness = Harness()
    harness.kubelet.faults = [KubeletError("ConnectionRefusedError", "no answer (refused)") for _ in range(2)]

    async with harness.running():
        await harness.until_written()

    assert harness.kubelet.asked == 3
    assert harness.reporter.failed == 2
    assert caplog.text.count("Node node-1 cannot be reported: the kubelet: no answer (refused)") == 1
    assert caplog.text.count("Node node-1 is reported.") == 1


async def test_reporter_retries_after_api_errors_without_reusing_a_sequence_number() -> None:
    harness = Harness()
    await harness.tick()
    harness.server.before = [no_answer(), ApiError(503, "ServiceUnavailable", "not now")]

    for _ in range(3):
        await harness.tick()

    assert harness.server.sent == [(1, 1), (1, 2), (1, 3), (1, 4)]
    assert harness.server.accepted == [(1, 1), (1, 4)]


async def test_reporter_logs_again_when_the_failure_cause_changes(caplog: pytest.LogCaptureFixture) -> None:
    harness = Harness()
    harness.kubelet.faults = [KubeletError("/pods 403", "403, no right"), KubeletError("TimeoutError", "no answer")]

    await harness.tick()
    await harness.tick()
    harness.reporter._cancel_retry()

    assert "403, no right" in caplog.text
    assert "no answer" in caplog.text


async def test_reporter_retry_delay_grows_up_to_the_interval_with_jitter(monkeypatch: pytest.MonkeyPatch) -> None:
    harness = Harness(replace(SETTINGS, interval_seconds=20.0))
    pauses: list[float] = []
    loop = asyncio.get_running_loop()
    monkeypatch.setattr(loop, "call_later", lambda pause, _: pauses.append(pause))

    for _ in range(40):
        harness.kubelet.faults = [KubeletError("x", "down")]
        await harness.tick()
        harness.reporter._retry = None

    assert 0.5 <= pauses[0] <= 1
    assert all(10 <= pause <= 20 for pause in pauses[6:])
    assert len(set(pauses)) == 40


async def test_reporter_honours_retry_after(monkeypatch: pytest.MonkeyPatch) -> None:
    harness = Harness()
    pauses: list[float] = []
    monkeypatch.setattr(asyncio.get_running_loop(), "call_later", lambda pause, _: pauses.append(pause))
    harness.server.reads = [ApiError(429, "TooManyRequests", "busy", retry_after_seconds=17)]

    await harness.tick()

    assert pauses == [17]
    harness.reporter._retry = None


async def test_reporter_logs_an_unexpected_exception_and_keeps_reporting(caplog: pytest.LogCaptureFixture) -> None:
    harness = Harness()
    harness.kubelet.faults = [RuntimeError("a bug")]

    await harness.tick()
    await harness.tick()

    assert "Unexpected error while reporting" in caplog.text
    assert harness.server.accepted == [(1, 1)]


async def test_report_is_marked_incomplete_if_a_pod_is_unreadable(caplog: pytest.LogCaptureFixture) -> None:
    harness = Harness()
    harness.kubelet.unreadable = ("'plenty' is not a quantity",)

    for _ in range(2):
        await harness.tick()

    assert harness.server.report is not None
    assert not harness.server.report["complete"]
    assert caplog.text.count("1 pods are left out: they cannot be read ('plenty' is not a quantity)") == 1


# --- Ownership of the NodeCapacity ---


@pytest.mark.slow
async def test_reporter_waits_until_the_nodecapacity_of_its_node_exists(caplog: pytest.LogCaptureFixture) -> None:
    harness = Harness()
    harness.server.is_there = False

    async with harness.running() as reporter:
        await until(lambda: harness.server.reads_served >= 2)
        assert reporter.not_ready() == "no report is written yet"
        assert harness.kubelet.asked == 0
        harness.server.is_there = True
        await harness.until_written()

    assert reporter.not_ready() is None
    assert caplog.text.count("there is no NodeCapacity node-1 yet; the operator creates one for each Node") == 1


async def test_reporter_does_not_write_to_a_nodecapacity_without_an_owner_reference_to_a_node() -> None:
    harness = Harness()
    harness.server.node_uid = None

    await harness.tick()
    harness.reporter._cancel_retry()

    assert harness.server.sent == []


@pytest.mark.slow
async def test_reporter_uses_the_new_node_uid_after_the_node_is_recreated() -> None:
    harness = Harness()
    await harness.tick()
    harness.server.replace_object("uid-2")
    harness.server.node_uid = "node-uid-2"

    async with harness.running():
        report = await harness.until_written(2)

    assert (report["nodeUID"], report["epoch"], report["sequence"]) == ("node-uid-2", 1, 1)


async def test_reporter_stops_writing_when_a_newer_reporter_takes_over_its_node(
    caplog: pytest.LogCaptureFixture,
) -> None:
    harness = Harness()
    await harness.tick()
    harness.server.report = {"epoch": 5, "sequence": 1}

    for _ in range(3):
        await harness.tick()

    assert harness.server.accepted == [(1, 1)]
    assert harness.kubelet.asked == 2
    assert harness.reporter.not_ready() == "another reporter has taken over this node"
    assert harness.reporter.not_alive() is None
    assert caplog.text.count("has taken over node node-1") == 1


async def test_older_reporter_resumes_if_the_newer_reporter_of_its_node_writes_nothing_for_ten_intervals():
    harness = Harness()
    await harness.tick()
    for sequence in (1, 2, 3, 3):
        harness.now_s += 150
        harness.server.report = {"epoch": 5, "sequence": sequence, "intervalSeconds": 20}
        await harness.tick()
    assert harness.server.accepted == [(1, 1)]

    harness.now_s += 51
    await harness.tick()

    assert harness.server.accepted == [(1, 1), (6, 1)]
    assert harness.reporter.not_ready() is None


async def test_reporter_displaced_by_a_newer_reporter_resumes_when_the_nodecapacity_is_recreated() -> None:
    harness = Harness()
    await harness.tick()
    harness.server.report = {"epoch": 5, "sequence": 1}
    await harness.tick()
    harness.server.replace_object("uid-2")

    await harness.tick()

    assert harness.server.accepted == [(1, 1), (1, 1)]
    assert harness.reporter.not_ready() is None


# --- Health probes and metrics ---


async def test_reporter_liveness_probe_fails_if_reporting_hangs_but_not_if_reporting_fails() -> None:
    harness = Harness(replace(SETTINGS, interval_seconds=20))
    harness.now_s += 200
    assert harness.reporter.not_alive() is None
    harness.now_s += 101
    assert "no report attempt has finished for" in (harness.reporter.not_alive() or "")

    harness.kubelet.faults = [KubeletError("x", "down")]
    await harness.tick()
    harness.reporter._cancel_retry()

    assert harness.reporter.not_alive() is None


async def test_reporter_metrics_count_reports_and_pods() -> None:
    harness = Harness()
    harness.kubelet.faults = [KubeletError("x", "down")]
    for _ in range(3):
        await harness.tick()

    text = harness.reporter.metrics()

    assert 'sandberth_reporter_reports_total{outcome="written"} 2\n' in text
    assert 'sandberth_reporter_reports_total{outcome="failed"} 1\n' in text
    assert "sandberth_reporter_pods 1\n" in text


@pytest.mark.parametrize("cause", ["TimeoutError", f"{STATS_PATH} 500"])
async def test_last_measurement_stays_in_force_for_two_intervals_while_the_summary_fails(cause: str) -> None:
    harness = Harness()
    await harness.tick()
    harness.kubelet.stats_fault = KubeletError(cause, "no summary")

    harness.now_s += SETTINGS.interval_seconds
    await harness.tick()
    assert harness.server.accepted == [(1, 1)]

    harness.now_s += SETTINGS.interval_seconds
    await harness.tick()
    assert harness.server.accepted == [(1, 1), (1, 2)]
    assert harness.server.report.get("used") is None
