"""Builds and writes the status of a pool, at most once a second."""

from sandberth.control.cache.cluster import State
from sandberth.control.cache.warmpods import CachedPool
from sandberth.control.pools.inventory import Inventory, problem_of
from sandberth.control.pools.notes import PoolNotes, PoolProblem
from sandberth.control.pools.probation import churning_problem
from sandberth.kube import names
from sandberth.kube.names import PlacedReason, PoolReason
from sandberth.kube.resources.objects import next_condition, utc
from sandberth.kube.resources.pods import PodFacts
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
    new_hits = cached.hits if cached else 0
    new_misses = cached.misses if cached else 0
    old = pool.status
    generation = pool.metadata.generation
    reason, message = _summary(notes, inventory)
    old_condition = old.conditions[0] if old.conditions else None
    is_full = reason == PoolReason.FULL
    condition = next_condition(
        old_condition,
        "Ready",
        is_full,
        reason,
        utc(state.wall_s()),
        message=message[:_MAX_MESSAGE_LENGTH],
        generation=generation,
    )
    used_pods = state.warm.used.get((pool.metadata.namespace, pool.name), ())
    new = PoolStatus(
        ready=len(inventory.ready) + len(inventory.outdated) + len(inventory.unclaimable),
        starting=len(inventory.starting),
        outdated=len(inventory.outdated),
        used=len(used_pods),
        hits=old.hits + new_hits,
        misses=old.misses + new_misses,
        last_miss=cached.last_miss if cached and new_misses else old.last_miss,
        last_slot=max(notes.last_slot, old.last_slot),
        selector=f"{names.POOL_LABEL}={pool.name},{names.WARM_LABEL}",
        observed_generation=generation,
        conditions=(condition,),
    ).to_api()
    stored = old.to_api()
    if notes.backoff.rejections:
        # Each create that a full quota rejects uses up a slot. No Pod has that name, so it alone is not worth a write.
        stored |= {"lastSlot": new["lastSlot"]}
    if new == stored:
        return None
    delay_seconds = notes.status_written_s + WRITE_INTERVAL_SECONDS - state.now_s()
    if delay_seconds > 0:
        return delay_seconds
    notes.status_written_s = state.now_s()
    state.stores.observe_pool(await state.api.patch_pool_status(pool, new))
    if cached is not None:
        # Subtract instead of resetting, because more Sandboxes may have started during the write.
        cached.hits -= new_hits
        cached.misses -= new_misses
    return None


def _summary(notes: PoolNotes, inventory: Inventory) -> PoolProblem:  # noqa: PLR0911 - One for each reason.
    problem = notes.backoff.problem
    if problem is not None and problem.reason == PoolReason.INVALID_TEMPLATE:
        return problem
    if len(inventory.ready) >= inventory.wanted:
        return PoolProblem(PoolReason.FULL, "")
    if not inventory.max_new and not inventory.starting:
        return PoolProblem(PlacedReason.REFUSED_BY_POLICY, inventory.delete_refusal)
    if notes.brake.is_engaged:
        return churning_problem(notes.brake)
    able_to_start = [pod for pod in inventory.starting if pod.uid not in inventory.awaiting_volume]
    failure = _first_problem(able_to_start) or notes.backoff.pod_failure
    if failure:
        return PoolProblem(PoolReason.PODS_FAILING, failure)
    if problem is not None and inventory.delete_refusal:
        return PoolProblem(problem.reason, f"{problem.message}; {inventory.delete_refusal}")
    if problem is not None:
        return problem
    volume_wait = _first_problem(inventory.starting)
    if inventory.outdated:
        message = volume_wait or "Pods of an earlier template, or older than maxAge, are being replaced"
        return PoolProblem(PoolReason.REPLACING, message)
    return PoolProblem(PoolReason.FILLING, volume_wait)


def _first_problem(pods: list[PodFacts]) -> str:
    for pod in pods:
        if problem := problem_of(pod):
            return f"Pod {pod.name}: {problem}"
    return ""
