"""Tests the benchmark's measurements of warm starts."""

from collections import Counter

import pytest

from sandberth.lab.bench.summary import MeterReading, Readings, failures, summarize
from tests.long.bench.warm_starts import Start, first_output_at, summary
from tests.unit.bench_builders import a_record, a_run


@pytest.mark.parametrize(
    ("warm", "of_sandboxes", "writes"), [(True, True, 3), (False, True, None), (True, False, None)]
)
def test_bench_reports_the_api_writes_per_warm_start_only_if_every_sandbox_started_warm(
    warm: bool, of_sandboxes: bool, writes: int | None
) -> None:
    refill = {("POST", "pods"): 2, ("PATCH", "pods/status"): 2, ("PATCH", "sandboxpools/status"): 1}
    start = MeterReading(requests=Counter({("PATCH", "pods"): 10}))
    claimed = MeterReading(requests=Counter({("PUT", "sandboxes/status"): 2, ("PATCH", "pods"): 14, **refill}))
    end = MeterReading(requests=claimed.requests + Counter({("PUT", "sandboxes/status"): 1}))  # It raced with a delete.
    records = [a_record(warm=True), a_record("b", warm=warm)]
    readings = Readings(start, start, start, end, claimed=claimed)

    figures = summarize(a_run(records, readings=readings, has_pool=True, of_sandboxes=of_sandboxes))

    assert (figures["warm"], figures["writes_per_claim"]) == (1 + warm, writes)


def test_bench_with_a_pool_fails_if_no_sandbox_used_a_warm_pod() -> None:
    assert "none started warm" in failures(summarize(a_run([a_record()], has_pool=True)))[0]


@pytest.mark.parametrize(
    ("log", "seconds"),
    [
        ("1970-01-01T00:00:01.250000000Z hello\n", 1.25),
        ("1970-01-01T02:00:01.250000000+02:00 hello\n", 1.25),
        ("1970-01-01T00:00:01.250000000Z sh: not found\n", None),
        ("", None),
    ],
)
def test_bench_takes_a_programs_start_time_from_its_first_log_line_only_if_that_line_is_the_expected_greeting(
    log: str, seconds: float | None
) -> None:
    assert first_output_at(log) == seconds


def test_bench_reports_an_infinite_start_latency_for_a_sandbox_whose_program_produces_no_output() -> None:
    starts = [Start("a", 0, 0.1, warm=True), Start("b", 0, 3.0), Start("c", 0, problem="lost")]

    assert summary(starts) == (
        "3 Sandboxes, 1 warm, p50 3000 ms, p99 inf ms, max inf ms, 1 within 2 s, 2 within 5 s, "
        "1 without output; c: lost"
    )
