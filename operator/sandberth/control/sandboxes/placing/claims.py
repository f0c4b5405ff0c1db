"""Chooses a warm Pod for a Sandbox, and names it in the status. `handovers.py` has all the writes of a claim.

A cold start of a Sandbox that matches a pool is recorded in the status first, or another leader could claim as well.
That happens only when its Pod is about to be created, so one that waits can still claim.
"""

import logging
from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial

from sandberth.control.cache.cluster import State
from sandberth.control.sandboxes.reconcile.endings import Cause, Ending
from sandberth.control.sandboxes.reconcile.result import DONE, Result
from sandberth.control.sandboxes.reconcile.work import Work
from sandberth.control.sandboxes.status import building as statuses
from sandberth.control.sandboxes.status.writer import StatusWriter
from sandberth.control.sandboxes.waiting.queues import WaitQueues
from sandberth.control.scheduling.admission import check_admission, is_admitted
from sandberth.control.scheduling.attempt import OpenRequest
from sandberth.control.scheduling.explanation import decision_record, placed_message
from sandberth.control.scheduling.neighbours import repelling_nodes
from sandberth.control.scheduling.quota import quota_victims
from sandberth.control.scheduling.requirements import Validator
from sandberth.control.scheduling.warmstart import Hit, Miss, find_warm_pod, has_ready_pod
from sandberth.control.telemetry.logfilter import NEVER_SUPPRESS
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.request import MAX_KEPT_NODES
from sandberth.kube.names import MissReason
from sandberth.kube.podbuilding.building import pod_metadata
from sandberth.kube.resources.pods import PodFacts
from sandberth.kube.resources.podterms import anti_affinity_terms
from sandberth.kube.resources.sandbox import Decision

LOG = logging.getLogger(__name__)
_WARM_POD_POLL_SECONDS = 2.0


@dataclass(frozen=True, slots=True)
class Claims:
    """Finds and holds warm Pods for the Sandbox controller. Its requests raise ApiError and Unreachable."""

    _state: State
    _writer: StatusWriter
    _waits: WaitQueues

    async def find(self, work: Work, requirements: Requirements, excluded: frozenset[str]) -> Hit | Miss | None:
        """Return the warm Pod that a Sandbox may take, or why there is none. Return None if no pool is to be used."""
        claim = work.notes.claim
        placement = work.status.placement or Decision()
        is_cold_start_recorded = (placement.cold_attempt or 0) > placement.attempt
        if is_cold_start_recorded:
            claim.awaits_warm_pod = False
            self._count_recorded_miss(work)  # The write may have succeeded without a response.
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

    async def record_cold_start(self, work: Work, miss: Miss, request: OpenRequest) -> None:
        """Rule out a claim for this attempt, if the pool could have served the Sandbox.

        The miss counts once the cold start is stored: in the status, or else as the Pod that `request` creates. A quota
        may reject that request for hours, and each new leader would otherwise count the same Sandbox again.
        """
        claim = work.notes.claim
        claim.awaits_warm_pod = False
        claim.missed_attempt = work.next_attempt
        claim.miss_message = miss.message
        if miss.reason not in {MissReason.NO_READY_POD, MissReason.CLAIM_REJECTED}:
            request.on_pod_made = partial(self._count_miss, work.sandbox.name, miss)
            return
        placement = work.status.placement or Decision()
        placement = placement.model_copy(update={"cold_attempt": work.next_attempt})
        claim.uncounted_miss = miss
        await self._writer.write(work, work.status.model_copy(update={"placement": placement}))
        self._count_recorded_miss(work)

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
        found = self._find_in_order(work, requirements, excluded)
        if isinstance(found, Hit) and work.notes.claim.rejection:
            return Miss(found.cached_pool, MissReason.CLAIM_REJECTED, work.notes.claim.rejection)
        if isinstance(found, Hit) and template is not None:
            labels = pod_metadata(sandbox)["labels"]
            if terms := anti_affinity_terms(template.spec.get("affinity"), sandbox.namespace, labels):
                excluded |= await repelling_nodes(state, terms)
                found = self._find_in_order(work, requirements, excluded)
        while isinstance(found, Hit) and not is_admitted(state, found):
            if problem := await check_admission(state, found, sandbox, requirements):
                return Miss(found.cached_pool, MissReason.CLAIM_REJECTED, problem)
            found = self._find_in_order(work, requirements, excluded)
        return found

    def _find_in_order(self, work: Work, requirements: Requirements, excluded: frozenset[str]) -> Hit | Miss | None:
        """Find a warm Pod on a node whose room no Sandbox ahead of this one needs."""
        keeper = self._waits.keeper
        ahead = None
        kept: set[str] = set()
        while True:
            found = find_warm_pod(self._state, work.sandbox, requirements, excluded | kept)
            if not isinstance(found, Hit):
                break
            ahead = ahead or keeper.begin_decision(work.ticket, requirements)
            need = ahead.need_for_warm_pod(found.node)
            if need is None:
                break
            keeper.keep(need)
            kept.add(found.node.facts.uid)
            if len(kept) >= MAX_KEPT_NODES:
                return _kept_for_others(found)
        return _kept_for_others(found) if kept and isinstance(found, Miss) else found

    async def claim(self, work: Work, hit: Hit, requirements: Requirements) -> None:
        """Hold a warm Pod, and name it in the status. `HandOvers.complete` then hands it over."""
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
        status = statuses.claiming_status(work.status, hit.pod, record, message, work.stamp)
        await self._writer.write(work, status)
        text = "Sandbox %s/%s: attempt %d claims Pod %s."
        LOG.info(text, sandbox.namespace, sandbox.name, number, hit.pod.name, extra=NEVER_SUPPRESS)
        state.metrics.count_decision(parameters.mode, hit.choice)
        state.decisions.add(sandbox.namespace, sandbox.name, record, message)
        if not work.notes.pod.start_is_counted:
            state.metrics.count_start(state.now_s() - work.notes.attempts.first_seen_s, warm=True)

    def _count_recorded_miss(self, work: Work) -> None:
        claim = work.notes.claim
        if claim.uncounted_miss is not None:
            self._count_miss(work.sandbox.name, claim.uncounted_miss)
            claim.uncounted_miss = None

    def _count_miss(self, sandbox_name: str, miss: Miss) -> None:
        self._state.metrics.pool_misses.labels(miss.reason).inc()
        miss.cached_pool.misses += 1
        miss.cached_pool.last_miss = statuses.shortened(f"Sandbox {sandbox_name}: {miss.detail}")
        self._state.warm.notify(miss.cached_pool.pool.uid)


def _kept_for_others(found: Hit | Miss) -> Miss:
    return Miss(found.cached_pool, MissReason.NO_READY_POD, "a Sandbox ahead of it needed the room of the ready Pods")
