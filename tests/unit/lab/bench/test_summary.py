from collections import Counter
from typing import Any

import pytest

from sandberth.lab.bench.summary import MeterReading, Readings, failures, summarize
from tests.unit.bench_builders import a_record, a_run


def test_bench_summary_of_a_successful_run_has_rates_latencies_and_no_failures() -> None:
    records = [a_record(f"o{number}", begin=number / 10) for number in range(10)]

    figures = summarize(a_run(records))

    assert (figures["asked"], figures["created"], figures["ran"], figures["lost"]) == (10, 10, 10, 0)
    # The last of the ten objects is placed 1.0 s after the run begins, which gives ten placements per second.
    assert figures["rates"]["placed"] == pytest.approx(10 / 1.0)
    assert figures["latency_seconds"]["created_to_placed"]["p99"] == pytest.approx(0.1)
    assert figures["latency_seconds"]["running_to_ready"]["n"] == 10
    assert figures["latency_seconds"]["deleted_to_gone"] is None
    assert failures(figures) == []


def test_bench_reports_a_negative_latency_if_it_sees_the_placement_before_the_create_response() -> None:
    figures = summarize(a_run([a_record(created=0.15)]))

    assert figures["latency_seconds"]["created_to_placed"]["p50"] == pytest.approx(-0.05)


@pytest.mark.parametrize(
    ("changes", "what"),
    [
        ({"ready": None}, "1 of 2 did not run before the deadline"),
        ({"running": None, "ready": None}, "1 of 2 did not run"),
        ({"created": None, "error": "422 Invalid: x"}, "1 of 2 were not created: 422 Invalid: x"),
        ({"created": None, "running": None}, "1 of 2 had no response to their create"),
        ({"doubled": True}, "1 had two Pods at once"),
    ],
)
def test_bench_summary_reports_a_late_start_a_duplicate_pod_or_a_failed_create_as_a_failure(
    changes: dict[str, Any], what: str
) -> None:
    figures = summarize(a_run([a_record("good"), a_record("bad", **changes)]))

    (line,) = failures(figures)
    assert line.startswith("sandbox, burst 1: ")
    assert what in line


@pytest.mark.parametrize(
    ("changes", "hint"),
    [
        ({"placed": None, "running": None, "ready": None}, "no Pod got a node"),
        ({"running": None, "ready": None}, "none is Running"),
        ({"ready": None}, "--ready-when"),
    ],
)
def test_bench_failure_message_names_the_startup_step_at_which_objects_are_stuck(
    changes: dict[str, Any], hint: str
) -> None:
    (line,) = failures(summarize(a_run([a_record(**changes)])))

    assert hint in line


def test_bench_reports_a_failure_if_objects_remain_after_cleanup() -> None:
    assert "3 objects remained" in failures(summarize(a_run([a_record()], left=3)))[0]


def test_bench_summary_counts_a_running_object_as_started_if_the_readiness_check_is_off() -> None:
    figures = summarize(a_run([a_record(ready=None)], needs_ready=False))

    assert (figures["ran"], figures["lost"]) == (1, 0)


def test_bench_summary_gives_cpu_time_and_api_writes_per_created_object() -> None:
    readings = Readings(
        start=MeterReading({"api": 1.0, "ended": 5.0}, Counter({("POST", "pods"): 1}), Counter()),
        ran=MeterReading({"api": 2.0}, Counter({("POST", "pods"): 5, ("POST", "sandboxes"): 2}), own_requests(POST=2)),
        after_ran=MeterReading({"api": 2.5}),
        end=MeterReading(
            {"api": 3.0}, Counter({("POST", "pods"): 5, ("DELETE", "sandboxes"): 2}), own_requests(DELETE=2)
        ),
        rss_bytes={"api": 2**20},
    )

    figures = summarize(
        a_run([a_record("a"), a_record("b"), a_record("c", created=None, error="no")], readings=readings)
    )

    assert figures["processes"] == {"api": {"cpu_ms_until_ran": 500.0, "cpu_ms_whole_life": 750.0, "rss_mib": 1.0}}
    assert figures["requests"]["until_ran"]["writes"] == 2.0
    assert figures["requests"]["whole_life"]["writes"] == 2.0


def test_bench_summary_has_no_request_counts_if_api_server_metrics_are_unavailable() -> None:
    reading = MeterReading({})

    figures = summarize(a_run([a_record()], readings=Readings(reading, reading, reading, reading)))

    assert figures["requests"] == {"until_ran": None, "whole_life": None}


def own_requests(**verbs: int) -> Counter[tuple[str, str]]:
    return Counter({(verb, "sandboxes"): number for verb, number in verbs.items()})
