"""Tests that a Sandbox's condition names the resource that it lacks under a quota, and at what price."""

import asyncio
import re
from collections import Counter
from itertools import cycle

import pytest

from sandberth.kube.api.errors import ApiError
from tests.support.virtualcluster import a_spec, virtual_cluster
from tests.support.virtualtime import in_virtual_time

BUSY = [f"busy-{number}" for number in range(3)]
LARGE = [f"large-{number}" for number in range(10)]


def reject_for(cluster, resources_of):
    """Let a quota reject every Pod for the resources that `resources_of` returns for its name."""
    admit = cluster.api.dry_run_pod

    async def reject(body):
        await admit(body)
        resources = resources_of(body["metadata"]["name"])
        one = ",".join(f"{resource}=1" for resource in resources)
        raise ApiError(403, "Forbidden", f"exceeded quota: q, requested: {one}, used: {one}, limited: {one}")

    cluster.api.dry_run_pod = reject


def count_writes(cluster):
    """Return a counter that follows the writes to each Sandbox from now on."""
    writes = Counter()

    def count(path, body, _deleted):
        if "/sandboxes/" in path:
            writes[body["metadata"]["name"]] += 1

    cluster.api.watchers.append(count)
    return writes


async def submit_both_sizes(cluster):
    """Submit a burst, so that the large Sandboxes arrive before any of their size has tried."""
    cluster.add_node("a")
    for name in BUSY:
        cluster.submit("team", name, a_spec(cpu="1"))
    await asyncio.sleep(5)
    cluster.submit("team", "busy-last", a_spec(cpu="1"))  # Its group tries again, and blocks others meanwhile.
    for name in LARGE:
        cluster.submit("team", name, a_spec(memory="1Gi"))


def named_by(cluster, names):
    return {re.search(r"requested: (\S+),", cluster.message_of("team", name))[1] for name in names}


@pytest.mark.parametrize("ahead", [["cpu"], ["cpu", "memory"]])
@pytest.mark.parametrize("restarts", [False, True])
@in_virtual_time
async def test_sandboxes_name_their_own_lack_instead_of_that_of_another_size_ahead(ahead, restarts):
    async with virtual_cluster() as cluster:
        reject_for(cluster, lambda name: ["memory"] if name in LARGE else ahead)
        await submit_both_sizes(cluster)
        writes = count_writes(cluster)
        await asyncio.sleep(2)
        if restarts:
            await cluster.restart()

        await asyncio.sleep(30)

        assert named_by(cluster, LARGE) == {"memory=1"}
        assert all("cpu" in each for each in named_by(cluster, BUSY))
        await asyncio.sleep(600)
        assert max(writes.values()) <= 2


@in_virtual_time
async def test_sandboxes_name_another_resource_after_the_quota_for_the_first_was_raised():
    lacking = ["cpu"]
    async with virtual_cluster() as cluster:
        reject_for(cluster, lambda _: lacking)
        await submit_both_sizes(cluster)
        await asyncio.sleep(120)

        lacking[:] = ["memory"]
        await asyncio.sleep(480)

        assert named_by(cluster, BUSY + LARGE) == {"memory=1"}


@pytest.mark.slow
@in_virtual_time
async def test_only_the_first_of_equal_sandboxes_is_rewritten_while_they_lack_two_resources_in_turn():
    in_turn = {name: cycle(["cpu", "memory"]) for name in (BUSY[0], LARGE[0])}
    async with virtual_cluster() as cluster:
        reject_for(cluster, lambda name: [next(in_turn[name]) if name in in_turn else "cpu"])
        await submit_both_sizes(cluster)
        await asyncio.sleep(60)
        writes = count_writes(cluster)

        await asyncio.sleep(1200)

        assert writes.keys() == in_turn.keys()
