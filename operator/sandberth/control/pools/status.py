"""Builds and writes the status of a pool, at most once a second."""

from sandberth.control.cache.cluster import State
from sandberth.control.cache.warmpods import CachedPool
from sandberth.control.pools.inventory import Inventory, problem_of
from sandberth.control.pools.notes import PoolNotes, Problem
from sandberth.kube import names
from sandberth.kube.names import PoolReason
from sandberth.kube.resources.objects import next_condition, utc
from sandberth.kube.resources.sandboxpool import PoolStatus, SandboxPool, UnreadablePool

WRITE_INTERVAL_SECONDS = 1.0
_MAX_MESSAGE_LENGTH = 1024


async def write_status(
    state: State,
    pool: SandboxPool | UnreadablePool,
    notes: PoolNotes,
    inventory: Inventory,
    cached: CachedPool | None,
) -> float | None:
    """Write the status if it differs. Return the seconds to wait if it is too early for that."""
    hits = cached.hits if cached else 0
    misses = cached.misses if cached else 0
    old = pool.status
    generation = pool.metadata.generation
    reason, message = _summary(notes, inventory)
    condition = next_condition(
        next(iter(old.conditions), None),
        "Ready",
        reason == PoolReason.FULL,
        reason,
        utc(state.wall_s()),
        message=message[:_MAX_MESSAGE_LENGTH],
        generation=generation,
    )
    new = PoolStatus(
        ready=len(inventory.ready) + len(inventory.outdated) + len(inventory.unclaimable),
        starting=len(inventory.starting),
        outdated=len(inventory.outdated),
        used=len(state.warm.used.get((pool.metadata.namespace, pool.name), ())),
        hits=old.hits + hits,
        misses=old.misses + misses,
        last_miss=cached.last_miss if cached and misses else old.last_miss,
        last_slot=max(notes.last_slot, old.last_slot),
        selector=f"{names.POOL_LABEL}={pool.name},{names.WARM_LABEL}",
        observed_generation=generation,
        conditions=(condition,),
    ).to_api()
    if new == old.to_api():
        return None
    left = notes.status_written_s + WRITE_INTERVAL_SECONDS - state.now_s()
    if left > 0:
        return left
    notes.status_written_s = state.now_s()
    state.stores.observe_pool(await state.api.patch_pool_status(pool, new))
    if cached is not None:
        cached.hits -= hits
        cached.misses -= misses
    return None


def _summary(notes: PoolNotes, inventory: Inventory) -> Problem:
    if notes.backoff.problem is not None and notes.backoff.problem.reason == PoolReason.INVALID_TEMPLATE:
        return notes.backoff.problem
    if len(inventory.ready) >= inventory.wanted:
        return Problem(PoolReason.FULL, "")
    problems = (f"Pod {pod.name}: {problem}" for pod in inventory.starting if (problem := problem_of(pod)))
    if failure := next(problems, notes.backoff.pod_failure):
        return Problem(PoolReason.PODS_FAILING, failure)
    if notes.backoff.problem is not None:
        return notes.backoff.problem
    if inventory.outdated:
        return Problem(PoolReason.REPLACING, "Pods of an earlier template, or older than maxAge, are being replaced")
    return Problem(PoolReason.FILLING, "")
