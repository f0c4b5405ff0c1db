import pytest

from sandberth.lab.burst.nodeload import Census, node_figures
from tests.unit.bench_builders import a_record

EVEN = [a_record("a", node="node-1"), a_record("b", node="node-2")]


def test_bench_includes_empty_nodes_in_its_statistics_of_objects_per_node() -> None:
    figures = node_figures(Census({"node-1": 1000, "node-2": 1000}), [a_record()] * 2, at_once=True)

    assert figures["counts"] == {"node-1": 2, "node-2": 0}
    assert (figures["max"], figures["min"], figures["cv_count"]) == (2, 0, 1.0)


def test_bench_includes_preexisting_pods_in_a_nodes_allocated_cpu_but_not_in_its_pod_count() -> None:
    census = Census({"node-1": 1000, "node-2": 1000}, {"node-1": 200})

    figures = node_figures(census, EVEN, at_once=True)

    assert figures["cv_count"] == 0
    # The nodes have 30 % and 10 % of their CPU allocated, which gives a coefficient of variation of 0.5.
    assert figures["cv_allocated"] == pytest.approx(0.5)
    assert "cv_real" not in figures


def test_bench_estimates_the_load_of_a_node_as_its_earlier_usage_plus_the_cpu_sizes_of_the_new_pods() -> None:
    census = Census({"node-1": 1000, "node-2": 1000}, used={"node-1": 100, "node-2": 100})
    uneven = Census({"node-1": 1000, "node-2": 1000}, used={"node-1": 200})

    assert node_figures(census, EVEN, at_once=True)["cv_real"] == 0
    figures = node_figures(uneven, [a_record("a", node="node-2", millicores=200)], at_once=True)
    assert (figures["cv_real_before"], figures["cv_real"]) == (1.0, 0.0)


def test_bench_computes_node_load_relative_to_the_size_of_the_node() -> None:
    census = Census({"node-1": 1000, "node-2": 2000})
    records = [a_record("a", millicores=100), a_record("b", node="node-2", millicores=200)]

    assert node_figures(census, records, at_once=True)["cv_allocated"] == 0


def test_bench_omits_the_imbalance_of_allocated_cpu_if_the_created_objects_did_not_all_exist_at_the_same_time() -> None:
    figures = node_figures(Census({"node-1": 1000}), EVEN[:1], at_once=False)

    assert "cv_count" in figures
    assert "cv_allocated" not in figures


def test_bench_per_node_counts_omit_empty_nodes_if_the_list_of_cluster_nodes_is_unavailable() -> None:
    records = [a_record("a", node="node-10"), a_record("b", node="node-2"), a_record("c", node="")]

    assert list(node_figures(None, records, at_once=True)["counts"].items()) == [("node-2", 1), ("node-10", 1)]
