"""Hands a Sandbox the warm Pod that its status names.

A claim has these writes, which are safe to interrupt and to repeat:

1. The status names the Pod, with the phase Running and Ready False (`claims.py`). That write needs the Sandbox's
   current version, so only one leader can succeed. A new leader recognises a claim by that phase.
2. A patch hands the Pod over. It needs the Pod's current version, so only one Sandbox gets it. The program may now run.
3. The status follows the Pod as after a cold start, and so says Ready.
4. With `start: OnClaim` a second patch follows, because a kubelet sometimes misses the first.

Before write 1, a new leader knows of no claim and decides anew. Afterwards the Pod shows how far the last one got:

    the Pod                                               conclusion
    ----------------------------------------------------  --------------------------------------------------------
    is the Sandbox's                                      write 2 is done, so go on with 3 and 4
    is warm                                               send write 2
    is warm, but orphaned, evicted, or rejects write 2    delete this very version, which rules write 2 out; withdraw
    is warm and has ended, or is another Sandbox's        write 2 can no longer succeed; withdraw
    is gone, and provably ended while it was warm         withdraw (`cache/unclaimedends.py`)
    is gone otherwise                                     the program may have run, so the Pod is lost

A withdrawn attempt is followed by another, even with `recovery: Never`. A claim that 0.8.0 or earlier has stored says
Ready after write 1, so somebody may have used that Pod. If it is orphaned or gone, it therefore counts as lost.

Before Kubernetes 1.34, the garbage collector can delete a Pod that is handed over just as its pool is deleted
(kubernetes/kubernetes#132632). That Pod is lost too.
"""

from dataclasses import dataclass
from datetime import UTC, datetime

from sandberth.control.cache.cluster import State
from sandberth.control.cache.unclaimedends import UnclaimedEnds
from sandberth.control.sandboxes.following.lifetime import LifetimeEnforcer
from sandberth.control.sandboxes.reconcile.endings import Cause, Ending
from sandberth.control.sandboxes.reconcile.reads import Reader
from sandberth.control.sandboxes.reconcile.result import DONE, REQUEUE, Result
from sandberth.control.sandboxes.reconcile.steps import seconds_until_shutdown
from sandberth.control.sandboxes.reconcile.work import Work
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.names import SandboxCondition
from sandberth.kube.podbuilding.launcher import ProgramError
from sandberth.kube.podbuilding.warmpod import claim_patch, resync_patch
from sandberth.kube.resources.poddecoding import convert_pod
from sandberth.kube.resources.pods import PodFacts

_RESYNC_AFTER_SECONDS = 0.3
# A Sandbox gives up a warm Pod if the patch that transfers the Pod to it keeps failing for this long. The Sandbox's
# status already says Running during that time, and must not mislead clients for long.
_MAX_HAND_OVER_SECONDS = 30.0
# A read can find a Pod gone before the watch has shown how it ended.
_MAX_WATCH_LAG_SECONDS = 10.0
_WATCH_POLL_SECONDS = 0.2


@dataclass(frozen=True, slots=True)
class HandOvers:
    """Completes or withdraws claims. Its requests raise ApiError and Unreachable."""

    _state: State
    _reader: Reader
    _lifetime: LifetimeEnforcer
    _unclaimed_ends: UnclaimedEnds

    async def complete(self, work: Work, *, was_seen_owned: bool) -> Result | None:
        """Hand the Sandbox the warm Pod that its status names, or withdraw. Return None if that Pod is lost."""
        claim = work.notes.claim
        pod_uid = work.seen.claimed_pod_uid
        claim.forget_hit()
        work.notes.placing.forget_requirements()
        if work.notes.deleted_pod_uid == pod_uid and claim.withdrawal:
            return await self._give_up(work, claim.withdrawal)  # The last try to record that has failed.
        pod = self._state.stores.pods.get(pod_uid)
        if pod is None and claim.missing.pod_uid != pod_uid:
            pod = await self._reader.read_claimed_pod(work)
        if pod is None:
            return None if was_seen_owned else await self._settle_missing(work)
        return await self._settle(work, pod)

    async def _settle_missing(self, work: Work) -> Result | None:
        if _says_ready(work):
            return None
        pod_uid = work.seen.claimed_pod_uid
        if pod_uid in self._unclaimed_ends:
            return await self._give_up(work, f"the warm Pod {work.status.pod_name} ended before it was claimed")
        since_s = work.notes.claim.missing.start(pod_uid, work.now_s)
        if work.now_s - since_s < _MAX_WATCH_LAG_SECONDS:
            return Result(_WATCH_POLL_SECONDS)
        return None

    async def _settle(self, work: Work, pod: PodFacts) -> Result | None:  # noqa: PLR0911 - One for each case.
        is_unused_orphan = pod.is_ownerless_warm and not _says_ready(work)
        has_controller = pod.controller_uid is not None
        if pod.namespace != work.sandbox.namespace or not (has_controller or is_unused_orphan):
            return None
        if pod.owner_uid == work.uid:
            return REQUEUE
        if not pod.is_unclaimed:
            return await self._give_up(work, f"another Sandbox claimed the warm Pod {pod.name} first")
        if pod.deleting or pod.terminal:
            return await self._give_up(work, f"the warm Pod {pod.name} ended before it was claimed")
        if is_unused_orphan:
            return await self._withdraw(work, pod, f"the warm Pod {pod.name} lost its pool before it was claimed")
        if pod.disruption is not None:
            return await self._withdraw(work, pod, f"the warm Pod {pod.name} was evicted before it was claimed")
        return await self._hand_over(work, pod)

    async def _hand_over(self, work: Work, pod: PodFacts) -> Result:
        state = self._state
        if seconds_until_shutdown(work.sandbox, state.wall_s()) <= 0:
            # Reread the Sandbox, because its shutdown time may have been extended. If it has changed, it is requeued.
            await self._reader.reread(work)
            if not self._reader.is_unchanged(work):
                return DONE
            return await self._withdraw(work, pod, f"the warm Pod {pod.name} was not handed over in time")
        began_s = work.notes.claim.hand_over.start(pod.uid, work.now_s)
        try:
            now = datetime.fromtimestamp(state.wall_s(), UTC)
            patch = claim_patch(work.sandbox, work.status.attempt, pod, now)
            claimed = convert_pod(await state.api.patch_pod(pod, patch))
        except (ApiError, Unreachable, ProgramError) as error:
            is_rejected = isinstance(error, ApiError) and error.is_definite_refusal
            is_overdue = work.now_s - began_s > _MAX_HAND_OVER_SECONDS
            if isinstance(error, ProgramError) or is_rejected or is_overdue:
                cause, _, _ = str(error).partition("\n")  # The API server may append a diff of the whole spec.
                message = f"the claim of Pod {pod.name} failed: {cause}"
                return await self._withdraw(work, pod, message, rules_out_claims=True)
            await self._reader.read_claimed_pod(work)
            raise
        work.notes.claim.claimed_s = state.now_s()
        self._count_hit(pod)
        state.stores.pods.observe(claimed, in_stream=False)
        return DONE

    def _count_hit(self, pod: PodFacts) -> None:
        state = self._state
        state.warm.claims.add_claim(state.now_s())
        state.metrics.pool_hits.inc()
        if pod.warm is None:
            return
        cached = state.warm.pools.get(pod.namespace, {}).get(pod.warm.pool_name)
        if cached is not None:
            cached.hits += 1
            state.warm.notify(cached.pool.uid)

    async def _withdraw(self, work: Work, pod: PodFacts, message: str, *, rules_out_claims: bool = False) -> Result:
        """Delete the warm Pod if it is unchanged, so that no leader can still claim it, and end the attempt."""
        if not await self._state.api.delete_warm_pod(pod):
            await self._reader.read_claimed_pod(work)
            return Result(_RESYNC_AFTER_SECONDS)
        work.notes.deleted_pod_uid = pod.uid
        work.notes.claim.withdrawal = message
        if rules_out_claims:
            work.notes.claim.rejection = message
        return await self._give_up(work, message)

    async def _give_up(self, work: Work, message: str) -> Result:
        ending = Ending(Cause.WITHDRAWN, may_have_run=False, what=message)
        return await self._lifetime.end_attempt(work, ending, None)

    async def remind_kubelet(self, work: Work, pod: PodFacts) -> Result:
        """Patch a claimed Pod again, so that a kubelet which missed the claim does not wait for its next sync."""
        needs_resync = pod.claimed is not None and pod.claimed.needs_resync
        if not needs_resync or pod.terminal or pod.deleting:
            return DONE
        claim = work.notes.claim
        if claim.claimed_s is None:
            claim.claimed_s = work.now_s
        seconds_left = claim.claimed_s + _RESYNC_AFTER_SECONDS - self._state.now_s()
        if seconds_left > 0:
            return Result(seconds_left)
        changed = convert_pod(await self._state.api.patch_pod(pod, resync_patch(pod)))
        self._state.stores.pods.observe(changed, in_stream=False)
        return DONE


def _says_ready(work: Work) -> bool:
    ready = work.status.condition(SandboxCondition.READY)
    return ready is not None and ready.status == "True"
