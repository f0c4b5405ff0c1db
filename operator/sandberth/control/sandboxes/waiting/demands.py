"""Shows the pools what waiting Sandboxes need, so that warm Pods give way to them."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, replace
from math import inf

from pydantic import ValidationError

from sandberth.control.cache.cluster import State
from sandberth.control.sandboxes.reconcile.notes import NotesBySandbox
from sandberth.control.sandboxes.reconcile.work import Ticket
from sandberth.control.sandboxes.waiting.order import GroupKey
from sandberth.control.sandboxes.waiting.queues import WaitQueues
from sandberth.control.scheduling.warmstart import Hit, find_warm_pod
from sandberth.core.placement.bestofk import choose
from sandberth.core.placement.choice import NodeChoice
from sandberth.core.placement.keys import NamespaceKey, NamespaceKeys
from sandberth.core.placement.preemption import Demand
from sandberth.core.placement.request import Request
from sandberth.kube.podbuilding.template import scheduler_features

_WARM_POD_TICKET = Ticket(created_s=inf, first_version=0, uid="", namespace="")  # It comes after every Sandbox.


@dataclass(frozen=True, slots=True)
class SandboxDemands:
    _state: State
    _notes: NotesBySandbox
    _waits: WaitQueues

    def demands_without_node(self) -> list[Demand]:
        """Return what the Sandboxes that wait for a node need, in the order in which they get room."""
        demands = []
        counts: Counter[tuple[GroupKey, NamespaceKey]] = Counter()
        kept = self._waits.kept.nodes()
        kept_for_earlier: frozenset[str] = frozenset()
        for head in self._waits.for_node.backlog.heads():
            ticket = head.ticket
            key = head.group.key
            namespace_keys = NamespaceKeys(self._state.fleet, key.requirements, self._state.flags.parameters)
            if head.is_first:
                for namespace, tickets in head.group.tickets.items():
                    counts[key, namespace_keys.key_of(namespace)] += len(tickets)
            count = counts[key, namespace_keys.key_of(ticket.namespace)]
            demand = Demand(head.requirements, count, key.excluded | kept_for_earlier)
            if self._can_claim_by_now(ticket.uid, demand):
                self.retry_without_node()  # Preemption would delete the very Pod that it can take.
            else:
                demands.append(demand)
            if ticket.uid in kept:
                kept_for_earlier |= {kept[ticket.uid]}
        return demands

    def _can_claim_by_now(self, uid: str, demand: Demand) -> bool:
        notes = self._notes.get(uid)
        seen = self._state.stores.sandboxes.get(uid)
        if notes is None or seen is None or not notes.claim.awaits_warm_pod:
            return False
        try:
            sandbox = seen.parse()
        except ValidationError:
            return False
        if scheduler_features(sandbox.spec):
            return False  # Only the API server knows whether its anti-affinity allows the claim.
        return isinstance(find_warm_pod(self._state, sandbox, demand.requirements, demand.excluded), Hit)

    def choose_for_pool(self, request: Request) -> NodeChoice:
        """Choose a node for a new warm Pod. Those whose room a waiting Sandbox needs are kept for that one instead."""
        keeper = self._waits.keeper
        ahead = None
        while (choice := choose(request)).chosen is not None:
            ahead = ahead or keeper.begin_decision(_WARM_POD_TICKET, request.requirements)
            need = ahead.need_for_room(choice.chosen.node)
            if need is None:
                break
            keeper.keep(need)
            request = replace(request, kept=request.kept | {need.node.facts.uid})
        return choice

    def quota_rejections(self, namespace: str, since_s: float) -> Iterator[tuple[str, str]]:
        return self._waits.for_quota.messages(namespace, since_s)

    def retry_without_node(self) -> None:
        self._waits.retry_without_node()
