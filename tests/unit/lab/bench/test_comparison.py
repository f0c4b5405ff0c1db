from typing import Any

from sandberth.lab.bench.comparison import by_kind, interleaved
from sandberth.lab.bench.summary import summarize
from sandberth.lab.bench.text import tables
from tests.unit.bench_builders import a_record, a_run


def figures(target: str, kind: str, repeat: int, latency: float) -> dict[str, Any]:
    return summarize(a_run([a_record(placed=latency)], target=target, kind=kind, repeat=repeat))


def test_bench_reverses_the_order_of_the_compared_workloads_in_every_second_repetition() -> None:
    assert interleaved(("a", "b"), 3) == [(0, "a"), (0, "b"), (1, "b"), (1, "a"), (2, "a"), (2, "b")]


def test_bench_computes_separate_medians_for_each_workload_and_for_burst_and_one_at_a_time_runs() -> None:
    runs = [figures("a", "burst", number, latency) for number, latency in enumerate((0.1, 0.3, 0.2))]
    runs += [figures("b", "burst", 0, 0.9), figures("a", "singles", 0, 0.01)]

    medians = by_kind(runs)

    assert list(medians) == ["runs", "singles"]
    assert medians["runs"]["a"]["repeats"] == 3
    assert medians["runs"]["a"]["latency_seconds"]["created_to_placed"]["p50"] == 0.2
    assert medians["runs"]["b"]["latency_seconds"]["created_to_placed"]["p50"] == 0.9
    assert medians["singles"]["a"]["latency_seconds"]["created_to_placed"]["p50"] == 0.01
    assert "counts" not in medians["runs"]["a"]["nodes"]


def test_bench_median_of_api_requests_includes_runs_with_zero_requests_of_a_type() -> None:
    runs = [figures("a", "burst", number, 0.1) for number in range(3)]
    for run, by in zip(runs, ({"GET x": 5.0, "POST y": 1.0}, {"POST y": 1.0}, {"POST y": 2.0}), strict=True):
        run["requests"] = {"until_ran": {"writes": 1.0, "by": by}, "whole_life": None}

    (found,) = by_kind(runs)["runs"].values()

    assert found["requests"] == {"until_ran": {"writes": 1.0, "by": {"GET x": 0, "POST y": 1.0}}}


def test_bench_comparison_table_has_one_column_per_workload_and_omits_empty_rows() -> None:
    found = tables(by_kind([figures("a", "burst", 0, 0.1), figures("b", "burst", 0, 1.2)]))

    ((title, targets, rows),) = found
    assert (title, targets) == ("under load", ["a", "b"])
    values = {row[0]: row[1:] for row in rows}
    assert values["created to placed, p99 ms"] == ["100.0", "1,200.0"]
    assert "writes per object, whole life" not in values
