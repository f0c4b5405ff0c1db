import pytest

from sandberth.core.histogram import bar_length, histogram


def test_histogram_shows_name_bar_and_count_for_each_node() -> None:
    text = histogram(["node-0", "node-10"], [5, 10], 10)

    assert text.splitlines() == [
        f"node-0  | {'#' * 30:<60}  5",
        f"node-10 | {'#' * 60} 10",
    ]


def test_sandboxes_per_node_histogram_scales_its_bars_to_the_given_maximum_count() -> None:
    assert histogram(["n"], [50], 100).count("#") == 30


@pytest.mark.parametrize(("count", "length"), [(0, 0), (1, 1), (1000, 60), (2000, 60)])
def test_histogram_bar_is_visible_for_any_nonzero_count_and_has_a_maximum_length(count: int, length: int) -> None:
    assert bar_length(count, 1000) == length


def test_sandboxes_per_node_histogram_draws_no_bar_if_there_are_no_sandboxes() -> None:
    assert "#" not in histogram(["n"], [0], 0)
