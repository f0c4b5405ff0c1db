"""Gathers the inputs of `decide`, and carries out its action."""

import logging
import time
from dataclasses import dataclass, field, replace
from math import inf
from typing import Any

from sandberth.control.cache.cluster import State
from sandberth.control.sandboxes.deletes import Remover
from sandberth.control.sandboxes.placing.claims import Claims
from sandberth.control.sandboxes.placing.creates import Creates
from sandberth.control.sandboxes.placing.decision import (
    Action,
    Bind,
    Claim,
    ClusterInputs,
    Create,
    CreateUnbound,
    Delegate,
    RecordColdStart,
    Replace,
    ReplaceForNode,
    SandboxInputs,
    Until,
    Wait,
    admitted_requirements,
    decide,
    may_create_unbound,
    rejected,
    seconds_until_asking,
    unbound_pod,
)
from sandberth.control.sandboxes.reads import Reader
from sandberth.control.sandboxes.result import DONE, REQUEUE, Result
from sandberth.control.sandboxes.starts import failing_nodes
from sandberth.control.sandboxes.statuswriter import StatusWriter
from sandberth.control.sandboxes.waiting import Waits
from sandberth.control.sandboxes.work import Work
from sandberth.control.scheduling.admission import DryRun, dry_run
from sandberth.control.scheduling.attempt import OpenRequest, Record
from sandberth.control.scheduling.autoscalers import ask_for_node, for_autoscalers, may_meet_full_nodes
from sandberth.control.scheduling.binder import rejection_reason
from sandberth.control.scheduling.explanation import decision_record, placed_message
from sandberth.control.scheduling.requirements import Validator
from sandberth.control.scheduling.warmstart import Hit
from sandberth.control.telemetry.logfilter import EVERY_ONE
from sandberth.core.nodes.constraints import Rejection
from sandberth.core.placement.bestofk import reserve
from sandberth.core.placement.choice import NodeChoice
from sandberth.core.placement.fit import Requirements
from sandberth.kube.names import PlacedReason, RunAs
from sandberth.kube.podbuilding.template import ignored_preferences, scheduler_features
from sandberth.kube.podbuilding.unbound import binding, source_of
from sandberth.kube.resources.objects import utc
from sandberth.kube.resources.pods import PodFacts
from sandberth.kube.resources.sandbox import Decision

LOG = logging.getLogger(__name__)
# A waiting Sandbox rereads its volumes and RuntimeClass this often, because the operator does not watch them.
_RECHECK_SECONDS = 60.0


@dataclass(frozen=True, slots=True)
class Placer:
    _state: State
    _reader: Reader
    _writer: StatusWriter
    _remover: Remover
    _waits: Waits
    _claims: Claims
    _creates: Creates
    _asking: set[str] = field(default_factory=set)  # The namespaces in which a dry run is testing a failing webhook.

    async def place(self, work: Work, unbound: PodFacts | None) -> PodFacts | Result:  # noqa: C901, PLR0911 - One for each action.
        """Take the next step towards a node. Return the Pod if it was placed, or left to kube-scheduler."""
        inputs = await self._gather(work, unbound)
        if inputs is None:
            return REQUEUE
        # Nothing is awaited from here until the room or the warm Pod is reserved, so no other Sandbox can take it.
        began_s = time.perf_counter()
        action = self._decide(work, inputs)
        seconds = time.perf_counter() - began_s
        match action:
            case Claim(hit, requirements):
                await self._claims.claim(work, hit, requirements)
            case RecordColdStart():
                await self._claims.record_cold_start(work)
            case Create(node, pod):
                record = self._reserve(work, inputs, action, seconds)
                _open_request(work, inputs, node.facts.name, pod, record)
                return await self.create(work)
            case CreateUnbound(pod, requirements):
                if work.notes.placing.has_asked_in_vain or may_meet_full_nodes(self._state, requirements):
                    pod = for_autoscalers(self._state, pod)
                _open_request(work, inputs, "", pod, None)
                return await self.create(work)
            case Bind(node, facts):
                record = self._reserve(work, inputs, action, seconds)
                _open_request(work, inputs, node.facts.name, binding(facts, node.facts), record)
                return await self.create(work)
            case Replace(facts, why):
                work.notes.placing.has_asked_in_vain |= action.has_asked_in_vain
                return await self._replace(work, facts, why)
            case ReplaceForNode(_, facts):
                return await self._replace(work, facts, "it had only asked for a node, and one has room now")
            case Delegate(pod, choice):
                self._count(choice, seconds)
                self._waits.for_node.remove(work.uid)
                _open_request(work, inputs, "", pod, None)
                return await self.create(work)
            case Wait():
                self._count(action.choice, seconds)
                if action.until in {Until.ROOM, Until.ITS_TURN} and work.notes.placing.waits_since_s is None:
                    work.notes.placing.waits_since_s = work.now_s
                return await self._wait(work, await self._after_dry_run(work, inputs, action), inputs.excluded)
        self._waits.stop_waiting(work)
        return REQUEUE

    def _decide(self, work: Work, inputs: SandboxInputs) -> Action:
        """Decide again for as long as a Sandbox that waits ahead of this one needs the chosen node."""
        while isinstance(action := decide(work.sandbox, inputs, self._cluster()), Create | Bind | ReplaceForNode):
            if not self._waits.keep_for_another(work.ticket, action.requirements, action.node):
                break
            inputs.kept |= {action.node.facts.uid}
        return action

    async def create(self, work: Work) -> PodFacts | Result:
        """Send the open request, for the first time or again."""
        with self._state.admission.creating(work.sandbox.namespace):
            answer = await self._creates.send(work)
        return await self._wait(work, answer) if isinstance(answer, Wait) else answer

    # --- gathering ---

    async def _gather(self, work: Work, unbound: PodFacts | None) -> SandboxInputs | None:  # noqa: PLR0911 - Each read may end it.
        """Return None if the Sandbox has changed meanwhile. Stop early if it must wait anyway, to save requests."""
        state = self._state
        sandbox = work.sandbox
        notes = work.notes
        inputs = SandboxInputs(work.next_attempt, work.run_as(state.settings.run_as), work.seen.waits_for)
        if unbound is not None:
            inputs.pod = unbound
            inputs.attempt = work.number_of(unbound)
            notes.attempts.count(inputs.attempt)
            inputs.may_bind = await state.unbound.is_permitted()
            inputs.has_asked_in_vain = notes.placing.has_asked_in_vain
        inputs.backoff_seconds = notes.backoff.seconds_left(work.now_s, sandbox.spec)
        if inputs.backoff_seconds > 0:
            is_rejected = notes.backoff.is_rejected(work.now_s, sandbox.spec)
            return replace(inputs, backoff_reason=notes.backoff.reason if is_rejected else None)

        if not await self._reader.confirm_network_known(work):
            return None
        inputs.network = state.networks.network_for(sandbox)
        inputs.network_obstacle = state.networks.prepare(sandbox.namespace, inputs.network)
        if inputs.network_obstacle is not None:
            return inputs

        inputs.requirements, inputs.spec_problem = await self._validate(work)
        if inputs.spec_problem or inputs.requirements is None:
            return inputs
        inputs.requirements = state.admission.within_limit_range(inputs.requirements)
        inputs.webhook_failure = "" if unbound else await self._ask_failing_webhook(work, inputs)
        if inputs.webhook_failure:
            return inputs

        await self._waits.priorities.refresh(inputs.requirements.priority_class)
        if not await self._reader.confirm_current(work) or not self._reader.is_unchanged(work):
            return None
        inputs.excluded = notes.excluded.refresh(state.fleet.nodes, work.now_s, sandbox.spec)
        if notes.excluded.failed_starts or notes.excluded.failed_nodes:
            # A Sandbox has only a few Pods, so it must not spend another on the try of a failing node.
            inputs.excluded |= failing_nodes(state, sandbox.namespace)
        if unbound is None:
            closed = inputs.excluded | self._waits.kept_for_others(work.uid)
            inputs.warm_pod = await self._claims.find(work, inputs.requirements, closed)
            if not isinstance(inputs.warm_pod, Hit):
                await state.admission.wait_for_first_answer(sandbox.namespace)
                await self._gather_for_unbound_pod(work, inputs, inputs.requirements)
        else:
            inputs.can_preempt = await self._can_preempt(inputs, inputs.requirements)
        if not self._reader.is_unchanged(work) or (unbound is not None and state.pod_of(work.uid) is not unbound):
            return None
        self._gather_for_cold_start(work, inputs, inputs.requirements)
        return inputs

    async def _gather_for_unbound_pod(self, work: Work, inputs: SandboxInputs, requirements: Requirements) -> None:
        state = self._state
        sandbox = work.sandbox
        notes = work.notes.placing
        inputs.admission_changes_placement = state.admission.changes_placement(sandbox.namespace)
        inputs.waited_seconds = notes.waited_seconds(work.now_s)
        if not inputs.admission_changes_placement and seconds_until_asking(requirements, inputs, self._cluster()) > 0:
            return
        inputs.may_bind = await state.unbound.is_permitted()
        inputs.can_preempt = await self._can_preempt(inputs, requirements)
        inputs.has_too_many_unbound = not state.unbound.allowance(sandbox.namespace, requirements.nominal)
        if inputs.admission_changes_placement and not may_create_unbound(
            sandbox, requirements, inputs, self._cluster()
        ):
            source = source_of(sandbox, inputs.network)
            if notes.dry_run is None or notes.dry_run[0] != source or notes.dry_run[1] is None:
                notes.dry_run = source, (await self._dry_run(work, inputs)).pod
            inputs.dry_run_pod = notes.dry_run[1]

    async def _can_preempt(self, inputs: SandboxInputs, requirements: Requirements) -> bool:
        if not inputs.may_bind or self._state.settings.scheduler_after_seconds is None:
            return False  # It would change nothing, so save the request.
        return await self._waits.priorities.can_preempt(requirements.priority_class)

    def _gather_for_cold_start(self, work: Work, inputs: SandboxInputs, requirements: Requirements) -> None:
        waits = self._waits
        notes = work.notes
        if (cleared := self._claims.cleared_node(work)) is not None:
            inputs.requirements = requirements = replace(requirements, preferred_node=cleared)
        requirements = admitted_requirements(requirements, inputs)
        inputs.quota_rejection = None if inputs.pod else waits.quota_rejection_ahead(work)
        inputs.last_node_failure = notes.excluded.last_message
        inputs.was_unschedulable = notes.excluded.has_unbindable
        inputs.has_equal_ahead = waits.for_node.must_wait(work.uid, waits.group_of(requirements, inputs.excluded))
        inputs.priority_problem = waits.priorities.problem
        inputs.waited_seconds = notes.placing.waited_seconds(work.now_s)
        inputs.recheck_seconds = notes.excluded.next_end_s(work.now_s) - work.now_s
        if notes.placing.requirements_for(work.sandbox.generation) is None:
            inputs.recheck_seconds = min(inputs.recheck_seconds, _RECHECK_SECONDS)

    def _cluster(self) -> ClusterInputs:
        state = self._state
        return ClusterInputs(state.fleet, state.flags.parameters, state.settings, state.rng, state.now_s())

    async def _validate(self, work: Work) -> tuple[Requirements | None, str]:
        """Return the requirements of the last valid spec, and what is wrong with the current one."""
        notes = work.notes.placing
        if (known := notes.requirements_for(work.sandbox.generation)) is not None:
            return known, ""
        verdict = await Validator(self._state).validate(work.sandbox)
        if verdict.requirements is not None and not verdict.depends_on_other_objects:
            notes.requirements = verdict.requirements
            notes.checked_generation = work.sandbox.generation
        return verdict.requirements or notes.requirements, verdict.message

    async def _ask_failing_webhook(self, work: Work, inputs: SandboxInputs) -> str:
        """While a namespace's webhook fails, ask with a dry run, which needs no node. Return the failure if it lasts.

        Only one Sandbox asks at a time. The others take the last answer, so that they need not queue up behind it.
        """
        namespace = work.sandbox.namespace
        failure = self._state.api.creates.webhook_failure(namespace)
        if not failure or namespace in self._asking:
            return failure
        self._asking.add(namespace)
        try:
            error = (await self._dry_run(work, inputs)).error
        finally:
            self._asking.remove(namespace)
        return error.message if error is not None and error.webhook_failed else ""

    async def _dry_run(self, work: Work, inputs: SandboxInputs) -> DryRun:
        def build(user: RunAs) -> dict[str, Any] | None:
            return unbound_pod(work.sandbox, replace(inputs, run_as=user), self._cluster())

        return await dry_run(self._state, work.sandbox, build, inputs.requirements)

    # --- acting ---

    def _reserve(self, work: Work, inputs: SandboxInputs, create: Create | Bind, seconds: float) -> Record:
        state = self._state
        sandbox = work.sandbox
        number = inputs.attempt
        parameters = state.flags.parameters
        node_name = create.node.facts.name
        attempt_id = sandbox.attempt_id(number)
        state.metrics.count_image(reserve(state.request(create.requirements), attempt_id, create.node))
        self._count(choice := create.choice, seconds)
        record = decision_record(choice, number, parameters, utc(state.wall_s()))
        text = "Sandbox %s/%s: attempt %d goes to %s, score %.3f."
        LOG.info(text, sandbox.namespace, sandbox.name, number, node_name, record.score, extra=EVERY_ONE)
        ignored = ignored_preferences(sandbox.spec)
        left_to_scheduler = scheduler_features(sandbox.spec)
        message = placed_message(choice, parameters, create.requirements, ignored, left_to_scheduler)
        state.decisions.add(sandbox.namespace, sandbox.name, record, message)
        work.notes.backoff.end()
        self._waits.for_node.remove_placed(work.ticket)
        return Record.encode(number, record, message)

    async def _replace(self, work: Work, unbound: PodFacts, why: str) -> Result:
        work.notes.pod.taken_by = why
        return await self._remover.remove(work, unbound, only_if_unchanged=True)

    def _count(self, choice: NodeChoice | None, seconds: float) -> None:
        if choice is not None:
            self._state.metrics.placement_seconds.observe(seconds)
            self._state.metrics.count_decision(self._state.flags.parameters.mode, choice)

    async def _after_dry_run(self, work: Work, inputs: SandboxInputs, wait: Wait) -> Wait:
        """Try the Pod of a Sandbox that has found no node, if the result can change anything.

        Warm Pods must not give way to a Pod that would be rejected, and admission may add the toleration that it lacks.
        """
        admission = self._state.admission
        requirements = inputs.requirements
        if wait.until is not Until.ROOM or inputs.pod is not None or requirements is None:
            return wait
        displaces = work.uid not in self._waits.for_node and self._claims.has_warm_pods()
        is_tainted = wait.choice is not None and Rejection.TAINTED in wait.choice.rejected
        if not displaces and not (
            is_tainted and not inputs.admission_changes_placement and admission.take_dry_run(requirements)
        ):
            return wait
        error = (await self._dry_run(work, inputs)).error
        self._waits.retry_without_node()  # Capacity may have been freed during the dry run.
        if admission.changes_placement(work.sandbox.namespace) and not inputs.admission_changes_placement:
            return replace(wait, reason=None, retry_seconds=0.0)
        if error is None or not displaces or self._claims.could_free_quota(work, error.message):
            return wait
        return rejected(rejection_reason(error), error.message, wait.requirements)

    async def _wait(self, work: Work, wait: Wait, excluded: frozenset[str] = frozenset()) -> Result:
        """Put a Sandbox into the right queue, and write why it waits."""
        waits = self._waits
        record = None
        pause = inf
        match wait:
            case Wait(until=Until.CURRENT_BACKOFF):
                waits.for_node.remove(work.uid)
            case Wait(until=Until.NEW_BACKOFF, reason=PlacedReason() as reason):
                pause = waits.back_off(work, reason, wait.message)
            case Wait(until=Until.QUOTA):
                pause = waits.hold_back_for_quota(work)
            case Wait(until=Until.ROOM, requirements=Requirements() as requirements, choice=choice):
                record = None if choice is None else self._record_no_node(work, choice, wait.message)
                is_held_back = choice is not None and Rejection.KEPT in choice.rejected
                pause = waits.wait_for_node(work, requirements, excluded, is_held_back=is_held_back)
                if choice is not None and Rejection.MEMORY_CEILING in choice.rejected:
                    waits.for_node.recheck_later()
            case Wait(until=Until.ITS_TURN):
                pass
            case _:
                waits.forget(work.uid)
        written = DONE
        if wait.reason is not None:
            written = await self._writer.write_waiting(
                work, wait.reason, wait.message, record=record, requirements=wait.requirements
            )
        if wait.mark is not None:
            await ask_for_node(self._state, wait.mark)
        return min(Result(wait.retry_seconds), Result(pause), written)

    def _record_no_node(self, work: Work, choice: NodeChoice, message: str) -> Decision:
        record = decision_record(choice, work.status.attempt, self._state.flags.parameters, work.now)
        if work.uid not in self._waits.for_node:  # Log only the first decision, because retries would flood the log.
            self._state.decisions.add(work.sandbox.namespace, work.sandbox.name, record, message)
        return record


def _open_request(
    work: Work, inputs: SandboxInputs, node_name: str, body: dict[str, Any], record: Record | None
) -> None:
    attempts = work.notes.attempts
    attempt_id = work.sandbox.attempt_id(inputs.attempt)
    binds_pod_uid = "" if inputs.pod is None else inputs.pod.uid
    attempts.open_request = OpenRequest(inputs.attempt, attempt_id, node_name, body, inputs.requirements, binds_pod_uid)
    attempts.record = record
