from collections import Counter

from sandberth.lab.bench.apirequests import gauge, per_object, request_counts

TEXT = """\
# HELP apiserver_request_total Counter of apiserver requests
# TYPE apiserver_request_total counter
apiserver_request_total{code="201",component="apiserver",dry_run="",group="",resource="pods",scope="resource",subresource="",verb="POST",version="v1"} 10
apiserver_request_total{code="409",component="apiserver",dry_run="",group="",resource="pods",scope="resource",subresource="",verb="POST",version="v1"} 2
apiserver_request_total{code="200",component="apiserver",dry_run="",group="sandberth.dev",resource="sandboxes",scope="resource",subresource="status",verb="PATCH",version="v1alpha1"} 2e+01
apiserver_request_total{code="200",component="apiserver",dry_run="",group="",resource="",scope="",subresource="/readyz",verb="GET",version=""} 3
apiserver_request_duration_seconds_count{resource="pods",verb="POST"} 99
process_cpu_seconds_total 12.5
process_cpu_seconds_total_more 1
"""  # noqa: E501


def test_bench_request_counts_sum_all_status_codes_of_a_verb_and_resource_and_ignore_other_metrics() -> None:
    assert request_counts(TEXT) == {("POST", "pods"): 12, ("PATCH", "sandboxes/status"): 20, ("GET", ""): 3}


def test_bench_reads_a_prometheus_gauge_by_its_full_name_and_not_by_a_prefix() -> None:
    assert gauge(TEXT, "process_cpu_seconds_total") == 12.5
    assert gauge(TEXT, "process_cpu_seconds") is None


def test_bench_count_of_api_requests_excludes_its_own_requests_and_those_sent_before_the_run() -> None:
    before = Counter({("POST", "pods"): 5, ("POST", "sandboxes"): 1})
    after = Counter({("POST", "pods"): 15, ("POST", "sandboxes"): 11, ("PATCH", "sandboxes/status"): 20})

    found = per_object(before, after, {("POST", "sandboxes"): 10}, 10)

    assert found == {"writes": 3.0, "by": {"PATCH sandboxes/status": 2.0, "POST pods": 1.0}}


def test_bench_excludes_get_requests_lease_renewals_and_node_reports_from_its_count_of_api_writes() -> None:
    after = Counter({("PUT", "leases"): 30, ("PATCH", "nodecapacities/status"): 10, ("GET", "pods"): 10})

    found = per_object(Counter(), after, {}, 10)

    assert found["writes"] == 0
    assert found["by"] == {"PUT leases": 3.0, "PATCH nodecapacities/status": 1.0, "GET pods": 1.0}


def test_bench_does_not_divide_by_zero_when_it_averages_api_requests_over_zero_created_objects() -> None:
    assert per_object(Counter(), Counter({("POST", "pods"): 2}), {}, 0)["writes"] == 2
