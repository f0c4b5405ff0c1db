"""Tests that a Pod of the optional scheduler counts once, in the extender and in the operator, whatever is reported."""

from collections import Counter
from itertools import count

import pytest

from sandberth.control.cache.accounting import allocation_of, report_of
from sandberth.control.extender.scorer import Scorer
from sandberth.control.settings import ScoreSettings
from sandberth.core.resources import ZERO, Requests, Resources
from sandberth.core.usage.profiles import CPU, MEMORY, RESOURCES
from sandberth.kube.resources.nodecapacity import StoredReport
from sandberth.kube.resources.poddecoding import convert_pod
from sandberth.reporter.snapshot import report_body, take_snapshot, usage_of_plain_pods
from tests.long.prove.sums import verify_sums
from tests.support.builders import GIB, NOW_S, a_fleet, a_node, an_allocatable, some_requirements
from tests.support.extender import Extender, a_pod
from tests.support.pressure import fill

ONE = Resources(1000, GIB)
AGENT = some_requirements(100, 2 * GIB, requests=Requests(100, 2 * GIB, memory_burst_bytes=30 * GIB))
SAMPLES = {
    "current": ("sandboxCpu", "sandboxMemory", "podCpu", "podMemory"),
    "older reporter or CRD": ("sandboxCpu", "sandboxMemory"),
    "only totals": (),
}
with_each_kind_of_report = pytest.mark.parametrize("reports", SAMPLES)


class Cluster:
    """Has a node of 16 CPUs and 32Gi for each background. `operator` is the fleet as the operator sees it."""

    def __init__(self, *backgrounds, reports="current"):
        self._backgrounds = {f"n{number}": each for number, each in enumerate(backgrounds)}
        self._fields = SAMPLES[reports]
        self._pods = {}  # Each with its usage, by UID.
        self._numbers = count(1)
        self.extender = Extender(self._new_fleet())
        self.operator = self._new_fleet()
        self.report()

    def _new_fleet(self):
        size = an_allocatable(16_000, 32 * GIB)
        return a_fleet(*(a_node(name, allocatable=size) for name in self._backgrounds), reported=False)

    def add(self, number, size=ONE, uses=ONE, *, node=None, limits=None, **spec):
        """Return how many each node got."""
        got = Counter()
        requests = {"cpu": f"{size.cpu_millicores}m", "memory": str(size.memory_bytes)}
        spec["containers"] = [{"name": "main", "resources": {"requests": requests, "limits": limits}}]
        for _ in range(number):
            version = next(self._numbers)
            uid = f"pod-{version}"
            (name,) = [node] if node else self.extender.ask(a_pod(uid, version, **spec), self._backgrounds)
            pod = a_pod(uid, next(self._numbers), status={"phase": "Running"}, nodeName=name, **spec)
            self.extender.show(pod)
            self.operator.ledger.pod_observed(allocation_of(convert_pod(pod)))
            self._pods[uid] = (pod, uses)
            got[name] += 1
        return [got[name] for name in self._backgrounds]

    def end_all(self):
        for uid, (pod, _) in self._pods.items():
            pod["metadata"]["resourceVersion"] = str(next(self._numbers))
            self.extender.show(pod, deleted=True)
            self.operator.ledger.pod_ended(uid, None, pod["spec"]["nodeName"])
        self._pods.clear()

    def report(self, after_seconds=0, **overrides):
        self.extender.now_s += after_seconds
        for name, background in self._backgrounds.items():
            pods = [convert_pod(pod) for pod, _ in self._pods.values() if pod["spec"]["nodeName"] == name]
            uses = {pod.uid: self._pods[pod.uid][1] for pod in pods}
            samples = {
                "podCpu": usage_of_plain_pods(pods, {uid: each.cpu_millicores for uid, each in uses.items()}),
                "podMemory": usage_of_plain_pods(pods, {uid: each.memory_bytes for uid, each in uses.items()}),
            }
            used = sum(uses.values(), background)
            body = report_body(take_snapshot(pods), f"uid-of-{name}", ZERO, used, interval_seconds=20)
            body |= {field: samples.get(field, {}) for field in self._fields}
            body |= {"epoch": 1, "sequence": next(self._numbers)} | overrides
            for fleet in (self.operator, self.extender.state.fleet):
                assert fleet.accept_report(report_of(name, StoredReport.model_validate(body)), self.extender.now_s)

    def restart_extender(self):
        fleet = self._new_fleet()
        for account in self.operator.ledger.accounts():
            fleet.accept_report(account.report, NOW_S)
        self.extender = Extender(fleet)
        for pod, _ in self._pods.values():
            self.extender.show(pod)
        fleet.measure_again()

    def expected_usage(self):
        """Return that of the first node, on which both programs must agree."""
        answers = set()
        for fleet in (self.operator, self.extender.state.fleet):
            verify_sums(fleet.ledger)
            usage = fleet.by_name("n0").usage
            answers.add(Resources(*(usage.forecast(each, self.extender.now_s).expected for each in RESOURCES)))
        (answer,) = answers
        return answer


def cpu(millicores):
    return Resources(millicores, 0)


@with_each_kind_of_report
def test_pod_counts_once_from_its_binding_to_its_end(reports):
    background = Resources(3000, 4 * GIB)
    cluster = Cluster(background, reports=reports)

    cluster.add(1)
    for _ in range(5):
        assert cluster.expected_usage() == background + ONE
        cluster.report(after_seconds=20)
    cluster.end_all()

    assert cluster.expected_usage() == background


@pytest.mark.parametrize("scheduler", ["default-scheduler", "volcano"])
def test_pod_of_another_scheduler_counts_by_the_report_alone(scheduler):
    cluster = Cluster(ZERO)

    cluster.add(1, node="n0", schedulerName=scheduler)
    assert cluster.expected_usage() == ZERO
    cluster.report()
    cluster.end_all()

    assert cluster.expected_usage() == ONE


def test_extender_has_the_samples_of_a_scheduler_with_another_name():
    cluster = Cluster(ZERO)
    state = cluster.extender.state
    cluster.extender.scorer = Scorer(state, ScoreSettings(scheduler_names=frozenset({"by-load"})))
    cluster.add(1, uses=cpu(5000), schedulerName="by-load")
    cluster.report()

    cluster.end_all()

    assert state.fleet.by_name("n0").usage.forecast(CPU, NOW_S).expected == 0


def test_memory_does_not_outweigh_cpu_usage_without_projected_usage():
    cluster = Cluster(cpu(6000), ZERO)
    cluster.extender = Extender(cluster.extender.state.fleet, best_of_k_projected_usage=False)

    assert cluster.add(6, Resources(1000, 4 * GIB)) == [0, 6]


def test_samples_that_an_older_reporter_has_left_in_its_first_report_hide_no_usage():
    cluster = Cluster(ONE)

    cluster.report(epoch=2, sequence=1, podCpu={"ended": 900}, podMemory={"ended": GIB})

    assert cluster.expected_usage() == ONE


@with_each_kind_of_report
@pytest.mark.parametrize("halfway", [Cluster.report, Cluster.restart_extender])
def test_burst_evens_out_the_background_whatever_happens_halfway(reports, halfway):
    cluster = Cluster(cpu(6000), cpu(3000), ZERO, reports=reports)
    size = Resources(1000, GIB // 4)

    first = cluster.add(9, size, size)
    halfway(cluster)
    second = cluster.add(9, size, size)

    assert (first, second) == ([0, 3, 6], [3, 3, 3])


def test_next_step_of_a_workflow_uses_the_nodes_that_the_last_has_just_left():
    cluster = Cluster(ZERO, ZERO, ZERO)
    cluster.add(2, cpu(14_000), cpu(15_000))
    cluster.report()
    cluster.end_all()

    assert cluster.add(18) == [6, 6, 6]


def test_notebooks_do_not_fill_the_memory_of_the_only_quiet_node():
    cluster = Cluster(ZERO, cpu(2000), cpu(2000))

    assert max(cluster.add(30, Resources(50, GIB))) <= 12


def test_burst_stops_at_the_memory_that_a_quiet_node_has_left():
    cluster = Cluster(Resources(0, 28 * GIB), cpu(13_000), cpu(13_000))

    assert cluster.add(20, Resources(100, 2 * GIB))[0] <= 2


def test_usage_outweighs_requests():
    cluster = Cluster(ZERO, cpu(6000))
    cluster.add(5, cpu(2000), cpu(50), node="n0", schedulerName="default-scheduler")
    cluster.report()

    assert cluster.add(4, cpu(1000)) == [4, 0]


def test_only_node_that_is_not_busy_yet_draws_no_herd():
    cluster = Cluster(cpu(13_600), *[cpu(14_560)] * 9)

    assert max(cluster.add(60, cpu(250))) <= 12


def test_new_pod_counts_with_its_size_and_not_with_its_cpu_limit():
    cluster = Cluster(ZERO)

    cluster.add(1, limits={"cpu": "8"})

    assert cluster.expected_usage() == ONE


def test_learned_cpu_may_exceed_the_size_and_says_nothing_about_sandboxes():
    cluster = Cluster(ZERO)
    cluster.add(1, uses=Resources(5000, 3 * GIB), limits={"memory": "4Gi"})
    cluster.report()
    cluster.end_all()

    cluster.add(1, limits={"memory": "4Gi"})

    assert cluster.expected_usage() == Resources(5000, 3 * GIB)
    (pod,) = cluster.operator.by_name("n0").usage.pods.values()
    of_sandbox = pod.profile._replace(is_plain=False)
    assert cluster.operator.usage.estimate(CPU, of_sandbox).learned == 0
    assert cluster.operator.usage.estimate(MEMORY, of_sandbox).learned == GIB


@with_each_kind_of_report
def test_memory_ceiling_leaves_room_for_the_requests_of_new_pods(reports):
    cluster = Cluster(ZERO, reports=reports)
    cluster.add(2, Resources(2000, 8 * GIB), uses=ZERO)
    cluster.report()

    assert len(fill(cluster.operator, AGENT)) == 4


@pytest.mark.parametrize(("has_ended", "expected"), [(False, 8), (True, 16)])
def test_memory_beyond_its_request_is_hidden_load_until_the_pod_ends(has_ended, expected):
    cluster = Cluster(ZERO)
    cluster.add(1, uses=Resources(100, 16 * GIB))
    cluster.report()
    if has_ended:
        cluster.end_all()

    assert len(fill(cluster.operator, some_requirements(100, 2 * GIB))) == expected
