"""Creates the missing Pods of a pool, placing them like Sandboxes but with lower priority."""

import asyncio
from collections import Counter
from dataclasses import replace
from itertools import chain
from math import inf

from sandberth.control.cache.cluster import State
from sandberth.control.pools import sparenodes
from sandberth.control.pools.asking import ask_for_nodes
from sandberth.control.pools.inventory import Inventory
from sandberth.control.pools.notes import PoolNotes, Problem
from sandberth.control.pools.preemption import Preemption
from sandberth.control.pools.template import Template
from sandberth.control.scheduling.admission import RECHECK_SECONDS
from sandberth.control.scheduling.attempt import Attempts, OpenRequest
from sandberth.control.scheduling.binder import Binder, NameTaken, Rejected, Unanswered, rejection_reason
from sandberth.control.scheduling.explanation import no_node_message
from sandberth.core.errors import SandberthError
from sandberth.core.nodes.constraints import ARCHITECTURE_LABEL, Rejection
from sandberth.core.placement.bestofk import choose, reserve
from sandberth.core.placement.choice import NodeChoice
from sandberth.core.placement.eligibility import admits
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Node
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.retries import Outcome, outcome_of, pause_after
from sandberth.kube.names import PlacedReason, PoolReason
from sandberth.kube.podbuilding import launcher
from sandberth.kube.podbuilding.admitted import as_admitted
from sandberth.kube.podbuilding.unbound import binding
from sandberth.kube.podbuilding.warmpod import slot_of
from sandberth.kube.resources.pods import PodFacts
from sandberth.kube.resources.sandboxpool import SandboxPool

# A pool starts at most this many Pods on a node at once, because a busy kubelet is slow to act on a claim.
MAX_STARTING_PER_NODE = 4
_CREATES_AT_ONCE = 8
_LOW_DIVISOR = 4
_NO_NODE_RETRY_SECONDS = 1.0
_LAUNCHER_CHECK_SECONDS = 30.0
_GIVING_WAY = Problem(PoolReason.GIVING_WAY, "other Pods wait for the capacity or the quota")
_TAKEN_OVER = Problem(PlacedReason.NO_ELIGIBLE_NODE, "it cannot ask for nodes, because admission changes schedulerName")
_TAKEN_OVER_SECONDS = 60.0


class Refill:
    """Places and creates warm Pods. Failures are recorded in `PoolBackoff.problem`."""

    def __init__(self, state: State, binder: Binder, preemption: Preemption) -> None:
        self._state = state
        self._binder = binder
        self._preemption = preemption

    async def fill(self, template: Template, notes: PoolNotes, inventory: Inventory) -> None:
        """Create some of the missing Pods, unless the pool must wait."""
        pool = template.pool
        if notes.creates or self._state.now_s() < notes.backoff.retry_at_s:
            return
        notes.backoff.problem = None
        if pool.spec.on_claim and (inventory.missing or inventory.starting):
            await self._ensure_launcher(pool, notes)
        if not inventory.missing:
            notes.lacks_nodes_since_s = inf
        if notes.backoff.problem is not None or not inventory.missing:
            return
        if inventory.unbound and not await self._state.unbound.is_permitted():
            for pod in inventory.unbound:
                self._state.warm.discard(pod.uid)
            return
        if len(inventory.unbound) >= inventory.missing and not inventory.bindable:
            self._wait(notes, Problem(PlacedReason.SCHEDULING_GATED, "admission gave its Pods a scheduling gate"))
            return
        if obstacle := self._state.networks.prepare(pool.metadata.namespace, template.network):
            reason = PoolReason.FILLING if obstacle.is_brief else obstacle.reason
            self._wait(notes, Problem(reason, obstacle.message))
            return
        if self._preemption.needs_quota(pool.metadata.namespace) or self._preemption.conflicts.is_paused(pool.uid):
            self._wait(notes, _GIVING_WAY)
            return
        if (decision := self._place(template, notes, inventory)) is not None:
            self._wait(notes, problem := self._no_node(template, decision))
            if problem is not _GIVING_WAY and Rejection.STARTING not in decision.rejected:
                await ask_for_nodes(self._state, template, notes, inventory)
        await self.send(pool.uid, notes)

    async def send(self, uid: str, notes: PoolNotes) -> None:
        """Send the pool's creates and bindings. Those that get no response are kept for a retry."""
        results = await asyncio.gather(*(self._send(uid, notes, create) for create in notes.creates))
        notes.creates = [create for create in notes.creates if create.open_request is not None]
        if (error := next(filter(None, results), None)) is None:
            notes.backoff.rejections = 0
        elif "violates PodSecurity" in str(error) and notes.non_root_until_s <= self._state.now_s():
            notes.non_root_until_s = self._state.now_s() + RECHECK_SECONDS
        else:
            self._back_off(notes, error)

    def take_misplaced(self, template: Template, notes: PoolNotes, inventory: Inventory) -> list[PodFacts]:
        """Remove and return the ready Pods that should be replaced because their node is spare."""
        state = self._state
        if not inventory.ready:
            notes.spare_since_s = {}
            return []
        requirements = self._as_admitted(template.requirements, inventory.ready[-1])
        unusable = notes.backoff.refresh_avoided_nodes(state.now_s()) | self._nodes_without_launcher(template.pool)
        return sparenodes.take_pods(state, requirements, notes, inventory, frozenset(unusable))

    async def _send(self, uid: str, notes: PoolNotes, create: Attempts) -> SandberthError | None:
        try:
            pod = await self._binder.send(uid, create)
        except NameTaken:
            # A Pod with this name exists. That is no error, because the pool's next create uses a new name.
            return None
        except (Rejected, Unanswered) as failure:
            return failure.error
        if pod is not None and not pod.node_name and pod.unbound is None and not pod.deleting:
            self._wait(notes, _TAKEN_OVER, _TAKEN_OVER_SECONDS)
        elif pod is not None and pod.unbound is None:
            notes.deleted_blocking = 0
            notes.created_s[pod.uid] = self._state.now_s()
        return None

    def _batch_size(self, notes: PoolNotes, inventory: Inventory) -> int:
        """Return how many Pods to create now. Unless the pool runs low, its creates must not delay any Sandbox."""
        claims = self._state.warm.claims
        now_s = self._state.now_s()
        is_low = len(inventory.ready) + len(inventory.starting) < inventory.wanted / _LOW_DIVISOR
        if not is_low and claims.is_burst(now_s):
            return 0
        is_busy = self._state.api.creates.in_flight or claims.is_claiming(now_s)
        return 1 if notes.backoff.rejections or (is_busy and not is_low) else min(inventory.missing, _CREATES_AT_ONCE)

    def _place(self, template: Template, notes: PoolNotes, inventory: Inventory) -> NodeChoice | None:
        """Reserve nodes for some Pods, the unbound ones first. Return the decision if there is no node for any."""
        state = self._state
        pool = template.pool
        starting = Counter(pod.node_uid for pod in inventory.starting if pod.phase == "Pending")
        unusable = notes.backoff.refresh_avoided_nodes(state.now_s()) | self._nodes_without_launcher(pool)
        # Admission may add containers or requests to a Pod, so a pool first creates a single Pod to learn its real
        # size.
        example = next(chain(reversed(inventory.starting), reversed(inventory.ready)), None)
        requirements = template.requirements if example is None else self._as_admitted(template.requirements, example)
        count = 1 if example is None else self._batch_size(notes, inventory)
        pods: list[PodFacts | None] = [*inventory.bindable[:count]]
        if pods:  # Admission may allow more nodes, but a pool keeps its Pods only on those that its template allows.
            unusable |= {uid for uid, node in state.fleet.nodes.items() if not admits(node, requirements)}
        pods += [None] * min(count - len(pods), inventory.missing - len(inventory.unbound))
        for pod in pods:
            slot = template.next_slot(state, notes) if pod is None else slot_of(pod)
            needs = requirements if pod is None else as_admitted(requirements, pod)
            busy = {uid for uid, count in starting.items() if count >= MAX_STARTING_PER_NODE}
            if busy:  # Wait for the busy nodes rather than keep a spare one alive.
                busy |= sparenodes.uids(state, needs)
            request = state.request(needs, frozenset(unusable | busy | self._preemption.kept))
            while (decision := choose(request)).chosen and self._preemption.keep_from_pool(needs, decision.chosen.node):
                request = replace(request, kept=request.kept | {decision.chosen.node.facts.uid})
            if decision.chosen is None:
                return None if busy or notes.creates else decision
            state.metrics.count_image(reserve(request, pool.attempt_id(slot), decision.chosen.node))
            notes.last_slot = max(slot, notes.last_slot)
            starting[decision.chosen.node.facts.uid] += 1
            notes.creates.append(self._request(template, notes, decision.chosen.node, pod))
        return None

    def _as_admitted(self, requirements: Requirements, example: PodFacts) -> Requirements:
        """Return a template's requirements with the requests of one of its Pods, if admission has changed them."""
        node = self._state.fleet.by_name(example.node_name)
        percent = self._state.flags.best_of_k_max_overcommit
        asked = requirements.requests_at(percent if node is None else node.overcommit_percent(percent))
        # If the Pod differs from the template only in its CPU request, do not assume that admission changed the Pod.
        # The request depends on the CPU overcommitment setting, which may have changed since the Pod was created.
        if example.requests == asked or (
            requirements.divides_cpu and replace(example.requests, cpu_millicores=asked.cpu_millicores) == asked
        ):
            return requirements
        return replace(requirements, nominal=example.nominal, requests=example.requests, divides_cpu=False)

    def _nodes_without_launcher(self, pool: SandboxPool) -> set[str]:
        nodes = self._state.fleet.nodes if pool.spec.on_claim else {}
        supported = launcher.ARCHITECTURES
        return {uid for uid, node in nodes.items() if node.facts.labels.get(ARCHITECTURE_LABEL) not in supported}

    def _request(self, template: Template, notes: PoolNotes, node: Node, pod: PodFacts | None) -> Attempts:
        state = self._state
        slot = notes.last_slot if pod is None else slot_of(pod)
        percent = node.overcommit_percent(state.flags.best_of_k_max_overcommit)
        body = template.build(state, notes, node.facts, percent) if pod is None else binding(pod, node.facts)
        attempt_id = template.pool.attempt_id(slot)
        pod_uid = "" if pod is None else pod.uid
        return Attempts(state.now_s(), OpenRequest(slot, attempt_id, node.facts.name, body, binds_pod_uid=pod_uid))

    def _no_node(self, template: Template, decision: NodeChoice) -> Problem:
        if self._preemption.kept or Rejection.KEPT in decision.rejected:
            return _GIVING_WAY
        message = no_node_message(decision, len(self._state.fleet.nodes), template.requirements)
        if template.pool.spec.on_claim and Rejection.EXCLUDED in decision.rejected:
            message += f"; start: OnClaim needs a node with {' or '.join(launcher.ARCHITECTURES)}"
        return Problem(PlacedReason.NO_ELIGIBLE_NODE, message)

    async def _ensure_launcher(self, pool: SandboxPool, notes: PoolNotes) -> None:
        if self._state.now_s() - notes.launcher_checked_s < _LAUNCHER_CHECK_SECONDS:
            return
        try:
            await self._state.api.ensure_configmap(launcher.configmap(pool.metadata.namespace))
        except OSError as error:
            message = f"spec.start: OnClaim needs the launcher, which this build of Sandberth lacks: {error}"
            self._wait(notes, Problem(PoolReason.INVALID_TEMPLATE, message))
        except ApiError as error:
            if not error.already_exists:
                self._back_off(notes, error)
        else:
            notes.launcher_checked_s = self._state.now_s()

    def _wait(self, notes: PoolNotes, problem: Problem, seconds: float = _NO_NODE_RETRY_SECONDS) -> None:
        notes.backoff.wait(problem, self._state.now_s() + seconds)

    def _back_off(self, notes: PoolNotes, error: SandberthError) -> None:
        notes.backoff.rejections += 1
        notes.backoff.retry_at_s = self._state.now_s() + pause_after(error, notes.backoff.rejections, self._state.rng)
        if isinstance(error, ApiError) and outcome_of(error) is Outcome.REJECTED:
            notes.backoff.problem = Problem(rejection_reason(error), error.message)
        else:
            notes.backoff.problem = Problem(PlacedReason.CREATE_UNANSWERED, str(error))
