"""Tests the status writer's rules one by one. `test_node_status_writer.py` has what they add up to in a cluster."""

import asyncio
import logging
from collections import Counter
from contextlib import asynccontextmanager
from itertools import pairwise

import pytest

from sandberth.control.cache.cluster import State
from sandberth.control.nodes.rounds import Round
from sandberth.control.nodes.statuswriter import NodeStatusWriter
from sandberth.control.settings import Settings
from sandberth.control.telemetry.metrics import Metrics
from sandberth.kube.api.errors import ApiError, Unreachable
from tests.support.builders import GIB, a_fleet, a_node, a_pod, a_report, a_size, hold, some_requests
from tests.support.events import posted_events
from tests.support.virtualcluster import now_s
from tests.support.virtualtime import in_virtual_time
from tests.unit.control.nodes.node_harness import remembered_by

TICK_SECONDS = 0.25
FAILURE = ApiError(500, "InternalError", "etcd is slow")


class Writes:
    """A status writer that records its writes. The UIDs of its nodes are `uid-0`, `uid-1` and so on."""

    def __init__(self, nodes):
        self.uids = [f"uid-{number}" for number in range(nodes)]
        self.fleet = a_fleet(*(a_node(uid.replace("uid", "node"), uid=uid) for uid in self.uids), reported=False)
        self.state = State(Settings(), None, Metrics(), fleet=self.fleet, now_s=now_s)
        self.writer = NodeStatusWriter(self.state, self)
        self.written = []
        self.written_s = []
        self.has_changed = True
        self.errors = []
        self.write_seconds = 0

    async def write_status(self, node, _now):
        self.written.append(node.facts.uid)
        self.written_s.append(now_s())
        await asyncio.sleep(self.write_seconds)
        if self.errors:
            raise self.errors.pop(0)
        return self.has_changed

    async def during(self, seconds):
        """Return the nodes that are written from now on."""
        self.written = []
        self.written_s = []
        await asyncio.sleep(seconds)
        return self.written

    def touch(self, uids):
        for uid in uids:
            self.writer.mark_pod_changed(uid, is_added_or_removed=False)

    def add_pods(self, count):
        for _ in range(count):
            self.writer.mark_pod_changed("uid-0", is_added_or_removed=True)

    def fill(self, node_name="node-0"):
        hold(self.fleet, node_name, pod_uid="large", nominal=a_size(memory_bytes=32 * GIB))


@asynccontextmanager
async def writing(nodes=1):
    """Yield between two ticks, once each node has been written."""
    writes = Writes(nodes)
    for uid in writes.uids:
        writes.writer.mark_changed(uid)
    async with asyncio.TaskGroup() as tasks:
        running = tasks.create_task(writes.writer.run())
        await asyncio.sleep(TICK_SECONDS / 2)
        yield writes
        running.cancel()


@pytest.fixture
def _no_rounds(monkeypatch):
    monkeypatch.setattr(Round, "take_due", lambda *_: [])


without_rounds = pytest.mark.usefixtures("_no_rounds")


@without_rounds
@in_virtual_time
async def test_views_are_written_four_at_a_time_and_those_with_the_latest_pod_change_first():
    async with writing(7) as writes:
        writes.touch(["uid-0", "uid-1", "uid-2", "uid-3", "uid-4", "uid-0"])
        writes.writer.mark_reported("uid-5")

        assert await writes.during(TICK_SECONDS) == ["uid-0", "uid-4", "uid-3", "uid-2"]
        assert await writes.during(TICK_SECONDS) == ["uid-1", "uid-5"]
        assert await writes.during(5) == []


@without_rounds
@in_virtual_time
async def test_view_that_has_not_changed_takes_no_other_views_turn():
    async with writing(9) as writes:
        writes.has_changed = False
        writes.touch(writes.uids)

        assert len(await writes.during(TICK_SECONDS)) == 9


@pytest.mark.parametrize(("pods", "affordable"), [(26, 4), (27, 3), (29, 1), (30, 0), (100, 0)])
@without_rounds
@in_virtual_time
async def test_pods_that_come_or_go_and_writes_share_a_budget_of_thirty(pods, affordable):
    async with writing(9) as writes:
        await asyncio.sleep(5)  # Resting saves up no more.
        writes.add_pods(pods)
        writes.touch(writes.uids)

        assert len(await writes.during(3 * TICK_SECONDS)) == affordable


@without_rounds
@in_virtual_time
async def test_used_up_budget_allows_a_write_each_second_and_views_catch_up_after_two_quiet_seconds():
    async with writing(9) as writes:
        writes.add_pods(100)
        writes.touch(writes.uids)

        per_tick = [len(await writes.during(TICK_SECONDS)) for _ in range(13)]

    assert per_tick == [0, 0, 0, 1, 0, 0, 0, 1, 0, 0, 0, 4, 3]


@without_rounds
@in_virtual_time
async def test_changes_of_existing_pods_cost_no_budget():
    async with writing() as writes:
        writes.touch(["uid-0"] * 100)

        assert await writes.during(TICK_SECONDS) == ["uid-0"]


@without_rounds
@in_virtual_time
async def test_condition_that_a_report_changes_is_written_without_any_budget():
    async with writing(3) as writes:
        writes.add_pods(100)
        writes.fleet.accept_report(a_report("uid-1"), now_s())
        writes.writer.mark_reported("uid-1")
        writes.writer.mark_reported("uid-2")

        assert await writes.during(TICK_SECONDS) == ["uid-1"]


@without_rounds
@in_virtual_time
async def test_condition_that_returns_right_after_a_write_is_written_again_at_once():
    async with writing() as writes:
        writes.fill()
        writes.writer.mark_changed("uid-0")
        await asyncio.sleep(TICK_SECONDS)

        writes.fleet.ledger.pod_ended("large", None, "node-0")
        writes.add_pods(100)

        assert await writes.during(TICK_SECONDS) == ["uid-0"]


@without_rounds
@in_virtual_time
async def test_view_is_written_again_while_a_create_is_unanswered():
    async with writing() as writes:
        writes.fleet.ledger.reserve("box.1", "uid-0", a_size(), some_requests(a_size()))
        writes.writer.mark_changed("uid-0")
        assert len(await writes.during(10)) >= 10 / TICK_SECONDS

        writes.fleet.ledger.release("box.1")

        assert await writes.during(TICK_SECONDS) == ["uid-0"]
        assert await writes.during(5) == []


@without_rounds
@in_virtual_time
async def test_urgent_writes_go_out_eight_at_a_time_and_once_each():
    async with writing(20) as writes:
        writes.write_seconds = 1
        for uid in writes.uids:
            writes.writer.mark_changed(uid)

        assert sorted(await writes.during(5)) == sorted(writes.uids)
        assert list(Counter(round(at_s) for at_s in writes.written_s).values()) == [8, 8, 4]


@in_virtual_time
async def test_each_node_is_checked_every_ten_seconds_and_written_every_55_whatever_the_budget():
    async with writing() as writes:
        writes.writer._spend_budget = lambda: None
        writes.writer._budget = -1000
        await writes.during(170)
        without_budget = writes.written_s

    async with writing() as writes:
        await writes.during(30)
        with_budget = writes.written_s

    assert [later - earlier for earlier, later in pairwise(without_budget)] == pytest.approx([55, 55], abs=0.3)
    assert [later - earlier for earlier, later in pairwise(with_budget)] == pytest.approx([10, 10], abs=0.3)


@pytest.mark.parametrize("error", [FAILURE, Unreachable("PATCH", "/", TimeoutError())])
@without_rounds
@in_virtual_time
async def test_failed_write_is_logged_and_repeated_once_however_many_pods_change(error, caplog):
    caplog.set_level(logging.INFO)
    async with writing() as writes:
        writes.errors = [error] * 100
        writes.touch(["uid-0"])
        assert await writes.during(1) == ["uid-0"] * 2

        writes.touch(["uid-0"])
        assert await writes.during(1) == []

    assert caplog.messages == [f"The status of NodeCapacity node-0 was not written: {error}"] * 2


@without_rounds
@in_virtual_time
async def test_write_is_repeated_after_each_conflict_without_a_line_in_the_log(caplog):
    caplog.set_level(logging.INFO)
    async with writing() as writes:
        writes.errors = [ApiError(409, "Conflict", "the reporter has written")] * 3
        writes.writer.mark_changed("uid-0")

        assert await writes.during(5) == ["uid-0"] * 4

    assert caplog.messages == []


@without_rounds
@in_virtual_time
async def test_failed_writes_take_their_turn_like_others():
    async with writing(9) as writes:
        writes.errors = [FAILURE] * 100
        writes.touch(writes.uids)

        assert len(await writes.during(TICK_SECONDS)) == 4


@without_rounds
@in_virtual_time
async def test_nodes_that_are_deleted_before_their_write_are_skipped_and_forgotten():
    async with writing(6) as writes:
        writes.touch(writes.uids)
        for uid in writes.uids[1:]:
            writes.fleet.forget_node(uid)

        assert await writes.during(TICK_SECONDS) == ["uid-0"]
        assert "uid-1" not in remembered_by(writes.writer)


@in_virtual_time
async def test_forgotten_node_leaves_nothing_behind():
    async with writing() as writes:
        writes.fleet.starts.set_failing(writes.fleet.nodes["uid-0"].health, ["red"], "no address", now_s())
        writes.errors = [FAILURE] * 100
        writes.touch(["uid-0"])
        await asyncio.sleep(1)
        writes.touch(["uid-0"])
        writes.writer._urgent.add("uid-0")

        writes.writer.forget("uid-0")

        assert "uid-0" not in remembered_by(writes.writer)


def leave_a_zombie(fleet, node):
    for sequence in range(1, 4):
        fleet.accept_report(a_report(node.facts.uid, sequence, sandboxes={"gone.1": a_size()}), now_s())


def fail_starts(fleet, node):
    fleet.starts.set_failing(node.health, ["red"], "no address", now_s())


def lose_contact(fleet, node):
    name = node.facts.name
    fleet.ledger.pod_observed(a_pod(f"{name}.1", pod_uid=name, node_name=name))
    fleet.observe_node(a_node(name, uid=node.facts.uid, ready=False))


@pytest.mark.parametrize(
    ("damage", "reason", "message"),
    [
        (
            leave_a_zombie,
            "Zombies",
            "still runs 1 sandboxes whose Pods are gone, as after a force-delete; only its report shows them",
        ),
        (fail_starts, "StartsFailing", "Pods that start elsewhere fail here, so it gets only an occasional try"),
        (lose_contact, "NodeUnreachable", "it is not ready, so 1 Sandbox there is unreachable"),
    ],
)
@in_virtual_time
async def test_each_node_with_a_problem_gets_an_event_as_the_rate_limit_allows(damage, reason, message):
    async with writing(12) as writes:
        for uid in writes.uids[:11]:
            damage(writes.fleet, writes.fleet.nodes[uid])
            writes.writer.mark_changed(uid)
        await asyncio.sleep(1)
        first = await posted_events(writes.state)
        await asyncio.sleep(20)
        later = await posted_events(writes.state)

    assert (len(first), len(later)) == (10, 1)
    assert first[0]["involvedObject"] == {"apiVersion": "v1", "kind": "Node", "name": "node-0", "uid": "uid-0"}
    assert {(event["metadata"]["namespace"], event["reason"]) for event in first + later} == {("default", reason)}
    assert later[0]["message"].startswith(message)
    assert "dropped" not in later[0]["message"]


@without_rounds
@in_virtual_time
async def test_problem_of_a_node_is_logged(caplog):
    async with writing() as writes:
        lose_contact(writes.fleet, writes.fleet.nodes["uid-0"])
        writes.writer.mark_changed("uid-0")
        await asyncio.sleep(1)

    assert "Node node-0: it is not ready" in caplog.text
