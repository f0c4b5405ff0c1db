"""Tests when a Sandbox with a list of hosts counts as interrupted."""

import asyncio

import msgspec
import pytest

from sandberth.control.cache.gateway import MAX_FORMER_REPLICAS
from sandberth.control.network.replicas import FIRST_DIAL_SECONDS, REDIAL_SECONDS
from sandberth.gateway.callers import Callers
from sandberth.gateway.following import Follower
from sandberth.kube.gatewayfeed import (
    Report,
    Update,
    line_of,
)
from sandberth.kube.resources.sandbox import GatewayStatus
from tests.support.hostlists import BOX, FIRST, SECOND, THIRD, World, entry, led_world


@pytest.fixture
def world():
    return led_world()


def test_replica_that_dials_again_in_time_gets_all_lists_and_interrupts_nobody(world):
    old = world.links[FIRST]
    world.lists.disconnect(old)
    world.wait(REDIAL_SECONDS - 1)
    world.connect(FIRST)
    world.wait(FIRST_DIAL_SECONDS)

    assert not world.lists.is_current(old)
    assert (world.exchange(FIRST), world.status().interruption) == ({BOX: entry("a.test")}, None)


def test_disconnected_replica_is_lost_at_once_when_its_pod_is_gone(world):
    world.lists.disconnect(world.links[FIRST])
    world.remove_pod(FIRST)
    world.start("later", "10.0.0.2")
    world.exchange(SECOND)
    world.wait(FIRST_DIAL_SECONDS)

    assert "lost a replica" in world.status().interruption
    assert world.status("later") == GatewayStatus(allowed_hosts=("a.test",))


def test_restart_of_a_replica_interrupts_the_running_and_just_ended_sandboxes(world):
    world.start("long-ended", "10.0.0.2")
    world.start("just-ended", "10.0.0.3")
    world.pod("long-ended", "10.0.0.2", phase="Failed")
    world.exchange_all()
    world.pod("just-ended", "10.0.0.3", phase="Failed")

    world.connect(FIRST, has_crashed=True)

    interruptions = [world.status(uid).interruption for uid in ("box", "just-ended", "long-ended")]
    assert interruptions == [*["a replica of the gateway has restarted"] * 2, None]


def test_replica_that_stops_in_order_interrupts_only_its_connected_sandboxes(world):
    world.start("other", "10.0.0.2")
    world.replica(FIRST, deleting=True)
    world.exchange(FIRST, busy=["other", "unknown"])
    world.lists.disconnect(world.links[FIRST])
    world.wait(FIRST_DIAL_SECONDS)

    assert world.status().interruption is None
    assert "has stopped" in world.status("other").interruption


def test_stopping_replica_that_dials_again_in_time_interrupts_nobody(world):
    world.replica(FIRST, deleting=True)
    world.exchange(FIRST, busy=["box"])
    world.lists.disconnect(world.links[FIRST])
    world.sandbox(request="1")
    world.exchange(SECOND)
    assert world.status().request is None

    world.connect(FIRST, busy=[])
    world.lists.disconnect(world.links[FIRST])
    world.remove_pod(FIRST)

    assert (world.status().request, world.status().interruption) == ("1", None)


def test_connected_replicas_of_which_none_is_ready_interrupt(world):
    world.replica(FIRST, ready=False)
    assert world.status().interruption is None

    world.replica(SECOND, ready=False)

    assert "lost a replica" in world.status().interruption


def test_replica_must_repeat_its_crash_until_the_interruptions_are_stored(world):
    world.start("ending", "10.0.0.3")
    world.connect(FIRST, has_crashed=True)
    world.start("later", "10.0.0.2")
    world.pod("ending", "10.0.0.3", deleting=True)
    world.exchange(FIRST, has_crashed=True)
    world.wait(1)
    assert world.lists.next_update(world.links[FIRST]).has_unstored_interruptions

    world.sandbox(status={"gateway": world.status().to_api()})
    world.wait(1)

    assert not world.lists.next_update(world.links[FIRST]).has_unstored_interruptions
    assert world.status("later").interruption is None


async def test_replica_repeats_its_crash_until_the_operator_has_stored_it():
    crashes = asyncio.Queue()
    answers = iter([True, False, False])

    async def answer_once(reader, writer):
        crashes.put_nowait(msgspec.json.decode(await reader.readline(), type=Report).has_crashed)
        writer.write(line_of(Update({}, has_unstored_interruptions=next(answers, False))))
        await reader.readline()
        writer.close()

    async with await asyncio.start_server(answer_once, "127.0.0.1", 0) as server:
        follower = Follower(Callers(), has_crashed=True)
        following = asyncio.create_task(follower.follow(*server.sockets[0].getsockname()))
        reported = [await crashes.get() for _ in range(3)]
        following.cancel()

    assert reported == [True, True, False]


def test_loss_of_the_last_replica_interrupts_all_and_those_that_start_later(world):
    for address in (FIRST, SECOND):
        world.exchange(address, busy=[])
        world.lists.disconnect(world.links[address])
        world.remove_pod(address)
    assert "lost a replica" in world.status().interruption

    world.start("later", "10.0.0.2")
    world.wait(FIRST_DIAL_SECONDS)

    assert "lost a replica" in world.status("later").interruption


def test_new_leader_that_finds_no_replica_interrupts_even_if_one_starts_soon():
    world = World(replicas=())
    world.start()
    world.lead()

    world.replica(FIRST)

    assert "lost a replica" in world.status().interruption


def test_new_leader_interrupts_if_a_replica_does_not_dial():
    world = World()
    world.start()
    world.lead(FIRST)
    world.wait(FIRST_DIAL_SECONDS - 1)
    assert world.status().interruption is None

    world.wait(1)

    assert "lost a replica" in world.status().interruption


def test_new_leader_confirms_nothing_before_a_replica_that_crashed_during_the_outage_has_dialled():
    world = World()
    world.start(request="1")
    world.replica(SECOND, ready=False, ran=True)
    world.lead(FIRST)
    world.exchange(FIRST)
    assert world.status().request is None

    world.wait(FIRST_DIAL_SECONDS)

    assert (world.status().request, world.status().interruption) == ("1", "the gateway has lost a replica")


@pytest.mark.parametrize(
    "remains", [None, {"phase": "Failed"}, {"phase": "Succeeded", "restarts": 1}, {"deleting": True, "ready": False}]
)
def test_replica_that_is_lost_between_two_leaders_interrupts_before_anything_is_confirmed(world, remains):
    peers = world.peers()
    if remains is None:
        world.remove_pod(SECOND)
    else:
        world.replica(SECOND, **remains)
    world.sandbox(request="1")

    world.lead().connect(FIRST, peers=peers)
    world.exchange(FIRST)
    assert world.status().request is None
    world.wait(FIRST_DIAL_SECONDS)

    assert (world.status().request, world.status().interruption) == ("1", "the gateway has lost a replica")


@pytest.mark.parametrize("has_noticed", [True, False])
def test_loss_that_a_leader_has_not_stored_is_recorded_by_the_next(world, has_noticed):
    world.remove_pod(SECOND)
    if has_noticed:
        world.lists.disconnect(world.links[SECOND])
    peers = world.peers()

    world.lead().connect(FIRST, peers=peers)
    world.wait(1)

    assert "lost a replica" in world.status().interruption


def test_loss_that_is_stored_interrupts_no_later_sandbox_under_any_leader(world):
    world.remove_pod(SECOND)
    world.lists.disconnect(world.links[SECOND])
    world.start("later", "10.0.0.2")
    world.exchange(FIRST, peers=world.peers())
    world.sandbox(status={"gateway": world.status().to_api()})
    world.wait(1)
    assert world.status("later").interruption is None
    peers = world.peers()

    world.lead().connect(FIRST, peers=peers)
    world.wait(FIRST_DIAL_SECONDS)

    assert world.status("later").interruption is None


@pytest.mark.parametrize("steps_under_first_leader", range(5))
@pytest.mark.parametrize("steps_without_leader", range(5))
def test_rollout_interrupts_nobody_wherever_the_leader_changes(world, steps_under_first_leader, steps_without_leader):
    def report_idle():
        if SECOND in world.links:
            world.exchange(SECOND, busy=[])
            world.lists.disconnect(world.links[SECOND])

    world.replica(THIRD)
    world.connect(THIRD)
    steps = [
        lambda: world.replica(SECOND, deleting=True),
        report_idle,
        lambda: world.replica(SECOND, deleting=True, phase="Succeeded"),
        lambda: world.remove_pod(SECOND),
    ]
    leader_ends = steps_under_first_leader
    leader_begins = leader_ends + steps_without_leader

    for step in steps[:leader_ends]:
        step()
    peers = world.peers()
    world.links.clear()
    for step in steps[leader_ends:leader_begins]:
        step()
    world.lead()
    is_second_running = leader_begins <= steps.index(report_idle)
    for address in (FIRST, SECOND, THIRD) if is_second_running else (FIRST, THIRD):
        world.connect(address, peers=peers)
    for step in steps[leader_begins:]:
        step()
    world.wait(FIRST_DIAL_SECONDS)

    assert world.status().interruption is None


def test_peers_that_a_replica_repeats_late_interrupt_nobody_and_take_bounded_memory(world):
    for number in range(MAX_FORMER_REPLICAS + 5):
        address = f"10.2.{number // 250}.{number % 250}"
        world.replica(address)
        world.connect(address)
        peers = world.peers()
        world.stop_in_order(address)
        world.exchange(FIRST, peers=peers)
    world.wait(FIRST_DIAL_SECONDS)

    assert world.status().interruption is None
    assert len(world.lists._links._former) == MAX_FORMER_REPLICAS


def test_overloaded_replica_interrupts_only_the_sandboxes_that_it_names(world):
    world.start("other", "10.0.0.2")

    world.exchange(FIRST, starved=["other"])

    assert world.status().interruption is None
    assert "overloaded" in world.status("other").interruption


def test_new_address_of_the_gateway_interrupts_running_pods_and_rules_out_warm_ones(world):
    pod = world.state.pod_of("box")
    assert not world.networks.is_unusable(pod)

    world.networks.gateway.record_lookup("10.96.0.54")

    assert world.networks.is_unusable(pod)
    assert "old address" in world.status().interruption
