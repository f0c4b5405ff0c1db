"""Chooses a warm Pod or a node for a Sandbox, or reports why none fits. `creates.py` then creates the Pod."""

from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from sandberth.control.cache.cluster import State
from sandberth.control.sandboxes.placing.claims import Claims
from sandberth.control.sandboxes.reads import Reader
from sandberth.control.sandboxes.starts import failing_nodes
from sandberth.control.sandboxes.statuswriter import StatusWriter
from sandberth.control.sandboxes.transitions import run_as
from sandberth.control.sandboxes.waiting import Waits
from sandberth.control.sandboxes.work import Work
from sandberth.control.scheduling.admission import dry_run
from sandberth.control.scheduling.attempt import Attempt, Record
from sandberth.control.scheduling.binder import rejection_reason
from sandberth.control.scheduling.explanation import decision_record, no_node_message
from sandberth.control.scheduling.quota import quota_victims
from sandberth.control.scheduling.requirements import Validator
from sandberth.control.scheduling.scheduler import schedule
from sandberth.control.scheduling.warmstart import Hit, has_ready_pod
from sandberth.core.constraints import Rejection
from sandberth.core.fit import Requirements
from sandberth.core.placement import NodeChoice
from sandberth.kube.api.errors import ApiError
from sandberth.kube.names import WAITS_FOR_NODE, PlacedReason, RunAs
from sandberth.kube.podbuilding.building import build_pod, build_unplaced_pod
from sandberth.kube.podbuilding.template import has_lost_network_field, scheduler_features
from sandberth.kube.resources.pods import PodFacts, PodSpecError

# A waiting Sandbox rereads its volumes and RuntimeClass this often, because the operator does not watch them.
_RECHECK_SECONDS = 60.0
_WARM_POD_POLL_SECONDS = 2.0
_SHORTAGES = frozenset(
    {
        Rejection.OVERCOMMIT,
        Rejection.CPU,
        Rejection.MEMORY,
        Rejection.PODS,
        Rejection.EXTENDED,
        Rejection.EPHEMERAL_STORAGE,
    }
)


@dataclass(frozen=True, slots=True)
class Placer:
    """Places Sandboxes that need a Pod."""

    _state: State
    _reader: Reader
    _writer: StatusWriter
    _waits: Waits
    _claims: Claims
    _asking: set[str] = field(default_factory=set)  # The namespaces in which a dry run is testing a failing webhook.

    async def place(self, work: Work) -> bool:
        """Claim a warm Pod, prepare a new Pod, or let the Sandbox wait. Return whether a Pod must now be created."""
        backoff, spec = work.memory.backoff, work.sandbox.spec
        if work.postpone(backoff.seconds_left(work.now_s, spec)):
            self._waits.for_node.remove(work.uid)  # A Sandbox in backoff must not block those queued behind it.
            if backoff.is_rejected(work.now_s, spec) and work.seen.waits_for == backoff.reason:
                await self._writer.write_still_waiting(work)
            return False
        if not await self._prepare_network(work):
            return False
        requirements = work.memory.placing.requirements_for(work.sandbox.generation) or await self._validate(work)
        if requirements is None or await self._reject_if_webhook_fails(work, requirements):
            return False
        await self._waits.priorities.refresh(requirements.priority_class)
        if not await self._reader.confirm_current(work) or self._state.streams.sandboxes.get(work.uid) is not work.seen:
            work.requeue()  # The Sandbox changed while the operator waited for the API server.
            return False
        excluded = work.memory.excluded.refresh(self._state.fleet.nodes, work.now_s, spec)
        if excluded:
            work.requeue(work.memory.excluded.next_end_s(work.now_s) - work.now_s)
        if work.memory.excluded.failed_starts:
            # A Sandbox has only a few Pods, so it must not spend another on the try of a failing node.
            excluded |= failing_nodes(self._state, work.sandbox.namespace)
        if await self._claims.start(work, requirements, excluded | self._waits.kept_for_others(work.uid)):
            self._waits.stop_waiting(work)
            return False
        if (cleared := self._state.warm.cleared.get(work.uid)) is not None:
            requirements = replace(requirements, preferred_node=cleared.name)
        return await self._start_cold(work, requirements, excluded)

    async def abandon_unschedulable(self, work: Work, pod: PodFacts) -> bool:
        """End the attempt of an unschedulable Pod if a warm Pod or a cleared node is ready. Return whether it ended."""
        warm = self._state.warm
        if pod.unschedulable is None or pod.deleting or work.has_stored_end_of(pod) or not warm.pools:
            return False
        work.requeue(_WARM_POD_POLL_SECONDS)
        cleared = warm.cleared.get(work.uid)
        if cleared is not None and cleared.for_pod_uid == pod.uid and warm.pods.keys().isdisjoint(cleared.deleted_uids):
            change = f"warm Pods gave way on {cleared.name}"
        elif await self._try_choosing_warm_pod(work):
            change = "a warm Pod became ready"
        else:
            return False
        message = f"{change} while kube-scheduler could not bind the new Pod: {pod.unschedulable}"
        await self._writer.write_attempt_ended(work, work.number_of(pod), PlacedReason.UNSCHEDULABLE, message)
        return True

    async def _prepare_network(self, work: Work) -> bool:
        """Set the network of a Sandbox's next Pod. Return False if the Sandbox must wait for it."""
        networks, namespace = self._state.networks, work.sandbox.namespace
        if has_lost_network_field(work.sandbox) and not await self._reader.confirm_fields_complete(work):
            work.requeue()
            return False
        # Read a namespace that is not cached yet, because it may demand a stricter network than the Sandbox asks for.
        if networks.namespaces.by_name("", namespace) is None and not networks.read_problem():
            await self._state.read_namespace(namespace)
        work.network = networks.network_for(work.sandbox)
        obstacle = networks.prepare(namespace, work.network)
        if obstacle is None:
            return True
        self._waits.forget(work.uid)  # A Sandbox that cannot start must not block those queued behind it.
        work.requeue(obstacle.retry_seconds)
        if not obstacle.is_brief:
            await self._writer.write_waiting(work, obstacle.reason, obstacle.message)
        return False

    async def _try_choosing_warm_pod(self, work: Work) -> bool:
        state, sandbox = self._state, work.sandbox
        if not has_ready_pod(state, sandbox):
            return False
        requirements = (await Validator(state).validate(sandbox)).requirements
        excluded = work.memory.excluded.refresh(state.fleet.nodes, work.now_s, sandbox.spec)
        excluded |= self._waits.kept_for_others(work.uid)
        return requirements is not None and isinstance(await self._claims.choose_pod(work, requirements, excluded), Hit)

    async def _validate(self, work: Work) -> Requirements | None:
        """Return the requirements of a Sandbox, or reject it and return None."""
        memory, verdict = work.memory.placing, await Validator(self._state).validate(work.sandbox)
        if verdict.requirements is None:
            reason = PlacedReason.INVALID_POD
            self._waits.back_off(work, reason, verdict.message)
            await self._writer.write_waiting(work, reason, verdict.message, requirements=memory.requirements)
        elif not verdict.depends_on_other_objects:
            memory.requirements, memory.checked_generation = verdict.requirements, work.sandbox.generation
        return verdict.requirements

    async def _start_cold(self, work: Work, requirements: Requirements, excluded: frozenset[str]) -> bool:
        if (rejection := self._waits.hold_back_for_quota(work)) is not None:
            await self._wait_behind_others(work, requirements, rejection)
            return False
        waiting, group = self._waits.for_node, self._waits.group_of(requirements, excluded)
        if not excluded and self._suits_our_scheduler(work, requirements) and self._open_unplaced(work, requirements):
            waiting.remove(work.uid)
            return True
        keeps_its_place = work.seen.waits_for in WAITS_FOR_NODE and waiting.must_wait(work.uid, group)
        decision = None if keeps_its_place else self._open_on_best_node(work, requirements, excluded)
        if decision is not None and decision.chosen is not None:
            work.memory.backoff.end()
            waiting.remove_placed(work.ticket)
            return True
        if self._leave_to_scheduler(work, requirements):
            waiting.remove(work.uid)
            return True
        if work.memory.placing.requirements_for(work.sandbox.generation) is None:
            work.requeue(_RECHECK_SECONDS)
        if decision is None:
            await self._writer.write_still_waiting(work)
        elif not await self._reject_if_never_admitted(work, requirements):
            await self._wait_for_node(work, decision, requirements, excluded)
        return False

    async def _wait_behind_others(self, work: Work, requirements: Requirements, rejection: str) -> None:
        if work.seen.waits_for == PlacedReason.QUOTA_EXCEEDED:
            await self._writer.write_still_waiting(work)
            return
        message = f"other Sandboxes are ahead of it: {''.join(rejection.partition('exceeded quota')[1:])}"
        await self._writer.write_waiting(work, PlacedReason.QUOTA_EXCEEDED, message, requirements=requirements)

    async def _reject_if_webhook_fails(self, work: Work, requirements: Requirements) -> bool:
        """While a namespace's webhook fails, ask with a dry run, which needs no node. Return whether it still does.

        Only one Sandbox asks at a time. The others take the last answer, so that they need not queue up behind it.
        """
        namespace = work.sandbox.namespace
        failure = self._state.api.creates.webhook_failure(namespace)
        if failure and namespace not in self._asking:
            self._asking.add(namespace)
            try:
                error = await self._dry_run(work, requirements)
            finally:
                self._asking.remove(namespace)
            failure = error.message if error is not None and error.webhook_failed else ""
        if failure:
            await self._reject(work, PlacedReason.REFUSED_BY_POLICY, failure, requirements)
        return bool(failure)

    async def _dry_run(self, work: Work, requirements: Requirements) -> ApiError | None:
        try:
            return (await dry_run(self._state, work.sandbox, partial(self._unplaced_pod, work, requirements))).error
        except PodSpecError:
            return None  # No node can match contradictory node selectors, so the Sandbox takes room from nobody.

    async def _reject(self, work: Work, reason: PlacedReason, message: str, requirements: Requirements) -> None:
        self._waits.back_off(work, reason, message)
        await self._writer.write_waiting(work, reason, message, requirements=requirements)

    async def _reject_if_never_admitted(self, work: Work, requirements: Requirements) -> bool:
        """Try a Sandbox's Pod with a dry run before it may displace warm Pods. Return whether it was rejected."""
        state, sandbox = self._state, work.sandbox
        if work.uid in self._waits.for_node or not state.warm.pods:
            return False
        error = await self._dry_run(work, requirements)
        # Retry the waiting Sandboxes, because capacity may have been freed during the dry run.
        self._waits.retry_without_node()
        warm_pods = [pod for pod in state.warm.pods.values() if pod.namespace == sandbox.namespace] if error else []
        if error is None or quota_victims([error.message], warm_pods):
            return False
        await self._reject(work, rejection_reason(error), error.message, requirements)
        return True

    async def _wait_for_node(
        self, work: Work, decision: NodeChoice, requirements: Requirements, excluded: frozenset[str]
    ) -> None:
        """Queue a Sandbox that no node can take, and write why."""
        exclusions, is_new = work.memory.excluded, work.uid not in self._waits.for_node
        group = self._waits.group_of(requirements, excluded)
        self._waits.for_quota.remove(work.uid)
        self._waits.for_node.add(work.ticket, group, is_held_back=Rejection.KEPT in decision.rejected)
        message = no_node_message(decision, len(self._state.fleet.nodes), requirements)
        reason = PlacedReason.NODES_REFUSED if excluded else PlacedReason.NO_ELIGIBLE_NODE
        if exclusions.has_unbindable:
            reason = PlacedReason.UNSCHEDULABLE
            # No other node fits, so schedule a retry of the nodes on which kube-scheduler failed to bind the Pod.
            if exclusions.limit_unbindable():
                work.requeue(exclusions.retry_unbindable_at_s - work.now_s)
        if excluded and exclusions.last_message:
            message += f"; the last was {exclusions.last_message}"
        if self._state.settings.scheduler_after_seconds is None and not _SHORTAGES.isdisjoint(decision.rejected):
            message += "; an autoscaler sees a waiting Sandbox only if the operator has --scheduler-after"
        if requirements.priority_class and self._waits.priorities.problem:
            message += f"; {self._waits.priorities.problem}"
        record = decision_record(decision, work.stored_attempt, self._state.flags.parameters, work.now)
        if is_new:  # Log only the first decision that finds no node, because retries would flood the log.
            self._state.decisions.add(work.sandbox.namespace, work.sandbox.name, record, message)
        await self._writer.write_waiting(work, reason, message, record=record, requirements=requirements)

    def _open_on_best_node(self, work: Work, requirements: Requirements, excluded: frozenset[str]) -> NodeChoice:
        """Choose a node. If one fits, reserve its capacity and prepare the request to create the Pod."""
        sandbox, number = work.sandbox, work.next_attempt
        keep = partial(self._waits.keep_for_another, work.ticket, requirements)
        decision, record = schedule(self._state, sandbox, number, requirements, excluded, keep_for_another=keep)
        if decision.chosen is not None:
            node = decision.chosen.node
            body = build_pod(
                sandbox,
                number,
                requirements,
                node_name=node.facts.name,
                node_uid=node.facts.uid,
                overcommit_percent=node.overcommit_percent(self._state.flags.best_of_k_max_overcommit),
                run_as=run_as(work, self._state.settings.run_as),
                network=work.network,
            )
            self._open(work, node.facts.name, body, record)
        return decision

    def _leave_to_scheduler(self, work: Work, requirements: Requirements) -> bool:
        """Let kube-scheduler choose the node once a Sandbox has waited `scheduler_after_seconds`.

        A Sandbox that requests an extended resource which no node lists goes to kube-scheduler at once.
        Return whether a Pod was prepared for kube-scheduler.
        """
        memory, after = work.memory.placing, self._state.settings.scheduler_after_seconds
        if self._state.fleet.unlisted(requirements.requests):
            after = 0.0
        if after is None:
            return False
        if memory.waits_since_s is None:
            memory.waits_since_s = work.now_s
        if work.postpone(memory.waits_since_s + after - work.now_s):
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
        """Prepare a Pod whose node kube-scheduler will choose. Return False if no Pod can be built."""
        try:
            body = self._unplaced_pod(work, requirements, run_as(work, self._state.settings.run_as))
        except PodSpecError:
            return False  # No valid Pod can be built from the Sandbox's spec, so kube-scheduler cannot help.
        if self._state.settings.scheduler_name:
            body["spec"]["schedulerName"] = self._state.settings.scheduler_name
        self._open(work, "", body, None)
        return True

    def _unplaced_pod(self, work: Work, requirements: Requirements, user: RunAs) -> dict[str, Any]:
        percent = self._state.flags.parameters.overcommit_percent
        return build_unplaced_pod(
            work.sandbox, work.next_attempt, requirements, overcommit_percent=percent, run_as=user, network=work.network
        )

    def _open(self, work: Work, node_name: str, body: dict[str, Any], record: Record | None) -> None:
        sandbox, number, attempts = work.sandbox, work.next_attempt, work.memory.attempts
        attempts.attempt, attempts.record = Attempt(number, sandbox.attempt_id(number), node_name, body), record
        work.memory.placing.made_from = (sandbox.generation, sandbox.spec.fingerprint)
