"""Gives a Sandbox a warm Pod, in writes that are safe to interrupt and to repeat.

1. The status names the Pod. That write needs the Sandbox's current version, so only one leader can succeed.
2. A patch hands the Pod over. It needs the Pod's current version, so only one Sandbox gets it.
3. With `start: OnClaim` a second patch follows, because a kubelet sometimes misses the first.

A cold start of a Sandbox that matches a pool is recorded in the status first, or another leader could claim as well.
That happens only when its Pod is about to be created, so one that waits can still claim.
"""

import logging
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime

from sandberth.control.cache.cluster import State
from sandberth.control.sandboxes import status as statuses
from sandberth.control.sandboxes.endings import Cause, Ending
from sandberth.control.sandboxes.lifetime import LifetimeEnforcer
from sandberth.control.sandboxes.reads import Reader
from sandberth.control.sandboxes.result import DONE, REQUEUE, Result
from sandberth.control.sandboxes.statuswriter import StatusWriter
from sandberth.control.sandboxes.steps import seconds_until_shutdown
from sandberth.control.sandboxes.waiting import Waits
from sandberth.control.sandboxes.work import Work
from sandberth.control.scheduling.admission import check_admission, is_admitted
from sandberth.control.scheduling.explanation import decision_record, placed_message
from sandberth.control.scheduling.neighbours import repelling_nodes
from sandberth.control.scheduling.quota import quota_victims
from sandberth.control.scheduling.requirements import Validator
from sandberth.control.scheduling.warmstart import Hit, Miss, find_warm_pod, has_ready_pod
from sandberth.control.telemetry.logfilter import NEVER_SUPPRESS
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.request import MAX_KEPT_NODES
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.names import MissReason
from sandberth.kube.podbuilding.building import pod_metadata
from sandberth.kube.podbuilding.launcher import ProgramError
from sandberth.kube.podbuilding.warmpod import claim_patch, resync_patch
from sandberth.kube.resources.poddecoding import convert_pod
from sandberth.kube.resources.pods import PodFacts
from sandberth.kube.resources.podterms import anti_affinity_terms
from sandberth.kube.resources.sandbox import Decision

LOG = logging.getLogger(__name__)
_RESYNC_AFTER_SECONDS = 0.3
_WARM_POD_POLL_SECONDS = 2.0
# A Sandbox gives up a warm Pod if the patch that transfers the Pod to it keeps failing for this long. The Sandbox's
# status already says Running during that time, and must not mislead clients for long.
_MAX_HAND_OVER_SECONDS = 30.0


@dataclass(frozen=True, slots=True)
class Claims:
    """The Sandbox controller's only access to warm pools. Its requests raise ApiError and Unreachable."""

    _state: State
    _reader: Reader
    _writer: StatusWriter
    _waits: Waits
    _lifetime: LifetimeEnforcer

    async def find(self, work: Work, requirements: Requirements, excluded: frozenset[str]) -> Hit | Miss | None:
        """Return the warm Pod that a Sandbox may take, or why there is none. Return None if no pool is to be used."""
        claim = work.notes.claim
        placement = work.status.placement or Decision()
        is_cold_start_recorded = (placement.cold_attempt or 0) > placement.attempt
        if is_cold_start_recorded:
            claim.awaits_warm_pod = False
            return None
        if claim.hit is not None and claim.hit_version == work.seen.resource_version:
            # Keep the warm Pod chosen earlier, because the request that writes this choice to the Sandbox's status got
            # no response and may still succeed.
            return claim.hit
        claim.forget_hit()
        self._state.warm.release(work.uid)
        found = await self._choose_pod(work, requirements, excluded)
        claim.awaits_warm_pod = isinstance(found, Miss) and found.reason is MissReason.NO_READY_POD
        return found

    async def record_cold_start(self, work: Work, miss: Miss) -> None:
        """Count a miss. If the pool could have served the Sandbox, rule out a claim for this attempt."""
        work.notes.claim.awaits_warm_pod = False
        self._count_miss(work, miss)
        if miss.reason not in {MissReason.NO_READY_POD, MissReason.CLAIM_REJECTED}:
            return
        placement = work.status.placement or Decision()
        placement = placement.model_copy(update={"cold_attempt": work.next_attempt})
        await self._writer.write(work, work.status.model_copy(update={"placement": placement}))

    def has_warm_pods(self) -> bool:
        return bool(self._state.warm.pods)

    def could_free_quota(self, work: Work, rejection: str) -> bool:
        """Return whether deleting warm Pods would help a Sandbox whose Pod got this rejection."""
        warm_pods = [pod for pod in self._state.warm.pods.values() if pod.namespace == work.sandbox.namespace]
        return bool(quota_victims([rejection], warm_pods))

    def cleared_node(self, work: Work) -> str | None:
        """Return the name of the node on which warm Pods gave way to this Sandbox."""
        cleared = self._state.warm.cleared.get(work.uid)
        return None if cleared is None else cleared.name

    async def reconsider(self, work: Work, pod: PodFacts) -> Ending | Result:
        """Give up an unschedulable Pod if a warm Pod or a cleared node is ready. Otherwise say when to look again."""
        warm = self._state.warm
        if pod.unschedulable is None or pod.deleting or not warm.pools:
            return DONE
        cleared = warm.cleared.get(work.uid)
        if cleared is not None and cleared.for_pod_uid == pod.uid and self._are_all_gone(cleared.deleted_uids):
            change = f"warm Pods gave way on {cleared.name}"
        elif await self._could_claim(work):
            change = "a warm Pod became ready"
        else:
            return Result(_WARM_POD_POLL_SECONDS)
        what = f"{change} while kube-scheduler could not bind the new Pod"
        return Ending(Cause.NOT_BOUND, pod.ran, what, pod.unschedulable)

    def _are_all_gone(self, warm_pod_uids: Iterable[str]) -> bool:
        return all(uid not in self._state.warm.pods for uid in warm_pod_uids)

    async def _could_claim(self, work: Work) -> bool:
        state = self._state
        sandbox = work.sandbox
        if not has_ready_pod(state, sandbox):
            return False
        verdict = await Validator(state).validate(sandbox)
        excluded = work.notes.excluded.refresh(state.fleet.nodes, work.now_s, sandbox.spec)
        if verdict.requirements is None:
            return False
        found = await self._choose_pod(work, verdict.requirements, excluded)
        return isinstance(found, Hit)

    async def _choose_pod(self, work: Work, requirements: Requirements, excluded: frozenset[str]) -> Hit | Miss | None:
        """Choose a warm Pod that obeys the rules of a cold start, including those that only the API server knows.

        Warm Pods that the API server would no longer admit are discarded.
        The choice is repeated after each request, because another Sandbox may have taken the Pod meanwhile.
        """
        state = self._state
        sandbox = work.sandbox
        template = sandbox.spec.pod_template
        found = self._find_in_turn(work, requirements, excluded)
        if isinstance(found, Hit) and work.notes.claim.rejection:
            return Miss(found.cached_pool, MissReason.CLAIM_REJECTED, work.notes.claim.rejection)
        if isinstance(found, Hit) and template is not None:
            labels = pod_metadata(sandbox)["labels"]
            if terms := anti_affinity_terms(template.spec.get("affinity"), sandbox.namespace, labels):
                excluded |= await repelling_nodes(state, terms)
                found = self._find_in_turn(work, requirements, excluded)
        while isinstance(found, Hit) and not is_admitted(state, found):
            if problem := await check_admission(state, found, sandbox, requirements):
                return Miss(found.cached_pool, MissReason.CLAIM_REJECTED, problem)
            found = self._find_in_turn(work, requirements, excluded)
        return found

    def _find_in_turn(self, work: Work, requirements: Requirements, excluded: frozenset[str]) -> Hit | Miss | None:
        """Find a warm Pod on a node whose room no Sandbox ahead of this one needs."""
        kept: set[str] = set()
        while True:
            found = find_warm_pod(self._state, work.sandbox, requirements, excluded | kept)
            if not isinstance(found, Hit) or not self._waits.keep_from_claim(work.ticket, requirements, found.node):
                break
            kept.add(found.node.facts.uid)
            if len(kept) >= MAX_KEPT_NODES:
                return _kept_for_others(found)
        return _kept_for_others(found) if kept and isinstance(found, Miss) else found

    async def claim(self, work: Work, hit: Hit, requirements: Requirements) -> None:
        """Hold a warm Pod, and name it in the status. `complete` then hands it over."""
        state = self._state
        sandbox = work.sandbox
        number = work.next_attempt
        pool = hit.cached_pool.pool.name
        state.warm.hold(work.uid, hit.pod.uid)
        work.notes.claim.hit = hit
        work.notes.claim.hit_version = work.seen.resource_version
        parameters = state.flags.parameters
        record = decision_record(hit.choice, number, parameters, work.now)
        record = record.model_copy(update={"pool": pool, "pod_uid": hit.pod.uid})
        why_this_node = placed_message(hit.choice, parameters, requirements, ignored=())
        message = "; ".join([f"warm start from pool {pool}", why_this_node, *work.network_remarks(hit.pod)])
        status = statuses.pod_status(
            work.status,
            hit.pod,
            attempt=number,
            stamp=work.stamp,
            node_ready=True,
            removal_reason=None,
            placed_message=message,
            record=record,
        )
        await self._writer.write(work, status.model_copy(update={"started_at": work.now}))
        text = "Sandbox %s/%s: attempt %d claims Pod %s."
        LOG.info(text, sandbox.namespace, sandbox.name, number, hit.pod.name, extra=NEVER_SUPPRESS)
        state.metrics.count_decision(parameters.mode, hit.choice)
        state.decisions.add(sandbox.namespace, sandbox.name, record, message)
        if not work.notes.pod.start_is_counted:
            state.metrics.count_start(state.now_s() - work.notes.attempts.first_seen_s, warm=True)

    def _count_miss(self, work: Work, miss: Miss) -> None:
        if work.notes.claim.missed_attempt != work.next_attempt:
            self._state.metrics.pool_misses.labels(miss.reason).inc()
            miss.cached_pool.misses += 1
            miss.cached_pool.last_miss = statuses.shortened(f"Sandbox {work.sandbox.name}: {miss.detail}")
            self._state.warm.notify(miss.cached_pool.pool.uid)
        work.notes.claim.missed_attempt = work.next_attempt
        work.notes.claim.miss_message = miss.message

    async def complete(self, work: Work) -> Result | None:
        """Hand the Sandbox the warm Pod that its status names. Return None if that Pod is gone or unusable."""
        work.notes.claim.forget_hit()
        work.notes.placing.forget_requirements()
        if work.notes.deleted_pod_uid == work.seen.claimed_pod_uid and work.notes.claim.rejection:
            # The warm Pod could not be handed over and was deleted, but recording that in the Sandbox's status failed.
            # Repeat the status write.
            return await self._give_up(work, work.notes.claim.rejection)
        pod = self._state.stores.pods.get(work.seen.claimed_pod_uid) or await self._reader.read_claimed_pod(work)
        # A Pod counts as lost if it is gone, or if neither a pool nor a Sandbox of this namespace controls it. It may
        # already have run the Sandbox's command, so `spec.recovery` decides whether the Sandbox gets another Pod.
        if pod is None or pod.controller_uid is None or pod.namespace != work.sandbox.namespace:
            return None
        if pod.owner_uid == work.uid:
            return REQUEUE
        if pod.warm is None:
            return await self._give_up(work, f"another Sandbox claimed the warm Pod {pod.name} first")
        if pod.deleting or pod.terminal:
            return await self._give_up(work, f"the warm Pod {pod.name} ended before it was claimed")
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
                return await self._withdraw(work, pod, f"the claim of Pod {pod.name} failed: {error}")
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

    async def _withdraw(self, work: Work, pod: PodFacts, message: str) -> Result:
        """Delete the warm Pod if it is unchanged, so that no leader can still claim it, and end the attempt."""
        if not await self._state.api.delete_warm_pod(pod):
            await self._reader.read_claimed_pod(work)
            return Result(_RESYNC_AFTER_SECONDS)
        work.notes.deleted_pod_uid = pod.uid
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


def _kept_for_others(found: Hit | Miss) -> Miss:
    return Miss(found.cached_pool, MissReason.NO_READY_POD, "a Sandbox ahead of it needed the room of the ready Pods")
