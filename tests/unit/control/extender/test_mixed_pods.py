"""Tests the memory ceiling beside Pods without a limit, and between a large node and one that is too small."""

from dataclasses import replace
from unittest import mock

import pytest

from sandberth.core.placement.fleet import Node
from sandberth.kube import names
from tests.support.builders import GIB, a_node, a_report, a_size, an_allocatable
from tests.support.ceilingfilter import FilteredCluster, sized
from tests.support.extender import a_pod


def pod_of(request=None, limit=None, *, size=None):
    spec = sized(request and {"cpu": "100m", "memory": request}, limit and {"memory": limit})
    return spec | {"annotations": size and {names.NOMINAL_MEMORY_ANNOTATION: size}}


RUNNER = pod_of("512Mi")
ANNOTATED_RUNNER = pod_of("512Mi", size="4Gi")
WELL_SIZED = pod_of("7900Mi", "7900Mi")
JOB = pod_of("2Gi", "32Gi")


class MixedCluster(FilteredCluster):
    """Has nodes of any size, and Pods that each have a usage of their own."""

    def __init__(self, **node_gib):
        super().__init__(list(node_gib))
        self.used_gib = {}
        for name, gib in node_gib.items():
            self.state.fleet.observe_node(a_node(name, allocatable=an_allocatable(16_000, gib * GIB, pods=500)))

    def add(self, spec, gib, number=1, *, nodes=None, namespace="team"):
        """Create Pods that use this much, and return the node of each."""
        chosen = []
        for _ in range(number):
            name = f"pod-{next(self._versions)}"
            pod = a_pod(name, **spec)
            pod["metadata"] |= {"namespace": namespace, "creationTimestamp": "2030-01-01T00:00:00Z"}
            self.store(pod)
            self.used_gib[name] = gib
            chosen.append(self.schedule(name, nodes))
        return chosen

    def on(self, node):
        return [name for name, pod in self.pods.items() if pod["spec"].get("nodeName") == node]

    def run(self, reports=5):
        for _ in range(reports):
            self.now_s += 20
            for node in self.nodes:
                samples = {name: int(self.used_gib[name] * GIB) for name in self.on(node)}
                account = self.state.fleet.by_name(node).account
                sequence = account.report.sequence + 1 if account.report else 1
                report = a_report(account.node_uid, sequence, used=a_size(0, sum(samples.values())))
                report = replace(report, pods=len(samples), sandbox_memory={}, pod_memory=samples)
                self.state.fleet.accept_report(report, self.now_s)

    def learn(self, spec, gib):
        self.add(spec, gib, nodes="a")
        self.run()
        self.delete(*self.on("a"))
        self.run(reports=1)


# --- beside Pods without a memory limit ---


@pytest.mark.parametrize("runner", [RUNNER, ANNOTATED_RUNNER], ids=["learned", "annotated"])
@pytest.mark.parametrize(("gib", "reports"), [(4, 0), (1, 1), (4, 5)], ids=["new", "growing", "steady"])
def test_ceiling_holds_for_builds_beside_runners_without_a_limit(runner, gib, reports):
    cluster = MixedCluster(a=64)
    cluster.learn(runner, 4)
    assert cluster.add(runner, gib, 12) == ["a"] * 12
    cluster.run(reports)

    nodes = cluster.add(pod_of("3Gi", "4Gi"), 3, 19)

    assert nodes.count("a") == 4  # Their limits take the 16Gi that the runners leave.


@pytest.mark.parametrize(
    ("neighbour", "gib", "number", "fitting"),
    [(pod_of(), 0.02, 15, 8), (ANNOTATED_RUNNER, 0.5, 12, 7), (pod_of("1Gi", "8Gi", size="8Gi"), 8, 4, 4)],
    ids=["tiny", "annotated but idle", "annotated with a limit"],
)
def test_well_sized_pods_fill_what_steady_neighbours_leave(neighbour, gib, number, fitting):
    cluster = MixedCluster(a=64)
    cluster.add(neighbour, gib, number, namespace="other")
    cluster.run()

    assert cluster.add(WELL_SIZED, 6.8, fitting) == ["a"] * fitting


def test_hidden_load_of_runners_ends_with_them():
    cluster = MixedCluster(a=64)
    cluster.add(ANNOTATED_RUNNER, 4, 12)

    for name in cluster.on("a"):
        cluster.delete(name)

    assert cluster.add(WELL_SIZED, 6.8, 8) == ["a"] * 8


# --- a node that is too small ---


def busy_large_node(spec, gib, number):
    cluster = MixedCluster(a=64, b=16)
    assert cluster.add(spec, gib, number, nodes="a") == ["a"] * number
    cluster.run()
    return cluster


@pytest.mark.parametrize("spec", [JOB, pod_of("2Gi", size="24Gi")], ids=["limit", "annotation"])
async def test_pod_that_exceeds_the_small_node_rests_until_a_similar_one_leaves_the_large_node(spec):
    cluster = busy_large_node(spec, 24, 2)
    assert cluster.add(spec, 24) == [None]
    (waiter,) = cluster.on(None)

    cluster.run()
    await cluster.waker.wake_one()
    assert cluster.woken == []

    cluster.delete(cluster.on("a")[0])
    await cluster.waker.wake_one()
    assert (cluster.woken, cluster.schedule(waiter)) == ([waiter], "a")


@pytest.mark.parametrize("spec", [RUNNER, pod_of()], ids=["small request", "no resources"])
def test_one_heavy_pod_without_a_limit_does_not_keep_similar_ones_off_the_small_node(spec):
    assert busy_large_node(spec, 50, 1).add(spec, 0.1) == ["b"]


def test_pod_does_not_wait_for_a_large_node_that_kube_scheduler_does_not_offer():
    assert busy_large_node(JOB, 24, 2).add(JOB, 24, nodes="b") == ["b"]


@pytest.mark.parametrize(("service", "namespace"), [(pod_of("13Gi", "13Gi"), "team"), (JOB, "other")])
def test_pod_does_not_wait_for_other_kinds_of_pod_which_may_never_end(service, namespace):
    cluster = MixedCluster(a=64, b=16)
    assert cluster.add(service, 13, 4, nodes="a", namespace=namespace) == ["a"] * 4
    cluster.run()

    assert cluster.add(pod_of("2Gi", "32Gi", size="24Gi"), 8) == ["b"]


@pytest.mark.parametrize(
    ("neighbour", "gib"),
    [(pod_of("1Gi", "60Gi"), 50), (pod_of("1Gi", "63Gi", size="63Gi"), 1)],
    ids=["full by usage", "full by annotation"],
)
def test_decision_copies_each_large_node_only_once_for_all_small_ones(neighbour, gib):
    large = [f"large-{number}" for number in range(5)]
    small = [f"small-{number}" for number in range(5)]
    cluster = MixedCluster(**dict.fromkeys(large, 64), **dict.fromkeys(small, 16))
    for node in large:
        cluster.add(JOB, 24, nodes=[node])
        cluster.add(neighbour, gib, nodes=[node], namespace="other")
    cluster.run()

    with mock.patch.object(Node, "with_only", autospec=True, side_effect=Node.with_only) as copying:
        cluster.add(JOB, 24)

    assert copying.call_count == len(large)
