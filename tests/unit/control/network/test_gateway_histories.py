"""Tests how refusals, used names and answers to questions reach the status."""

from types import SimpleNamespace

import pytest

from sandberth.control.network.histories import MAX_REFUSAL_LENGTH
from sandberth.control.sandboxes.status.writer import StatusWriter
from sandberth.kube.gatewayfeed import (
    MAX_REFUSED,
    MAX_USED,
    OUT_OF_REACH,
    History,
)
from sandberth.kube.names import Phase
from sandberth.kube.resources.sandbox import GatewayStatus
from tests.support.hostlists import FIRST, SECOND, World, led_world


@pytest.fixture
def world():
    return led_world()


# --- refusals ---


def test_flood_of_refusals_causes_a_bounded_number_of_writes(world):
    for number in range(100):
        for address in (FIRST, SECOND):
            world.exchange(address, refused=[("box", f"{number}.test"), ("unknown", "x.test")])

    assert world.status().refused == tuple(f"{number}.test" for number in range(MAX_REFUSED))
    assert world.requeued == ["box"] * MAX_REFUSED


def noise(count=MAX_REFUSED):
    return [("box", f"{number}.test") for number in range(count)]


def test_flood_of_refusals_does_not_hide_the_first_listed_host_that_is_out_of_reach(world):
    world.sandbox(["A.test.", "*.b.test"])
    under_wildcard = [("box", f"{number}.b.test:443 {OUT_OF_REACH}") for number in range(20)]
    listed = [("box", f"a.test:{port} {OUT_OF_REACH}") for port in range(80, 100)]

    world.exchange(FIRST, refused=noise() + under_wildcard + listed)

    assert world.status().refused[MAX_REFUSED:] == (f"a.test:80 {OUT_OF_REACH}",)
    assert world.requeued == ["box"] * (MAX_REFUSED + 1)


def test_listed_host_that_is_out_of_reach_is_kept_if_its_refusal_crosses_a_change_of_the_list(world):
    world.sandbox([], request="1")

    world.exchange(FIRST, refused=[*noise(), ("box", f"a.test:443 {OUT_OF_REACH}")])

    assert world.status().refused[-1] == f"a.test:443 {OUT_OF_REACH}"


@pytest.mark.parametrize(("stored", "port"), [([], 443), ([f"a.test:80 {OUT_OF_REACH}"], 80)])
def test_new_leader_keeps_one_listed_host_that_is_out_of_reach_after_the_stored_refusals(stored, port):
    world = World()
    world.start(status={"gateway": {"refused": [message for _, message in noise()] + stored}})
    world.lead(FIRST, SECOND)

    world.exchange(FIRST, refused=[("box", "x.test"), ("box", f"a.test:443 {OUT_OF_REACH}")])

    assert world.status().refused[MAX_REFUSED:] == (f"a.test:{port} {OUT_OF_REACH}",)


def test_refusal_becomes_short_printable_text(world):
    world.exchange(FIRST, refused=[("box", "a\x1b[2J\n\u202e" + "b" * 1000)])

    assert world.status().refused == ("a?[2J??".ljust(MAX_REFUSAL_LENGTH, "b"),)


def test_refusal_reaches_a_sandbox_that_has_just_ended(world):
    world.pod(phase="Failed")
    world.sandbox(status={"phase": "Failed"})

    world.exchange(FIRST, refused=[("box", "x.test")])

    assert world.status(phase=Phase.FAILED).refused == ("x.test",)


@pytest.mark.parametrize("is_stored", [True, False])
async def test_late_status_is_followed_by_another_reconcile_only_if_the_crd_has_stored_it(world, is_stored):
    class Writer(StatusWriter):
        async def write(self, *_):
            if is_stored:
                world.sandbox(status={"gateway": world.status().to_api()})

    seen = world.state.stores.sandboxes.get("box")
    work = SimpleNamespace(uid="box", seen=seen, sandbox=seen.parse(), status=seen.parse().status)

    assert await Writer(world.state, None).write_late_gateway_status(work) is is_stored


# --- used names and questions ---


def used(*hosts):
    return {"box": History(used=list(hosts))}


def refused_at(*seconds):
    return {"box": History(refused={f"{each}.test": each for each in seconds})}


def test_flood_of_names_causes_a_bounded_status_and_a_bounded_number_of_writes(world):
    for number in range(1000):
        for address in (FIRST, SECOND):
            world.exchange(address, histories=used(f"n{number}.test") | {"unknown": History(used=["x.test"])})

    assert world.status().used == tuple(f"n{number}.test" for number in range(MAX_USED))
    assert world.status().used_is_truncated
    assert world.requeued == ["box"] * (MAX_USED + 1)


@pytest.mark.parametrize(("new", "is_truncated"), [(["n0.test", "new.test"], None), (["new.test", "more.test"], True)])
def test_new_leader_adds_names_to_the_stored_ones_up_to_the_bound(new, is_truncated):
    stored = [f"n{number}.test" for number in range(MAX_USED - 1)]
    world = World()
    world.start(status={"gateway": {"used": stored}})
    world.lead(FIRST, SECOND)

    world.exchange(FIRST, histories=used(*new))

    assert (world.status().used, world.status().used_is_truncated) == ((*stored, "new.test"), is_truncated)


def test_only_host_names_are_recorded_and_the_latest_refusals_are_printable(world):
    world.sandbox(question="1")

    world.exchange(FIRST, histories={"box": History(["a.test", "\x1b[2J.test", "$(id).test", "*"], {"a\n": 1})})
    world.exchange(SECOND)

    assert (world.status().used, world.status().last_refused) == (("a.test",), ("a?",))


def test_question_is_answered_with_the_latest_refusals_of_all_replicas_in_one_write(world):
    world.sandbox(question="1")
    assert world.lists.next_update(world.links[FIRST]).asked == ["box"]

    world.exchange(FIRST, histories=refused_at(*range(1, 21, 2)))
    assert (world.status(), world.requeued) == (GatewayStatus(allowed_hosts=("a.test",)), [])
    assert world.lists.next_update(world.links[FIRST]).asked == []

    world.exchange(SECOND, histories=refused_at(*range(0, 20, 2)))
    assert (world.status().question, world.requeued) == ("1", ["box"])
    assert world.status().last_refused == tuple(f"{number}.test" for number in range(10, 20))


def test_refusals_after_an_answer_cause_no_write(world):
    world.sandbox(question="1")
    world.exchange(FIRST, histories=refused_at(1))
    world.exchange(SECOND)
    answer = world.status()
    world.sandbox(question="1", status={"gateway": answer.to_api()})

    world.exchange(FIRST, histories=refused_at(2))

    assert (world.status(), world.requeued) == (answer, ["box"])


def test_replica_that_dials_again_is_asked_again(world):
    world.sandbox(question="1")
    world.lists.next_update(world.links[FIRST])
    world.exchange(SECOND)

    world.connect(FIRST)

    assert world.status().question is None
    assert world.lists.next_update(world.links[FIRST]).asked == ["box"]


@pytest.mark.parametrize("phase", [Phase.FAILED, Phase.PENDING])
def test_new_leader_answers_the_open_question_of_a_sandbox_without_a_pod_and_confirms_no_list(phase):
    world = World()
    stored = {"question": "1", "lastRefused": ["old.test", "1.test"]}
    world.sandbox(question="2", request="9", status={"phase": phase.value, "gateway": stored})
    world.sandbox(uid="answered", question="1", status={"phase": phase.value, "gateway": stored})
    world.lead(FIRST, SECOND)
    assert world.lists.next_update(world.links[FIRST]).asked == ["box"]

    world.exchange(FIRST, histories=refused_at(1, 2))
    world.exchange(SECOND)

    assert world.status(phase=phase) == GatewayStatus(question="2", last_refused=("old.test", "1.test", "2.test"))


def test_question_of_an_ended_sandbox_does_not_give_it_a_later_interruption(world):
    world.pod(phase="Failed")
    world.exchange_all()
    world.sandbox(question="1", status={"phase": "Failed"})

    world.exchange(FIRST, has_crashed=True)
    world.exchange(SECOND)

    assert (world.status(phase=Phase.FAILED).question, world.status(phase=Phase.FAILED).interruption) == ("1", None)
