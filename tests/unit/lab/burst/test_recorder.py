from typing import Any

import pytest

from sandberth.lab.burst.milestones import Milestones
from sandberth.lab.burst.readiness import Readiness
from sandberth.lab.burst.recorder import Recorder, SeenObject
from tests.unit.bench_builders import a_pod

READY = {"conditions": [{"type": "Ready", "status": "True"}]}


class Clock:
    """A fake clock whose time is set by the test."""

    now = 0.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def recorder(clock: Clock) -> Recorder:
    return Recorder(clock, Readiness())


def created(recorder: Recorder, name: str = "a", uid: str = "uid-a") -> Milestones:
    record = recorder.expect(name, 0.0)
    recorder.submitted(record)
    recorder.created(record, uid)
    return record


def an_object(name: str = "a", uid: str = "uid-a", status: Any = None) -> SeenObject:
    return SeenObject(uid, "here", name, 1, status)


def test_bench_records_when_it_first_sees_each_step_from_pod_creation_to_readiness(
    recorder: Recorder, clock: Clock
) -> None:
    record = created(recorder)
    for clock.now, pod in (
        (1.0, a_pod()),
        (2.0, a_pod(node="node-1")),
        (3.0, a_pod(node="node-1", running=True)),
        (9.0, a_pod(node="node-1", running=True)),
    ):
        recorder.pod_seen(pod)
    recorder.object_seen(an_object(status=READY))

    assert (record.pod_created, record.placed, record.running, record.ready) == (1.0, 2.0, 3.0, 9.0)
    assert (record.node, record.pods) == ("node-1", 1)
    assert recorder.ran == recorder.settled == 1


def test_bench_does_not_count_a_ready_object_as_started_until_its_pod_is_running(recorder: Recorder) -> None:
    record = created(recorder)

    recorder.object_seen(an_object(status=READY))
    assert recorder.ran == 0
    recorder.pod_seen(a_pod(running=True))
    assert recorder.ran == 1
    assert recorder.has_run(record)


def test_bench_counts_an_object_as_started_once_its_pod_runs_if_the_readiness_check_is_off(clock: Clock) -> None:
    recorder = Recorder(clock, None)
    record = created(recorder)

    recorder.pod_seen(a_pod(running=True))
    recorder.object_seen(an_object(status=READY))

    assert recorder.ran == 1
    assert record.ready is None


def test_bench_matches_a_pod_to_a_benchmarked_object_by_owner_uid_regardless_of_the_pod_name(
    recorder: Recorder,
) -> None:
    record = created(recorder)

    recorder.pod_seen(a_pod("other-name", owners=("uid-a",), node="node-2"))

    assert record.node == "node-2"


def test_bench_matches_a_pod_to_its_owner_even_if_it_sees_the_pod_before_the_create_response(
    recorder: Recorder, clock: Clock
) -> None:
    record = recorder.expect("a", 0.0)
    recorder.submitted(record)
    clock.now = 1.0
    recorder.pod_seen(a_pod("x", owners=("uid-a",), node="node-2"))
    clock.now = 2.0

    recorder.created(record, "uid-a")

    assert (record.placed, record.created) == (1.0, 2.0)


@pytest.mark.parametrize("name", ["a", "a-x7k2p", "a-5d8f-x7k2p"])
def test_bench_matches_a_pod_with_an_unknown_owner_to_a_benchmarked_object_by_name_prefix(
    recorder: Recorder, name: str
) -> None:
    record = created(recorder)
    created(recorder, "a-b", "uid-ab")

    recorder.pod_seen(a_pod(name, owners=("some-replicaset",), node="node-3"))

    assert record.node == "node-3"


def test_bench_prefers_the_longest_name_prefix_when_it_matches_a_pod_to_a_benchmarked_object(
    recorder: Recorder,
) -> None:
    short = created(recorder, "a", "1")
    long = created(recorder, "a-b", "2")

    recorder.pod_seen(a_pod("a-b-x"))

    assert (short.pods, long.pods) == (0, 1)


def test_bench_records_no_timings_for_pods_and_objects_that_it_did_not_create(recorder: Recorder) -> None:
    record = created(recorder)

    recorder.pod_seen(a_pod("stranger"))
    recorder.pod_gone(a_pod("stranger"))
    recorder.object_seen(an_object("stranger", "uid-s", READY))
    recorder.object_gone(an_object("stranger", "uid-s"))

    assert record.pod_created is None
    assert recorder.ran == 0


def test_bench_flags_two_simultaneous_pods_of_one_object_as_duplicates_but_not_two_successive_pods(
    recorder: Recorder,
) -> None:
    doubled = created(recorder, "a", "1")
    replaced = created(recorder, "b", "2")

    recorder.pod_seen(a_pod("a", "p1"))
    recorder.pod_seen(a_pod("a", "p2"))
    recorder.pod_seen(a_pod("b", "p3"))
    recorder.pod_gone(a_pod("b", "p3"))
    recorder.pod_seen(a_pod("b", "p4"))

    assert (doubled.doubled, doubled.pods) == (True, 2)
    assert (replaced.doubled, replaced.pods) == (False, 2)


def test_bench_records_an_object_as_gone_once_both_it_and_its_pod_are_deleted_in_either_order(
    recorder: Recorder, clock: Clock
) -> None:
    first = created(recorder, "a", "1")
    second = created(recorder, "b", "2")
    recorder.pod_seen(a_pod("a", "p1"))
    recorder.pod_seen(a_pod("b", "p2"))

    clock.now = 1.0
    recorder.object_gone(an_object("a", "1"))
    recorder.pod_gone(a_pod("b", "p2"))
    assert (first.gone, second.gone) == (None, None)
    clock.now = 2.0
    recorder.pod_gone(a_pod("a", "p1"))
    recorder.object_gone(an_object("b", "2"))

    assert (first.gone, second.gone) == (2.0, 2.0)
    assert recorder.counts["gone"] == 2


def test_bench_of_plain_pods_takes_the_readiness_and_deletion_times_from_the_pod_itself(clock: Clock) -> None:
    recorder = Recorder(clock, Readiness(), is_pod=True)
    record = created(recorder)

    recorder.pod_seen(a_pod(uid="uid-a", node="node-1", running=True, ready=True))
    assert recorder.ran == 1
    recorder.pod_gone(a_pod(uid="uid-a"))

    assert record.ready == record.gone == 0.0


def test_bench_stops_waiting_for_an_object_whose_create_was_rejected_and_does_not_count_it_as_started(
    recorder: Recorder,
) -> None:
    record = recorder.expect("a", 0.0)

    recorder.refused(record, "403 Forbidden")

    assert (recorder.settled, recorder.ran, record.error) == (1, 0, "403 Forbidden")


def test_bench_recorder_keeps_the_first_submission_time_if_a_create_is_retried(
    recorder: Recorder, clock: Clock
) -> None:
    record = recorder.expect("a", 0.0)
    recorder.submitted(record)
    clock.now = 5.0

    recorder.submitted(record)

    assert (record.submitted, record.tries) == (0.0, 2)


def test_bench_recorder_does_not_call_its_listener_for_a_pod_event_that_changes_nothing(
    recorder: Recorder,
) -> None:
    notified: list[str] = []
    recorder.listeners.append(lambda record: notified.append(record.name))
    created(recorder)

    recorder.pod_seen(a_pod(node="node-1"))
    recorder.pod_seen(a_pod(node="node-1"))

    # The listener is called once for each step: create sent, create answered, Pod seen, and Pod bound to a node.
    assert notified == ["a"] * 4


@pytest.mark.parametrize("response_first", [True, False])
def test_bench_records_a_warm_started_sandbox_as_running_from_the_moment_it_takes_over_its_warm_pod(
    recorder: Recorder, clock: Clock, response_first: bool
) -> None:
    recorder.pod_seen(a_pod("pool-1", owners=("pool",), running=True))
    clock.now = 1.0
    record = created(recorder, uid="uid-a" if response_first else "")

    clock.now = 2.0
    recorder.pod_seen(a_pod("pool-1", owners=("uid-a",), running=True))
    recorder.created(record, "uid-a")

    assert (record.warm, record.running, record.pods) == (True, 2.0, 1)


@pytest.mark.parametrize(
    ("order", "warm"), [("pod create status", True), ("create pod status", False), ("create status pod", False)]
)
def test_bench_matches_an_object_to_the_pod_that_its_status_names_in_any_order_of_watch_events(
    clock: Clock, order: str, warm: bool
) -> None:
    recorder = Recorder(clock, Readiness(), named_in_status=True)
    pod = a_pod("pool-x", owners=("between",), running=True)
    steps = {
        "pod": lambda: recorder.pod_seen(pod),
        "create": lambda: created(recorder),
        "status": lambda: recorder.object_seen(an_object(status={**READY, "sandbox": {"name": "pool-x"}})),
    }
    recorder.pod_seen(a_pod("pool-y", "pod-2", running=True))

    for step in order.split():
        clock.now += 1
        steps[step]()
    recorder.pod_gone(pod)

    record = recorder.records["a"]
    assert (recorder.ran, record.warm, record.pods, record.live_pods) == (1, warm, 1, set())
