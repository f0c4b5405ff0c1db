"""Tests the workloads, figures, table and limits of `make bench-placement`, without a cluster."""

from collections import Counter
from math import sqrt

import pytest

from tests.bench.scorecard import manifest
from tests.bench.scorecard_cases import (
    CASES,
    GIB,
    NODE_MEMORY_BYTES,
    NODES,
    Start,
    Workload,
    bindings_while_free,
    placement_figures,
    workload_of,
)
from tests.bench.scorecard_table import CONTENDERS, ROWS, Row, table, verdicts, winner


def results_at_the_limits():
    listed, new = {"found_percent": 95, "cv_count": 0.15}, {"pulls": 90, "cv_count": 0.2}
    return {
        "listed-images": {"sandbox": dict(listed), "scored-pod": dict(listed), "pod": {"found_percent": 0}},
        "new-images": {"sandbox": dict(new), "scored-pod": dict(new), "pod": {"pulls": 200}},
        "big": {contender: {"wait_seconds": 89.9 if contender == "sandbox" else None} for contender in CONTENDERS},
    }


@pytest.mark.parametrize("case", CASES)
def test_benchmark_case_gives_sandboxes_and_plain_pods_the_same_workload_except_for_image_names(case):
    first, second = (repr(workload_of(case, contender, 1)) for contender in ("sandbox", "pod"))

    assert first.replace("/sandbox", "/pod") == second


def test_placement_benchmark_never_shares_an_image_name_between_cases_or_compared_schedulers():
    images = [{start.image for start in workload_of(case, each, 1).starts} for case in CASES for each in CONTENDERS]

    assert len(set().union(*images)) == sum(map(len, images))


@pytest.mark.parametrize("case", ["listed-images", "hidden-load", "mixed-memory"])
def test_random_workload_of_the_placement_benchmark_changes_with_the_seed(case):
    assert workload_of(case, "pod", 1) != workload_of(case, "pod", 2)


@pytest.mark.parametrize("seed", range(5))
def test_scorecard_workload_for_image_locality_uses_each_image_ten_times_and_preloads_it_on_three_nodes(seed):
    workload = workload_of("listed-images", "pod", seed)

    starts = Counter(start.image for start in workload.starts)
    listings = Counter(image for images in workload.listed.values() for image in set(images))
    assert list(starts.values()) == [10] * 20
    assert listings == dict.fromkeys(starts, 3)


def test_workload_that_benchmarks_waiting_for_full_nodes_requests_all_memory_of_the_cluster():
    assert sum(start.memory_bytes for start in workload_of("big", "pod", 1).starts) == len(NODES) * NODE_MEMORY_BYTES


def test_scorecard_gives_plain_pods_the_requests_that_a_sandbox_has_at_400_percent_cpu_overcommitment():
    sandbox, scored, plain = (manifest(each, "name", Start("image", 32 * GIB, 4000))["spec"] for each in CONTENDERS)

    assert sandbox["resources"] == {"cpu": "4", "memory": "32Gi"}
    assert plain["containers"][0]["resources"]["requests"] == {"cpu": "1", "memory": "32Gi"}
    assert scored == plain | {"schedulerName": "sandberth"}


def test_benchmark_counts_one_image_pull_if_two_pods_start_on_a_node_that_lacks_their_image():
    workload = Workload([Start("a")] * 4, {"node-0": ["a"], "node-1": ["b"]})

    figures = placement_figures(workload, ["node-0", "node-1", "node-1", "node-2"])

    assert (figures["found_percent"], figures["pulls"]) == (25, 2)


def test_benchmark_includes_empty_nodes_in_the_imbalance_of_pods_per_node():
    figures = placement_figures(Workload([Start("a")], {}), ["node-0"])

    assert figures["cv_count"] == pytest.approx(sqrt(len(NODES) - 1))


def test_benchmark_weights_each_pod_by_its_memory_size_when_it_computes_memory_imbalance_between_nodes():
    figures = placement_figures(Workload([Start("a", GIB), Start("a", 3 * GIB)] * 10, {}), NODES)

    assert (figures["cv_count"], figures["cv_memory"]) == (0, pytest.approx(0.5))


def test_scorecard_cpu_imbalance_includes_the_load_that_nodes_had_before_the_benchmark():
    workload = Workload([Start("a")] * 10, {}, hidden_millicores=dict.fromkeys(NODES[:10], 250))

    assert placement_figures(workload, NODES[10:])["cv_real"] == 0
    assert placement_figures(workload, NODES[:10])["cv_real"] == 1


def test_scorecard_counts_a_node_as_passed_over_only_if_it_has_room_when_a_pod_goes_to_another_node():
    replacement = [("node-1", -1), ("node-1", 1)]
    changes = [*replacement, ("node-0", -1), *replacement * 3, ("node-0", 1), *replacement * 5]

    assert bindings_while_free(changes) == dict.fromkeys(NODES, 0) | {"node-0": 3}


def test_scorecard_counts_the_most_consecutive_pods_that_went_to_other_nodes_while_a_node_had_room():
    replacement = [("node-1", -1), ("node-1", 1)]
    changes = [("node-0", -1), ("node-0", -1), *replacement * 3, ("node-0", 1), *replacement * 2]

    assert bindings_while_free(changes)["node-0"] == 3


@pytest.mark.parametrize(
    ("values", "higher_wins", "expected"),
    [
        ((0.3, 0.2, 0.1), False, "c"),
        ((0.3, 0.2, 0.1), True, "a"),
        ((0.101, 0.104, 0.2), False, "a and b"),
        ((0, 0, 0), False, "tie"),
        ((None, 25, None), False, "b"),
        ((None, None, None), False, "none"),
    ],
)
def test_scorecard_picks_the_winner_of_a_row_by_comparing_the_rounded_values(values, higher_wins, expected):
    row = Row("case", "figure", "title", decimals=2, higher_wins=higher_wins)

    assert winner(row, dict(zip("abc", values, strict=True))) == expected


def test_scorecard_table_shows_only_the_benchmark_cases_that_ran_and_names_the_winner_of_each():
    never = {"wait_seconds": None, "idle_nodes": 0}
    results = {"big": {"sandbox": {"wait_seconds": 26.2, "idle_nodes": 1}, "scored-pod": never, "pod": never}}

    header, _, wait, idle = table(results).splitlines()

    assert header == "| work | Sandboxes | scored Pods | kube-scheduler | winner |"
    assert wait.endswith("| 26 s | not within 90 s | not within 90 s | Sandboxes |")
    assert idle.endswith("| 1 | 0 | 0 | scored Pods and kube-scheduler |")


def test_scorecard_table_has_a_row_for_every_benchmark_case():
    assert {row.case for row in ROWS} == set(CASES)


def test_scorecard_passes_if_every_measurement_equals_its_pass_threshold():
    assert [verdict.holds for verdict in verdicts(results_at_the_limits())] == [True] * 9


@pytest.mark.parametrize(
    ("case", "contender", "figure", "value"),
    [
        *(
            (case, contender, figure, value)
            for contender in ("sandbox", "scored-pod")
            for case, figure, value in [
                ("listed-images", "found_percent", 94.5),
                ("listed-images", "cv_count", 0.151),
                ("new-images", "pulls", 91),
                ("new-images", "cv_count", 0.201),
            ]
        ),
        ("big", "sandbox", "wait_seconds", None),
    ],
)
def test_scorecard_fails_exactly_one_check_if_one_measurement_misses_its_threshold(case, contender, figure, value):
    results = results_at_the_limits()
    results[case][contender][figure] = value

    assert sum(not verdict.holds for verdict in verdicts(results)) == 1
