"""Tests how the scheduler extender chooses nodes, counts Pods and handles invalid requests."""

import json
from collections import Counter
from contextlib import suppress
from random import Random

import aiohttp
import pytest
from prometheus_client import Counter as Metric

from sandberth.control.extender.protocol import MAX_NODES, MAX_REQUEST_BYTES, InvalidRequestError, decode_request
from sandberth.control.extender.server import ExtenderServer
from sandberth.core.nodes.facts import Taint
from sandberth.flags import Flags
from sandberth.kube import names
from tests.support.builders import NOW_S, a_fleet, a_node, a_report, a_size
from tests.support.extender import Extender, a_pod, body
from tests.support.virtualcluster import INSTALLED_FLAGS


@pytest.fixture
def cluster():
    tainted = a_node("t", taints=(Taint("soft", "", "PreferNoSchedule"),))
    return Extender(a_fleet(a_node("a"), a_node("b"), tainted))


def test_scheduler_extender_balances_a_burst_of_pods_without_requests_by_real_usage(cluster):
    cluster.state.fleet.accept_report(a_report("uid-of-a", 2, used=a_size(2_000)), NOW_S)
    cluster.state.fleet.accept_report(a_report("uid-of-b", 2, used=a_size(0)), NOW_S)

    chosen = Counter(node for number in range(40) for node in cluster.ask(a_pod(f"pod-{number}"), "abt"))

    assert chosen == {"a": 12, "b": 28}  # CPU alone would give 10 and 30, but memory is scored too.


def test_scheduler_extender_with_a_target_load_fills_the_oldest_nodes_that_the_pod_selects(cluster):
    for name in "wxyz":
        cluster.state.fleet.observe_node(a_node(name, labels={"pool": "jobs"}))
        cluster.state.fleet.accept_report(a_report(f"uid-of-{name}"), NOW_S)
    cluster.state.flags = Flags(**INSTALLED_FLAGS, best_of_k_target_load=75)
    cluster.scorer.handle_flags_change()
    spec = {"nodeSelector": {"pool": "jobs"}, "containers": [{"name": "main", "resources": {"requests": {"cpu": "1"}}}]}
    chosen = Counter()

    for number in range(12):
        (node,) = cluster.ask(a_pod(f"pod-{number}", 10 + number, **spec), "zyxw")
        cluster.show(a_pod(f"pod-{number}", 11 + number, nodeName=node, **spec))
        chosen[node] += 1

    assert chosen == {"w": 6, "x": 6}
    assert cluster.state.fleet.by_name("x").account.placed.pods == 6


def test_scheduler_extender_counts_a_pod_once_from_scoring_until_deletion(cluster):
    size = {names.NOMINAL_CPU_ANNOTATION: "2"}
    cluster.ask(a_pod(annotations=size), "a")
    cluster.show(a_pod(annotations=size))
    assert cluster.counted() == {"a": 2_000}
    cluster.ask(a_pod(annotations=size), "t")
    assert cluster.counted() == {"t": 2_000}

    cluster.show(a_pod(version=11, annotations=size, nodeName="b"))
    # The scheduler's request to the extender can arrive after the Pod was already bound.
    cluster.ask(a_pod(annotations=size), "a")
    assert cluster.counted() == {"b": 2_000}
    cluster.show(a_pod(version=12, nodeName="b"), deleted=True)
    cluster.ask(a_pod(), "a")
    assert cluster.counted() == {}


def test_scheduler_extender_stops_counting_pods_that_failed_to_bind_or_never_appeared(cluster):
    cluster.ask(a_pod("failed"), "a")
    cluster.ask(a_pod("unseen", 20), "b")

    cluster.show(a_pod("failed", 11, status={"conditions": [{"type": "PodScheduled", "status": "False"}]}))
    cluster.scorer.in_progress.sweep()
    assert cluster.counted() == {"b": 100}
    cluster.state.stores.pods.replace([], 30)
    cluster.scorer.in_progress.sweep()
    assert cluster.counted() == {}


def test_scheduler_extender_scores_only_known_nodes_and_only_for_pods_of_the_sandberth_scheduler(cluster):
    assert cluster.ask(a_pod(schedulerName="default-scheduler")) == {}
    assert cluster.ask(a_pod(), "xy") == {}
    assert cluster.counted() == {}
    assert cluster.ask(a_pod(), "ax") == {"a": 10}
    assert cluster.ask(a_pod(topologySpreadConstraints=[{"whenUnsatisfiable": "ScheduleAnyway"}]), "ax") == {"a": 1}


@pytest.mark.parametrize(
    ("weights", "chosen"),
    [({"a": 1}, "aaaa"), ({"a": 1, "b": 2}, "bbbb"), ({"a": 1, "b": 1}, "aabb"), ({"t": 1}, "aabb")],
)
def test_scheduler_extender_chooses_by_load_among_the_nodes_that_a_pod_prefers_most(cluster, weights, chosen):
    terms = [
        {
            "weight": weight,
            "preference": {"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]},
        }
        for node, weight in weights.items()
    ]
    affinity = {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": terms}}

    found = [node for uid in "1234" for node in cluster.ask(a_pod(uid, affinity=affinity), "abtx")]

    assert sorted(found) == list(chosen)


def test_scheduler_extender_scores_or_rejects_corrupt_requests_without_crashing(cluster):
    container = {"name": "main", "resources": {"requests": {"cpu": "1e3", "memory": "1Gi"}}}
    valid = body(a_pod(containers=[container], tolerations=[{"key": "soft"}]))
    rng = Random(1)
    pieces = [b"", b"-", b"9" * 400, b"null", b"[]", b"{}", b'"', b"\xff", b"\\ud800", b"e999"]

    for _ in range(5_000):
        cut_start = rng.randrange(len(valid))
        replacement = rng.choice(pieces)
        cut_end = cut_start + rng.randrange(4)
        corrupt = valid[:cut_start] + replacement + valid[cut_end:]
        with suppress(InvalidRequestError):
            cluster.scorer.recommend(decode_request(corrupt))

    assert all(amount > 0 for amount in cluster.counted().values())


@pytest.mark.parametrize(
    ("content", "status", "expected_text"),
    [
        (body(a_pod()), 200, '"Score":10'),
        (b"{", 400, "must be JSON"),
        (b'{"Pod":' + b"[" * 100_000, 400, "must be JSON"),
        (json.dumps({"Pod": a_pod(), "Nodes": {}}).encode(), 400, "nodeCacheCapable"),
        (body(a_pod("")), 400, "needs a uid"),
        (body(a_pod(affinity={"nodeAffinity": 1})), 400, "nodeAffinity"),
        (body(a_pod(), "a" * (MAX_NODES + 1)), 400, "NodeNames"),
        (None, 413, "4 MiB"),
    ],
    ids=["valid", "cut", "deep", "whole-nodes", "no-uid", "affinity", "many-nodes", "huge"],
)
async def test_scheduler_extender_endpoint_explains_why_a_request_is_invalid(cluster, content, status, expected_text):
    async def huge():
        yield b" " * (MAX_REQUEST_BYTES + 1)

    server = ExtenderServer(cluster.scorer, lambda: True, Metric("requests", "", ["outcome"], registry=None))
    port = await server.start("127.0.0.1", 0)
    url = f"http://127.0.0.1:{port}/prioritize"
    try:
        async with aiohttp.ClientSession() as session, session.post(url, data=content or huge()) as response:
            assert response.status == status
            assert expected_text in await response.text()
    finally:
        await server.stop()


def start(cluster, name, node, state, program="job"):
    """Show a Pod that is bound to a node, and then its container in this state."""
    spec = {"nodeName": node, "containers": [{"name": "main", "command": [program, name]}]}
    cluster.show(a_pod(name, **spec))
    cluster.show(a_pod(name, 11, status={"containerStatuses": [{"state": state}]}, **spec))
    cluster.show(a_pod(name, 12, **spec), deleted=True)


@pytest.mark.parametrize(("program", "nodes"), [("job", {"b"}), ("other", {"a", "b"})])
def test_scheduler_extender_sends_the_next_pods_of_a_workload_elsewhere_after_a_failed_start(cluster, program, nodes):
    start(cluster, "first", "a", {"terminated": {"reason": "StartError", "exitCode": 128}})

    pods = (a_pod(f"pod-{number}", 20, containers=[{"name": "main", "command": [program]}]) for number in range(6))

    assert {node for pod in pods for node in cluster.ask(pod)} == nodes


def test_scheduler_extender_avoids_a_failing_node_unless_it_is_the_only_one(cluster):
    for name in ("first", "second"):
        start(cluster, name, "a", {"waiting": {"reason": "ErrImagePull"}})
    start(cluster, "third", "b", {"running": {}})
    spread = [{"whenUnsatisfiable": "ScheduleAnyway"}]

    assert [cluster.ask(a_pod(f"pod-{number}", 20)) for number in range(3)] == [{"b": 10}] * 3
    assert cluster.ask(a_pod("spread", 20, topologySpreadConstraints=spread), "abt") == {"b": 10, "t": 9}
    assert cluster.ask(a_pod("pinned", 20), "a") == {"a": 10}


def test_failing_node_that_gets_its_occasional_try_is_scored_like_a_healthy_one(cluster):
    for name in ("first", "second"):
        start(cluster, name, "a", {"waiting": {"reason": "ErrImagePull"}})
    start(cluster, "third", "b", {"running": {}})
    cluster.show(a_pod("busy", 20, annotations={names.NOMINAL_CPU_ANNOTATION: "4"}, nodeName="b"))
    cluster.now_s += 3_600
    cluster.state.fleet.starts.review(cluster.now_s)
    spread = [{"whenUnsatisfiable": "ScheduleAnyway"}]

    assert cluster.ask(a_pod("spread", 30, topologySpreadConstraints=spread)) == {"a": 1}
