"""Tests `shutdownPolicy: Delete`, and that renewing the shutdown time changes nothing else."""

import pytest

from sandberth.kube.api.errors import ApiError
from tests.builders import a_fleet, a_node
from tests.unit.fake_api import Bench

TOO_LARGE = {"cpu": "1", "memory": "500Ti"}


def until(year):
    return {"shutdownTime": f"{year}-01-01T00:00:00Z", "shutdownPolicy": "Delete"}


@pytest.mark.parametrize("state", ["Running", "Succeeded", "waiting", "suspended"])
async def test_shutdown_policy_delete_sets_a_timer_and_deletes_once_in_every_state(state):
    bench = Bench()
    spec = {"waiting": {"resources": TOO_LARGE}, "suspended": {"suspended": True}}.get(state, {})
    uid = bench.apply(lifetime=until(2098), **spec)
    await bench.step(uid)
    if not spec:
        bench.pod_becomes(phase=state)
    await bench.step(uid, 2)
    assert uid in bench.reconciler.queue._timers
    bench.api.calls.clear()

    bench.state.wall_s = lambda: 5e9
    await bench.step(uid, 3)

    assert bench.api.verbs() == ["delete sandbox"]


async def test_renewed_sandbox_is_not_deleted_on_the_basis_of_a_stale_cache():
    bench = Bench()
    uid = bench.apply(lifetime=until(2098))
    await bench.step(uid)
    stale = int(bench.sandbox()["metadata"]["resourceVersion"])
    bench.edit(lifetime=until(2200), is_seen=False)
    bench.api.calls.clear()

    bench.state.wall_s = lambda: 5e9
    await bench.step(uid, 3)

    assert bench.api.verbs() == ["delete sandbox", "status"]
    assert bench.api.calls[0][1]["resourceVersion"] == stale
    assert bench.status()["phase"] == "Starting"


@pytest.mark.parametrize(("change", "verb"), [({"lifetime": until(2099)}, "status"), ({"image": "new"}, "delete")])
async def test_new_leader_keeps_the_pod_after_a_renewal_and_replaces_it_after_a_spec_change(change, verb):
    bench = Bench()
    uid = bench.apply(lifetime=until(2098))
    await bench.reconciler.reconcile(uid)
    bench.reconciler.memories.clear()

    bench.edit(**change)
    await bench.step(uid)

    assert bench.api.verbs() == ["create", verb]


@pytest.mark.parametrize(("change", "creates"), [({"lifetime": until(2099)}, 1), ({"image": "new"}, 2)])
async def test_spec_change_ends_a_backoff_but_a_renewal_does_not(change, creates):
    bench = Bench()
    bench.api.refusals = [ApiError(403, "Forbidden", "exceeded quota: q")]
    uid = bench.apply()
    await bench.step(uid)

    bench.edit(**change)
    await bench.step(uid)

    assert bench.api.verbs().count("create") == creates
    assert bench.status()["conditions"][0]["observedGeneration"] == 2


@pytest.mark.parametrize("cpu", ["1", "2"], ids=["same size", "other size"])
async def test_renewals_and_their_write_conflicts_keep_the_order_of_waiting_sandboxes(cpu):
    node = a_node()
    bench = Bench(a_fleet(node))
    whole = {"cpu": "1", "memory": str(node.allocatable.memory_bytes)}
    await bench.step(bench.apply(resources=whole))
    first, second = bench.apply("first", resources=whole), bench.apply("second", resources=whole | {"cpu": cpu})
    await bench.step(first)
    await bench.step(second)
    for _ in range(2):
        bench.edit("first", lifetime=until(2098))
        bench.edit("first", lifetime=until(2099), is_seen=False)
        await bench.step(first)

    bench.pod_goes()
    bench.reconciler.waits.retry_without_node()
    bench.edit("second", lifetime=until(2099))
    await bench.step(second)
    bench.reconciler.waits.for_node.wake()
    bench.reconciler.waits.retry_without_node()
    await bench.step(first)

    assert bench.status("first")["phase"] == "Starting"
    assert (bench.status("second")["phase"], bench.status("second")["observedGeneration"]) == ("Pending", 2)
