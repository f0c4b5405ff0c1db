"""Tests what a backlog costs, and that it notices the inputs which only a real retry refreshes."""

import asyncio
from math import inf
from random import Random
from unittest import mock

import pytest

from sandberth.control.queue.limiter import Limiter
from sandberth.control.sandboxes.reconcile.work import Ticket
from sandberth.control.sandboxes.waiting import queues
from sandberth.control.sandboxes.waiting.order import group_key
from sandberth.core.placement.keeping import Need, Waiter
from sandberth.core.placement.keys import NamespaceKeys
from sandberth.core.usage.history import Estimate, UsageHistories
from sandberth.kube.api.paths import node_path
from tests.support.builders import some_requirements
from tests.support.seeds import FIRST_SEED
from tests.support.virtualcluster import a_spec, virtual_cluster
from tests.support.virtualtime import in_virtual_time
from tests.unit.fake_api import Harness


@pytest.fixture(autouse=True)
def without_safety_net(monkeypatch):
    monkeypatch.setattr(queues, "SAFETY_NET_PAUSE_SECONDS", inf)


@in_virtual_time
async def test_sandbox_returns_to_a_kubelet_that_kept_rejecting_it_as_soon_as_a_pod_ends_there():
    async with virtual_cluster() as cluster:
        api = cluster.api
        cluster.add_node("a")
        cluster.submit("team", "resident", a_spec())
        await asyncio.sleep(5)
        rejections = asyncio.Queue()

        def reject(path):
            status = {"phase": "Failed", "reason": "OutOfcpu", "message": "Pod was rejected: no CPU"}
            api.store(path, api.objects[path] | {"status": status})
            rejections.put_nowait(path)

        with mock.patch.object(api, "_start", reject):
            cluster.submit("team", "box", a_spec())
            for _ in range(5):
                await rejections.get()
        await asyncio.sleep(30)
        assert cluster.running() == {"resident"}

        cluster.delete("team", "resident")
        await asyncio.sleep(2)

        assert cluster.running() == {"box"}


@in_virtual_time
async def test_waiting_sandbox_notices_at_its_next_retry_that_admission_adds_a_toleration():
    async with virtual_cluster() as cluster:
        api = cluster.api
        cluster.add_node("small", memory="1Gi")
        cluster.add_node("tainted")
        path = node_path("tainted")
        api.store(path, api.objects[path] | {"spec": {"taints": [{"key": "team", "effect": "NoSchedule"}]}})
        cluster.submit("other", "resident", a_spec())
        cluster.submit("team", "box", a_spec(memory="4Gi"))
        await asyncio.sleep(70)
        dry_run = api.dry_run_pod

        async def add_toleration(body):
            pod = await dry_run(body)
            pod["spec"]["tolerations"] = [{"key": "team", "operator": "Exists"}]
            return pod

        api.dry_run_pod = add_toleration
        cluster.delete("other", "resident")
        await asyncio.sleep(2)

        assert cluster.running() == {"box"}


@in_virtual_time
async def test_message_of_a_sandbox_at_a_ceiling_follows_the_estimate():
    async with virtual_cluster() as cluster:
        cluster.shares["team"] = (0.1, 5 / 8)
        cluster.add_node("a")
        for name in ("first", "second"):
            cluster.submit("team", name, a_spec(limit="8Gi"))
        await asyncio.sleep(25)
        cluster.submit("team", "box", a_spec(limit="8Gi"))
        await asyncio.sleep(5)
        assert "about 5Gi" in cluster.message_of("team", "box")

        cluster.shares["team"] = (0.1, 7 / 8)
        await asyncio.sleep(200)

        assert "about 7Gi" in cluster.message_of("team", "box")


@in_virtual_time
async def test_message_stays_while_the_estimate_swings_across_a_step_of_its_rounding():
    async with virtual_cluster(best_of_k_cpu_ceiling=100) as cluster:
        cluster.add_node("a", cpu="2")
        cluster.shares["team"] = (0.6, 0.1)
        cluster.submit("team", "first", a_spec("2"))
        await asyncio.sleep(90)
        cluster.submit("team", "box", a_spec("2"))
        messages = set()

        for millicores in (1480, 1520, 1480):
            with mock.patch.object(UsageHistories, "estimate", return_value=Estimate(millicores, millicores)):
                await asyncio.sleep(20)
            messages.add(cluster.message_of("team", "box"))

        (message,) = messages
        assert "about 1.4 CPU" in message


@pytest.mark.slow
@in_virtual_time
async def test_placements_from_a_backlog_of_many_sizes_do_not_each_compare_all_who_wait():
    waiters = 200
    async with virtual_cluster() as cluster:
        for number in range(waiters):
            cluster.submit(f"team-{number % 21}", f"box-{number}", a_spec("4", f"{512 + number % 20}Mi", "4Gi"))
        await asyncio.sleep(5)

        with mock.patch.object(NamespaceKeys, "key_of", autospec=True, side_effect=NamespaceKeys.key_of) as key_of:
            for number in range(8):
                cluster.add_node(f"node-{number}", cpu="5")
            await asyncio.sleep(3)

        assert len(cluster.running()) == 40
        assert key_of.call_count < 5 * waiters


async def test_order_that_the_queue_keeps_between_decisions_is_never_outdated():
    rng = Random(FIRST_SEED)
    harness = Harness()
    harness.state.api.creates = Limiter(8)
    waits = harness.reconciler.waits
    backlog = waits.for_node.backlog
    node = harness.state.fleet.by_name("node-a")
    tickets = [Ticket(number, 0, str(number), f"team-{number % 5}") for number in range(20)]
    groups = [group_key(some_requirements(cpu), frozenset()) for cpu in (100, 200, 300)]
    changes = (
        lambda ticket: waits.for_node.add(ticket, rng.choice(groups)),
        waits.for_node.remove_placed,
        lambda ticket: harness.state.api.creates.adjust(ticket.namespace, 0, webhook_failure=rng.choice(["", "down"])),
        lambda ticket: waits.keeper.keep(Need(Waiter(ticket.uid, None, None, (), 0), node, fits_now=False)),
        lambda _: waits.keeper.review(),
        lambda _: setattr(waits.priorities, "_default", rng.randrange(2)),
    )
    for _ in range(1000):
        rng.choice(changes)(rng.choice(tickets))

        firsts = [
            min(backlog.position(each[0], group.key) for each in group.tickets.values())
            for group in backlog.groups.values()
        ]
        assert [head.position for head in backlog.heads()] == sorted(firsts)
