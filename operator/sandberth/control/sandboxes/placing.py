"""Places a Sandbox and creates its Pod, or reports why it cannot."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from math import inf
from typing import Any

from pydantic import ValidationError

from sandberth.control.cache.cluster import State
from sandberth.control.queue.quota import QuotaQueues
from sandberth.control.queue.unschedulable import Waiting
from sandberth.control.queue.workqueue import WorkQueue
from sandberth.control.sandboxes.claims import Claims
from sandberth.control.sandboxes.memory import Memories, SandboxMemory
from sandberth.control.sandboxes.reads import Reader
from sandberth.control.sandboxes.statuswriter import StatusWriter
from sandberth.control.sandboxes.work import Work
from sandberth.control.scheduling.attempt import Attempt, Record
from sandberth.control.scheduling.binder import Binder, NameTaken, Rejected, Unanswered, rejection_reason
from sandberth.control.scheduling.bindings import CreatePod
from sandberth.control.scheduling.explanation import decision_record, no_node_message
from sandberth.control.scheduling.requirements import Validator
from sandberth.control.scheduling.scheduler import schedule
from sandberth.core.errors import SandberthError
from sandberth.core.fit import Requirements
from sandberth.core.placement import Decision
from sandberth.core.preemption import Demand
from sandberth.kube.building import build_pod, build_unplaced_pod
from sandberth.kube.errors import ApiError
from sandberth.kube.names import PlacedReason, RunAs
from sandberth.kube.pods import PodFacts, PodSpecError
from sandberth.kube.retries import Failure, failure_of, pause_after, pause_of
from sandberth.kube.template import ignored_preferences, scheduler_features

_RECHECK_SECONDS = 60.0  # volumes and RuntimeClasses are not watched
_IN_LINE = frozenset({PlacedReason.NO_ELIGIBLE_NODE, PlacedReason.NODES_REFUSED, PlacedReason.UNSCHEDULABLE})
_REPORT_AFTER_TRIES = 3
_REPORT_FAILURES_AFTER_SECONDS = 0.75
_REPORT_SILENCE_AFTER_SECONDS = 1.5  # a shorter delay would cost normal creates a write


class Placer:
    """Chooses nodes and creates Pods. Queues Sandboxes that wait for capacity or quota."""

    def __init__(
        self, state: State, memories: Memories, reader: Reader, writer: StatusWriter, queue: WorkQueue[str]
    ) -> None:
        self._state = state
        self._memories = memories
        self._validator = Validator(state)
        self._reader = reader
        self._writer = writer
        self._queue = queue
        self.waiting: Waiting[tuple[Requirements, frozenset[str]]] = Waiting(queue.add)
        self.quota = QuotaQueues(self._try_within_quota)
        self.binder = Binder(state, self.waiting.wake_soon)
        self.claims = Claims(state, reader, writer, queue)

    def without_node(self) -> list[Demand]:
        """Return what the Sandboxes need that found no node, in order of arrival."""
        return [Demand(requirements, count, excluded) for (requirements, excluded), count in self.waiting.groups()]

    def over_quota(self, namespace: str, since_s: float) -> Iterator[tuple[str, str]]:
        """Yield the UID and the API server's message for each waiting Sandbox that a quota has rejected since then."""
        return self.quota.messages(namespace, since_s)

    def capacity_freed(self) -> None:
        """Try the Sandboxes without a node again."""
        self.waiting.wake_soon()

    def cause_is_gone(self, uid: str, reason: PlacedReason, after_seconds: float = 0.0) -> None:
        """Shorten the backoff: the cause of the last rejection is gone."""
        memory = self._memories.get(uid)
        if memory is not None and memory.rejected_reason == reason and memory.retry_at_s:
            memory.retry_at_s = min(memory.retry_at_s, self._state.now_s() + after_seconds)
            self._queue.add_after(uid, after_seconds)

    def waits_no_more(self, work: Work) -> None:
        """Remove a Sandbox from the wait queues, because it has a Pod or needs none."""
        work.memory.waits_since_s = None
        self.waiting.remove(work.uid)
        self.quota.left(work.sandbox.namespace, work.uid)

    def forget(self, uid: str) -> None:
        """Remove a Sandbox that is deleted or cannot be tried now, so it does not block others."""
        self.waiting.remove(uid)
        self.quota.gone(uid)

    async def place(self, work: Work) -> PodFacts | None:
        """Claim a warm Pod or create one. Return it if it was created and the Sandbox is unchanged."""
        memory = work.memory
        if self._must_pause(work):
            self.waiting.remove(work.uid)  # it must not block the rest of its group
            if _is_still_rejected(work) and work.seen.waits_for == memory.rejected_reason:
                await self._writer.write_still_waiting(work)
            return None
        verdict = await self._validator.of(work.sandbox, memory)
        if verdict.requirements is None:
            await self._reject(work, PlacedReason.INVALID_POD, verdict.message)
            return None
        if not await self._reader.is_current(work) or self._state.streams.sandboxes.get(work.uid) is not work.seen:
            self._queue.add(work.uid)  # it changed while something was read
            return None
        excluded = self._excluded(work)
        if await self.claims.start(work, verdict.requirements, excluded):
            self.waits_no_more(work)
            return None
        return await self._start_cold(work, verdict.requirements, excluded)

    async def _start_cold(self, work: Work, requirements: Requirements, excluded: frozenset[str]) -> PodFacts | None:
        memory = work.memory
        if not excluded and self._suits_our_scheduler(work, requirements) and self._open_unplaced(work, requirements):
            self.waiting.remove(work.uid)
            return await self.send(work)
        is_edited = work.seen.waits_for in _IN_LINE and work.status.observed_generation != work.sandbox.generation
        keeps_its_place = is_edited and self.waiting.must_wait(work.uid, (requirements, excluded))
        decision = None if keeps_its_place else self._start(work, requirements, excluded)
        if decision is not None and decision.chosen is not None:
            memory.retry_at_s = 0.0
            self.waiting.placed(work.uid)
            return await self.send(work)
        if self._leave_to_scheduler(work, requirements):
            self.waiting.remove(work.uid)
            return await self.send(work)
        if memory.requirements is None or memory.requirements[0] != work.sandbox.generation:
            self._queue.add_after(work.uid, _RECHECK_SECONDS)
        if decision is None:
            await self._writer.write_still_waiting(work)
            return None
        is_new = work.uid not in self.waiting
        self.waiting.add(work.uid, (requirements, excluded))
        message = no_node_message(decision, len(self._state.fleet.nodes), requirements)
        reason = PlacedReason.NODES_REFUSED if excluded else PlacedReason.NO_ELIGIBLE_NODE
        if self._retry_unbindable_nodes(work):
            reason = PlacedReason.UNSCHEDULABLE
        if excluded and memory.last_node_rejection:
            message += f"; the last was {memory.last_node_rejection}"
        record = decision_record(decision, work.stored_attempt, self._state.flags.parameters, work.now)
        if is_new:  # retries would flood the decision log
            self._state.decisions.add(work.sandbox.namespace, work.sandbox.name, record, message)
        await self._writer.write_waiting(work, reason, message, record=record, requirements=requirements)
        return None

    def _start(self, work: Work, requirements: Requirements, excluded: frozenset[str]) -> Decision:
        """Choose a node. If there is one, the attempt is ready to be sent."""
        sandbox, number = work.sandbox, work.next_attempt
        decision, record = schedule(
            self._state,
            sandbox,
            number,
            requirements,
            excluded=excluded,
            ignored=ignored_preferences(sandbox.spec),
            left_to_scheduler=scheduler_features(sandbox.spec),
        )
        if decision.chosen is not None:
            node = decision.chosen.node
            body = build_pod(
                sandbox,
                number,
                requirements,
                node_name=node.facts.name,
                node_uid=node.facts.uid,
                overcommit_percent=node.overcommit_percent(self._state.flags.best_of_k_max_overcommit),
                run_as=self._user_of(work),
            )
            self._open_attempt(work, node.facts.name, body, record)
        return decision

    def _open_attempt(self, work: Work, node_name: str, body: dict[str, Any], record: Record | None) -> None:
        sandbox, number, memory = work.sandbox, work.next_attempt, work.memory
        memory.attempt = Attempt(number, sandbox.attempt_id(number), node_name, CreatePod(self._state.api, body))
        memory.record, memory.made_from = record, (sandbox.generation, sandbox.spec.fingerprint)

    def _user_of(self, work: Work) -> RunAs:
        if work.memory.root_is_forbidden:
            return RunAs.NON_ROOT
        return RunAs(work.sandbox.spec.run_as or self._state.settings.run_as)

    async def send(self, work: Work) -> PodFacts | None:
        """Send the attempt's create. Return the Pod if it was created and the Sandbox is unchanged."""
        try:
            pod = await self._sent(work)
        except Rejected as rejected:
            is_root = work.sandbox.spec.image and self._user_of(work) is RunAs.ROOT
            if is_root and "violates PodSecurity" in rejected.error.message:
                work.memory.root_is_forbidden = True
                self._queue.add(work.uid)
            else:
                await self._reject(work, rejection_reason(rejected.error), rejected.error.message)
        except NameTaken as taken:
            await self._reject(work, PlacedReason.POD_NAME_TAKEN, str(taken))
        except Unanswered as error:
            self.again(work.uid, work.memory, error)
            if self._should_report(work.memory):
                await self._report_unanswered(work, f"the create is not answered, the same one is sent again: {error}")
        else:
            work.memory.rejections = 0
            if pod is not None and self._state.streams.sandboxes.get(work.uid) is work.seen:
                return pod
            self._queue.add(work.uid)
        return None

    async def _sent(self, work: Work) -> PodFacts | None:
        """Send the attempt's create once, and report in the status if it is slow."""
        if work.memory.attempt is not None and work.memory.attempt.began_s is None:
            work.memory.attempt.began_s = work.now_s
        sending = asyncio.ensure_future(self.binder.send(work.uid, work.memory))
        try:
            done, _ = await asyncio.wait({sending}, timeout=_REPORT_SILENCE_AFTER_SECONDS)
            if not done and not work.memory.rejections:  # the last rejection is the more useful message
                with suppress(SandberthError):  # a failed status write must not lose the create's response
                    await self._report_unanswered(work, "the create is not answered yet")
            return await sending
        finally:
            sending.cancel()

    def _should_report(self, memory: SandboxMemory) -> bool:
        """Return whether an attempt has been unanswered so often, or for so long, that it is worth a write."""
        attempt = memory.attempt
        if attempt is None or attempt.began_s is None:
            return False
        return (
            attempt.tries >= _REPORT_AFTER_TRIES
            or self._state.now_s() - attempt.began_s >= _REPORT_FAILURES_AFTER_SECONDS
        )

    async def _report_unanswered(self, work: Work, message: str) -> None:
        newest = self._state.streams.sandboxes.get(work.uid)
        if newest is work.seen and work.sandbox.deletion_timestamp is None:
            await self._writer.write_waiting(work, PlacedReason.CREATE_UNANSWERED, message)
            self._see_own_write(work)

    def _see_own_write(self, work: Work) -> None:
        """Update `work` with the status written during the create, unless the Sandbox changed otherwise."""
        newest = self._state.streams.sandboxes.get(work.uid)
        if newest is None or newest is work.seen:
            return
        try:
            sandbox = newest.parse()
        except ValidationError:
            return
        if sandbox.generation == work.sandbox.generation and sandbox.deletion_timestamp is None:
            work.seen, work.sandbox = newest, sandbox

    def again(self, uid: str, memory: SandboxMemory, error: Unanswered) -> None:
        """Schedule a retry of the same create."""
        tries = memory.attempt.tries if memory.attempt is not None else 1
        self._state.metrics.retries.labels("create", failure_of(error.error)).inc()
        pause = pause_after(error.error, tries, self._state.rng)
        if memory.attempt is not None and isinstance(error.error, ApiError) and error.error.retry_after_seconds:
            memory.attempt.not_before_s = self._state.now_s() + pause
        self._queue.add_after(uid, pause)

    def _must_pause(self, work: Work) -> bool:
        """Return whether the Sandbox is in backoff. If so, schedule its retry."""
        memory = work.memory
        rejected = memory.retry_at_s if _is_still_rejected(work) else 0.0
        left = max(rejected, memory.next_attempt_at_s) - work.now_s
        if left > 0:
            self._queue.add_after(work.uid, left)
        return left > 0

    def _try_within_quota(self, uid: str, after_seconds: float) -> None:
        # The recount may take longer, so the backoff starts again.
        memory = self._memories.get(uid)
        if memory is not None:
            memory.rejections = 0
        self.cause_is_gone(uid, PlacedReason.QUOTA_EXCEEDED, after_seconds)

    def _excluded(self, work: Work) -> frozenset[str]:
        """Return the nodes that rejected this Sandbox and must not be tried yet."""
        excluded = work.memory.excluded
        for node_uid, exclusion in list(excluded.items()):
            node = self._state.fleet.nodes.get(node_uid)
            if node is None or exclusion.is_over(work.now_s, node.changes, work.sandbox.spec.fingerprint):
                del excluded[node_uid]
                continue
            due = exclusion.until_s if work.now_s < exclusion.until_s else exclusion.expires_s
            if due < inf:
                self._queue.add_after(work.uid, due - work.now_s)
        return frozenset(excluded)

    def _leave_to_scheduler(self, work: Work, requirements: Requirements) -> bool:
        """Leave the choice to kube-scheduler after `scheduler_after_seconds`; return whether that happened.

        A Sandbox that requests a resource which no node lists does not wait.
        """
        memory, after = work.memory, self._state.settings.scheduler_after_seconds
        if self._state.fleet.unlisted(requirements.requests):
            after = 0.0
        if after is None:
            return False
        if memory.waits_since_s is None:
            memory.waits_since_s = work.now_s
        left = memory.waits_since_s + after - work.now_s
        if left > 0:
            self._queue.add_after(work.uid, left)
            return False
        return self._open_unplaced(work, requirements)

    def _suits_our_scheduler(self, work: Work, requirements: Requirements) -> bool:
        """Return whether a Sandbox needs kube-scheduler, and no rule applies that only the operator enforces."""
        if not self._state.settings.scheduler_name or not scheduler_features(work.sandbox.spec):
            return False
        parameters = self._state.flags.parameters
        return (
            requirements.preferred_node is None
            and requirements.nominal == requirements.requests.size
            and parameters.starting_cap is None
            and not any(
                node.settings.unschedulable
                or node.settings.max_sandboxes is not None
                or node.overcommit_percent(parameters.overcommit_percent) < 100
                for node in self._state.fleet.nodes.values()
            )
        )

    def _open_unplaced(self, work: Work, requirements: Requirements) -> bool:
        """Open an attempt whose node a scheduler chooses; return False if no Pod can be built."""
        try:
            percent = self._state.flags.parameters.overcommit_percent
            body = build_unplaced_pod(
                work.sandbox, work.next_attempt, requirements, overcommit_percent=percent, run_as=self._user_of(work)
            )
        except PodSpecError:
            return False  # no node can ever match
        if self._state.settings.scheduler_name:
            body["spec"]["schedulerName"] = self._state.settings.scheduler_name
        self._open_attempt(work, "", body, None)
        return True

    def _retry_unbindable_nodes(self, work: Work) -> bool:
        """Try nodes where kube-scheduler could not bind the Sandbox again, but later; return whether there are any."""
        memory = work.memory
        tried = [exclusion for exclusion in memory.excluded.values() if exclusion.fingerprint is not None]
        for exclusion in tried:
            if exclusion.expires_s == inf:
                exclusion.expires_s = memory.retry_unschedulable_at_s
                self._queue.add_after(work.uid, max(0.0, exclusion.expires_s - work.now_s))
        return bool(tried)

    async def _reject(self, work: Work, reason: PlacedReason, message: str) -> None:
        """Report a rejection that no node caused. Retry after a backoff, or when the cause changes."""
        memory = work.memory
        self.waiting.remove(work.uid)
        if reason is PlacedReason.QUOTA_EXCEEDED:
            self.quota.rejected(work.sandbox.namespace, work.uid, message, work.now_s)
        else:
            self.quota.left(work.sandbox.namespace, work.uid)
        memory.rejections += 1
        memory.rejected_fingerprint = work.sandbox.spec.fingerprint
        memory.rejected_reason = reason
        pause = pause_of(Failure.REFUSED, memory.rejections, self._state.rng)
        memory.retry_at_s = work.now_s + pause
        self._queue.add_after(work.uid, pause)
        requirements = memory.requirements[1] if memory.requirements is not None else None
        await self._writer.write_waiting(work, reason, message, requirements=requirements)


def _is_still_rejected(work: Work) -> bool:
    return work.memory.retry_at_s > work.now_s and work.memory.rejected_fingerprint == work.sandbox.spec.fingerprint
