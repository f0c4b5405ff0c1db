from typing import Any

import pytest

from sandberth.lab.statistics import medians, percentile, rate, rounded, spread


@pytest.mark.parametrize(("fraction", "value"), [(0.0, 1), (0.01, 1), (0.5, 50), (0.9, 90), (0.99, 99), (1.0, 100)])
def test_percentile_uses_the_nearest_rank_method(fraction: float, value: int) -> None:
    assert percentile(range(1, 101), fraction) == value


def test_all_percentiles_of_a_single_value_equal_that_value_and_an_empty_list_has_no_percentiles() -> None:
    assert spread([3.0]) == {"p50": 3.0, "p90": 3.0, "p99": 3.0, "max": 3.0, "n": 1}
    assert spread([]) is None


def test_percentile_summary_does_not_depend_on_the_order_of_values() -> None:
    assert spread([3, 1, 2]) == spread([1, 2, 3])


def test_bench_throughput_is_the_count_divided_by_the_elapsed_time_and_none_if_either_is_zero() -> None:
    assert rate(1.0, [2.0, 6.0, 3.0]) == 3 / 5
    assert rate(None, [1.0]) is None
    assert rate(0.0, []) is None
    assert rate(1.0, [1.0]) is None


def test_bench_summarizes_repeated_runs_by_the_median_of_each_numeric_field() -> None:
    documents: list[dict[str, Any]] = [
        {"a": 1, "deep": {"b": 10.0, "c": None}, "text": "x", "yes": True},
        {"a": 3, "deep": {"b": 30.0, "c": 5}, "text": "x", "yes": True},
        {"a": 2, "deep": None, "text": "x", "yes": True},
    ]

    assert medians(documents) == {"a": 2, "deep": {"b": 20.0, "c": 5}}


def test_rounding_bench_results_changes_nested_floats_and_keeps_other_values() -> None:
    assert rounded({"a": [1.23456789, 1], "b": ("x", True)}) == {"a": [1.234568, 1], "b": ["x", True]}
