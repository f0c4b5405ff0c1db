"""Tests which nodes the extender's filter gives a plain Pod, and when it lets the Pod wait."""

import json

import aiohttp
import pytest
from prometheus_client import Counter as Metric

from sandberth.control.extender.protocol import decode_request
from sandberth.control.extender.server import ExtenderServer
from sandberth.core.usage.profiles import MEMORY
from sandberth.kube import names
from sandberth.kube.resources.poddecoding import convert_pod
from tests.support.builders import GIB, a_fleet, a_node, an_allocatable
from tests.support.ceilingfilter import CI, FilteredCluster, sized
from tests.support.extender import Extender, a_pod, body

PREFERRED = "preferredDuringSchedulingIgnoredDuringExecution"
NEIGHBOURS = [{"weight": 100, "podAffinityTerm": {"topologyKey": "kubernetes.io/hostname", "labelSelector": {}}}]
UNLIMITED = sized({"cpu": "100m", "memory": "512Mi"})
AT_THE_CEILING = "node(s) were at Sandberth's memory ceiling"


@pytest.fixture
def cluster():
    return FilteredCluster()


# --- the filter decides ---


@pytest.mark.parametrize("preference", [{}, {"affinity": {"podAffinity": {PREFERRED: NEIGHBOURS}}}])
def test_burst_stops_at_the_ceiling_because_each_pod_gets_one_node_and_counts_there(cluster, preference):
    cluster.teach(4, **CI)

    responses = [cluster.response(cluster.create(f"pod-{number}", **CI, **preference)) for number in range(30)]

    assert sorted(node for response in responses for node in response["NodeNames"]) == ["a"] * 12 + ["b"] * 12


@pytest.mark.parametrize(
    "preference",
    [
        {"affinity": {"podAntiAffinity": {PREFERRED: NEIGHBOURS}}},
        {"topologySpreadConstraints": [{"whenUnsatisfiable": "ScheduleAnyway"}]},
    ],
)
def test_pod_that_prefers_to_run_apart_gets_all_open_nodes_and_is_counted_if_there_is_only_one(preference):
    cluster = FilteredCluster("abc")
    cluster.report(0, 16, 60)
    pod = cluster.create("replica", **CI, **preference)

    assert cluster.response(pod)["NodeNames"] == ["a", "b"]
    assert cluster.response(pod, "bc")["NodeNames"] == ["b"]
    assert cluster.counted() == {"b": 100}


def test_pod_gets_its_second_preference_if_its_first_is_at_the_ceiling():
    cluster = FilteredCluster("abc")
    cluster.report(0, 30, 60)
    fields = {node: [{"key": "metadata.name", "operator": "In", "values": [node]}] for node in "bc"}
    terms = [{"weight": weight, "preference": {"matchFields": fields[node]}} for weight, node in enumerate("bc", 1)]

    assert cluster.start("pod", **CI, affinity={"nodeAffinity": {PREFERRED: terms}}) == "b"


def test_reservation_outlasts_a_wake_up_that_arrives_before_the_binding(cluster):
    cluster.report(60, 60)
    cluster.start("pod", **CI)
    cluster.report(0, 60)

    cluster.response(cluster.pods["pod"])
    cluster.store(cluster.pods["pod"])
    assert cluster.counted() == {"a": 100}

    cluster.mark_unschedulable("pod", "binding rejected")
    assert cluster.counted() == {}


# --- failing nodes ---


def test_pod_waits_instead_of_going_to_a_node_that_is_empty_because_starts_fail_there(cluster):
    cluster.report(60, 0)
    failed = cluster.create("failed", nodeName="b", **CI)
    failed["status"] = {"containerStatuses": [{"state": {"terminated": {"reason": "StartError", "exitCode": 128}}}]}
    cluster.store(failed)

    reasons = cluster.response(cluster.create("next", **CI))["FailedAndUnresolvableNodes"]

    assert reasons["a"] == AT_THE_CEILING
    assert "fail to start" in reasons["b"]


# --- where a ceiling applies ---


@pytest.mark.parametrize("limits", [{"memory": "7900Mi"}, None], ids=["guaranteed", "unlimited"])
def test_pods_that_stay_within_their_requests_fill_a_node_beyond_the_ceiling(cluster, limits):
    spec = sized({"cpu": "100m", "memory": "7900Mi"}, limits)
    cluster.teach(6, **spec)

    assert cluster.burst(16, **spec) == [8, 8]


def test_limits_of_other_plain_pods_make_the_ceiling_apply_to_a_pod_that_cannot_grow(cluster):
    cluster.start("elastic", "a", **sized({"memory": "50Gi"}, {"memory": "64Gi"}))
    cluster.start("fixed", "b", **sized({"memory": "50Gi"}, {"memory": "50Gi"}))
    small = sized({"memory": "4Gi"}, {"memory": "4Gi"})

    assert cluster.start("first", "a", **small) is None
    assert cluster.start("second", "b", **small) == "b"


@pytest.mark.parametrize(
    ("requests", "limits", "placed"),
    [({"cpu": "1"}, None, [2, 2]), ({"cpu": "1"}, {"cpu": "8"}, [2, 2]), ({"cpu": "4"}, {"cpu": "4"}, [4, 4])],
)
def test_cpu_ceiling_applies_only_to_pods_that_may_outgrow_their_request(requests, limits, placed):
    cluster = FilteredCluster(best_of_k_cpu_ceiling=50)
    spec = sized(requests, limits)
    cluster.teach(each_cpu=4_000, **spec)

    assert cluster.burst(8, **spec) == placed


# --- Pods without a memory limit ---


@pytest.mark.parametrize("spec", [UNLIMITED, sized()], ids=["request", "nothing"])
def test_pods_without_a_memory_limit_are_expected_to_use_what_similar_ones_did(cluster, spec):
    cluster.teach(4, **spec)

    assert cluster.burst(30, **spec) == [12, 12]


def test_pods_with_a_memory_limit_learn_nothing_from_those_without(cluster):
    cluster.teach(30, **UNLIMITED)
    limited = a_pod(**sized({"cpu": "100m", "memory": "512Mi"}, {"memory": "600Mi"}))

    assert expected_memory(cluster, limited) == GIB // 2
    assert expected_memory(cluster, a_pod(**UNLIMITED)) == 30 * GIB


def expected_memory(cluster, pod):
    _, requirements = cluster.scorer.read(decode_request(body(pod)))
    return cluster.state.fleet.usage.estimate(MEMORY, requirements.profile).expected


LIMITED = CI["containers"][0]
WITHOUT_LIMIT = {"name": "other"}


@pytest.mark.parametrize(
    ("spec", "is_unlimited"),
    [
        ({"containers": [LIMITED]}, False),
        ({"containers": [LIMITED], "initContainers": [WITHOUT_LIMIT]}, False),
        ({"containers": [WITHOUT_LIMIT], "resources": {"limits": {"memory": "1Gi"}}}, False),
        ({"containers": [LIMITED, WITHOUT_LIMIT]}, True),
        ({"containers": [LIMITED], "initContainers": [WITHOUT_LIMIT | {"restartPolicy": "Always"}]}, True),
        (sized(limits={"memory": "0"}), True),
    ],
)
def test_only_an_extender_with_ceilings_marks_a_pod_as_unlimited(cluster, spec, is_unlimited):
    pod = a_pod(**spec)
    content = json.dumps(pod).encode()

    assert cluster.scorer.decode_pod(content).requests.is_memory_unlimited is is_unlimited
    assert not Extender(a_fleet()).scorer.decode_pod(content).requests.is_memory_unlimited
    assert not convert_pod(pod).requests.is_memory_unlimited


# --- crossing a ceiling ---


@pytest.mark.parametrize(("service", "node"), [("12Gi", "a"), ("13Gi", None)])
def test_large_pod_may_cross_the_ceiling_of_a_node_that_is_at_most_a_fifth_used(cluster, service, node):
    cluster.start("service", "a", **sized({"memory": service}))

    assert cluster.start("large", "a", **sized({"memory": "50Gi"}, {"memory": "64Gi"})) == node


def test_pod_waits_for_a_larger_node_only_if_kube_scheduler_offers_that_node(cluster):
    cluster.state.fleet.observe_node(a_node("a", allocatable=an_allocatable(16_000, 16 * GIB)))
    cluster.start("teacher", "b", **UNLIMITED)
    cluster.report(each_gib=30)

    assert cluster.start("free", "ab", **UNLIMITED) is None
    assert cluster.start("pinned", "a", **UNLIMITED) == "a"


def test_burst_after_a_pause_does_not_cross_the_ceilings_to_test_an_old_estimate(cluster):
    cluster.teach(24, **UNLIMITED)
    cluster.now_s += 320
    cluster.report()

    assert cluster.burst(10, **UNLIMITED) == [2, 2]


def test_one_pod_crosses_the_ceiling_to_test_an_old_estimate(cluster):
    cluster.teach(45, **UNLIMITED)
    for node in "ab":
        cluster.start(f"service-{node}", node, **sized({"memory": "20Gi"}, {"memory": "20Gi"}))
    assert cluster.burst(1, **UNLIMITED) == [0, 0]

    cluster.now_s += 320
    cluster.report(each_gib=20)

    assert sum(cluster.burst(5, **UNLIMITED)) == 1


# --- priority ---


def test_room_is_kept_for_a_waiter_of_higher_priority_only_where_it_could_start(cluster):
    cluster.report(60, 60)
    cluster.start("urgent", "a", priority=10, **CI)
    cluster.report(0, 0)

    reasons = cluster.response(cluster.create("low", **CI), "a")["FailedAndUnresolvableNodes"]

    assert "higher priority" in reasons["a"]
    assert cluster.schedule("low") == "b"
    assert cluster.start("equal", "a", priority=10, **CI) == "a"


def test_waiter_of_higher_priority_that_is_too_large_keeps_no_room(cluster):
    cluster.start("service", "a", **sized({"memory": "30Gi"}))
    assert cluster.start("urgent", "a", priority=10, **sized({"memory": "30Gi"}, {"memory": "64Gi"})) is None

    assert cluster.start("low", "a", **CI) == "a"


# --- Pods that pass ---


def of_a_sandbox(pod):
    owner = {"apiVersion": names.API_VERSION, "kind": "Sandbox", "name": "box", "uid": "box", "controller": True}
    pod["metadata"] |= {"ownerReferences": [owner], "labels": {names.ATTEMPT_LABEL: "box.1"}}
    return pod


@pytest.mark.parametrize(
    ("pod", "nodes"),
    [
        (a_pod(status={"nominatedNodeName": "b"}, **CI), ["b"]),
        (of_a_sandbox(a_pod("box", **CI)), ["a", "b"]),
        (a_pod(schedulerName="other", **CI), ["a", "b"]),
        (a_pod(affinity={"nodeAffinity": 1}, **CI), ["a", "b"]),
    ],
    ids=["has-preempted", "sandbox", "other-profile", "unreadable"],
)
def test_pod_passes_the_ceilings(cluster, pod, nodes):
    cluster.report(60, 60)

    assert cluster.response(pod) == {"NodeNames": nodes}


def test_node_that_the_extender_does_not_know_yet_is_open(cluster):
    cluster.report(60, 60)

    assert cluster.response(a_pod(**CI), "abx") == {"NodeNames": ["x"]}


# --- the response ---


def test_rejection_is_unresolvable_and_stays_the_same_while_the_usage_changes(cluster):
    pod = cluster.create("pod", **CI)
    expected = {"NodeNames": [], "FailedAndUnresolvableNodes": dict.fromkeys("ab", AT_THE_CEILING)}

    for usage in (58, 60):
        cluster.report(usage, usage)
        assert cluster.response(pod) == expected


@pytest.mark.parametrize(
    ("has_option", "is_synced", "pod", "expected"),
    [
        (False, True, a_pod(), "without --ceilings"),
        (True, False, a_pod(), '"Error":"sandberth scores is starting'),
        (True, True, a_pod(containers=1), '{"NodeNames":["a","b"]}'),
    ],
    ids=["off", "starting", "unreadable"],
)
async def test_filter_endpoint_answers_in_a_form_that_reaches_the_pod(cluster, has_option, is_synced, pod, expected):
    requests = Metric("requests", "", ["outcome"], registry=None)
    server = ExtenderServer(cluster.scorer, lambda: is_synced, requests, cluster.filter if has_option else None)
    url = f"http://127.0.0.1:{await server.start('127.0.0.1', 0)}/filter"
    try:
        async with aiohttp.ClientSession() as session, session.post(url, data=body(pod)) as response:
            assert response.status == 200
            assert expected in await response.text()
    finally:
        await server.stop()
