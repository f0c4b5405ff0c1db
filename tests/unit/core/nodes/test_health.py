"""Tests which failed starts count against a node, who avoids it, and how it comes back."""

from itertools import count, pairwise
from random import Random

import pytest

from sandberth.core.nodes.constraints import Rejection
from sandberth.core.nodes.health import PodStart
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.parameters import Parameters
from sandberth.core.resources import ZERO, Requests
from tests.support.builders import NOW_S, a_fleet, a_node
from tests.support.placing import place


class Cluster:
    """Three nodes, a to c. Each Pod is created after the one before."""

    def __init__(self):
        self.fleet = a_fleet(*map(a_node, "abc"))
        self.now_s = NOW_S
        self._numbers = count(1000)

    def pod(self, workload, namespace="team"):
        number = str(next(self._numbers))
        return PodStart(number, hash((workload, namespace)), namespace, number)

    def fails(self, node, pod):
        self.fleet.starts.count_failure(self.fleet.by_name(node).health, pod, "StartError", self.now_s)

    def starts(self, node, pod):
        self.fleet.starts.count_start(self.fleet.by_name(node).health, pod, self.now_s)

    def moves_from_a(self, times=2, namespace="team"):
        for workload in range(times):
            self.fails("a", self.pod(workload, namespace))
            self.starts("b", self.pod(workload, namespace))

    def failing(self):
        return [node.facts.name for node in self.fleet.nodes.values() if node.health.is_failing]

    def may_use_a(self, namespace="team"):
        """Place a Sandbox that prefers node a, and return whether it got it."""
        self.fleet.starts.review(self.now_s)
        wanted = Requirements(ZERO, Requests(), preferred_node="a", namespace=namespace)
        attempt_id = str(next(self._numbers))
        choice = place(self.fleet, attempt_id, wanted, parameters=Parameters(), rng=Random(1), now_s=self.now_s)
        self.fleet.ledger.release(attempt_id)
        assert choice.preferred or choice.preferred_rejection is Rejection.STARTS_FAILING
        return choice.preferred


@pytest.fixture
def cluster():
    return Cluster()


@pytest.mark.parametrize(("times", "failing"), [(1, []), (2, ["a"])])
def test_node_is_failing_once_two_pods_that_failed_there_have_started_elsewhere(cluster, times, failing):
    cluster.moves_from_a(times)

    assert cluster.failing() == failing


def test_failure_counts_if_a_pod_of_the_same_burst_had_started_before_it_was_reported(cluster):
    first, second, third = (cluster.pod("job") for _ in range(3))
    cluster.starts("b", third)

    cluster.fails("a", first)
    cluster.fails("a", second)

    assert cluster.failing() == ["a"]


def test_one_pod_that_fails_repeatedly_counts_once(cluster):
    pod = cluster.pod("job")
    for _ in range(5):
        cluster.fails("a", pod)
    cluster.starts("b", cluster.pod("job"))

    assert cluster.failing() == []


def test_workload_that_starts_nowhere_marks_no_node_although_others_start(cluster):
    for _ in range(50):
        cluster.fails("a", cluster.pod("typo"))
        cluster.starts("b", cluster.pod("good"))

    assert cluster.failing() == []


def test_outage_of_a_registry_marks_no_node_when_it_begins_or_ends(cluster):
    cluster.starts("a", cluster.pod("job"))
    for node in "abc" * 5:
        cluster.fails(node, cluster.pod("job"))
    assert cluster.failing() == []

    for node in "abc":
        cluster.starts(node, cluster.pod("job"))
        assert cluster.failing() == []


def test_failures_do_not_count_if_something_has_started_on_the_node_since(cluster):
    for _ in range(2):
        cluster.fails("a", cluster.pod("job"))
    cluster.starts("a", cluster.pod("other"))

    cluster.starts("b", cluster.pod("job"))

    assert cluster.failing() == []


def test_one_namespace_closes_a_node_only_to_itself_and_two_close_it_to_all(cluster):
    cluster.moves_from_a(50)
    assert (cluster.may_use_a("team"), cluster.may_use_a("other")) == (False, True)

    cluster.moves_from_a(1, "other")

    assert not cluster.may_use_a("third")


def test_failing_node_gets_single_tries_at_growing_intervals_until_a_pod_starts_there(cluster):
    cluster.moves_from_a()

    tries = [0]
    for second in range(1, 200):
        cluster.now_s += 1
        tries += [second for _ in range(3) if cluster.may_use_a()]
    assert [later - earlier for earlier, later in pairwise(tries)] == [10, 20, 40, 60, 60]

    cluster.starts("a", cluster.pod("any", "other"))
    assert (cluster.failing(), cluster.may_use_a(), cluster.may_use_a()) == ([], True, True)


def test_unused_failing_node_is_forgiven_after_a_quarter_of_an_hour(cluster):
    cluster.moves_from_a()
    cluster.fleet.starts.review(NOW_S + 899)
    assert cluster.failing() == ["a"]

    assert cluster.fleet.starts.review(NOW_S + 900) == {"uid-of-a"}
    assert cluster.failing() == []


def test_history_of_starts_does_not_grow_with_the_number_of_workloads(cluster):
    for workload in range(5000):
        cluster.fails("a", cluster.pod(workload))
        cluster.starts("b", cluster.pod(-workload - 10))

    assert len(cluster.fleet.starts._unconfirmed) == len(cluster.fleet.starts._newest) == 4096
