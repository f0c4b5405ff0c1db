"""Simulates the operator: a ledger that is driven by the same code as in production.

The Pod cache is the production store, a create goes through `Binder.send` (suspended wherever it waits for the
server), and a change of a Pod reaches the ledger through `EventHandlers.pod`. What is left out is everything that
never touches the ledger: statuses, queues, metrics, JSON.
"""

from collections.abc import Callable, Coroutine, Generator, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import patch

from msgspec.structs import replace

from sandberth.control.cache.accounting import allocation_of
from sandberth.control.cache.cluster import State
from sandberth.control.cache.eventhandlers import EventHandlers
from sandberth.control.queue.limiter import Limiter
from sandberth.control.scheduling import binder
from sandberth.control.scheduling.attempt import Attempts, OpenRequest
from sandberth.control.scheduling.binder import Binder, NameTaken, Rejected, Unanswered
from sandberth.core.accounting.ledger import Ledger
from sandberth.core.errors import SandberthError
from sandberth.core.nodes.images import Images
from sandberth.core.placement.fleet import Fleet
from sandberth.core.resources import Requests, Resources
from sandberth.kube.api.store import Store
from sandberth.kube.resources.pods import PodFacts, Warm
from tests.long.prove.knowledge import Knowledge
from tests.long.prove.simulated_cluster import NAMESPACE, REQUESTS, Pod, ReportInTransit, Request
from tests.support.builders import a_node


class _PendingRequest:
    """Suspends the coroutine that sent a request until the simulation delivers the response."""

    def __init__(self, request: Request) -> None:
        self.request = request

    def __await__(self) -> Generator[Request, Any, Any]:
        return (yield self.request)


class _NullMetrics:
    def __getattr__(self, _: str) -> _NullMetrics:
        return self

    def labels(self, *_: object) -> _NullMetrics:
        return self

    def inc(self) -> None:
        pass

    def observe(self, _: float) -> None:
        pass


@contextmanager
def facts_as_answers() -> Iterator[None]:
    """Let the simulated server answer with PodFacts instead of JSON while schedules run."""
    with patch.object(binder, "convert_pod", lambda facts: facts):
        yield


@dataclass(slots=True, eq=False)
class SandboxState:
    """Holds a Sandbox's placement attempts, the attempt number in its status, and its pending Pod create."""

    name: str
    uid: str
    memory: Attempts
    stored: int = 0
    sending: Coroutine[Any, Any, PodFacts | None] | None = None
    request: Request | None = None

    @property
    def attempt(self) -> OpenRequest | None:
        return self.memory.open_request


class SimulatedOperator:
    ledger_type: type[Ledger] = Ledger  # mutants.py replaces this capacity ledger class with deliberately faulty ones.

    def __init__(self) -> None:
        self.ledger = self.ledger_type()
        self.fleet = Fleet(self.ledger)
        self.knowledge = Knowledge()
        self.pods: Store[PodFacts] = Store()
        self.pods_of: dict[str, set[str]] = {}
        self.now_s = 1_000.0
        # The Pod cache swallows exceptions from its listeners, so `fault` keeps the first exception for the checks.
        self.fault: Exception | None = None
        # `answers` keeps the responses to successful Pod creates, so that the simulation can deliver them again.
        self.answers: list[PodFacts] = []
        # The operator's `Binder` class reads a statistic from this limiter of concurrent Pod creates. The limit of 1 is
        # arbitrary, because the simulation never applies it.
        self.creates = Limiter(1)
        state = SimpleNamespace(
            api=self,
            metrics=_NullMetrics(),
            stores=SimpleNamespace(pods=self.pods),
            ledger=self.ledger,
            fleet=SimpleNamespace(
                images=Images(), usage=self.fleet.usage, by_name=lambda _: None, pod_claimed=self.fleet.pod_claimed
            ),
            pods_of=self.pods_of,
            warm=SimpleNamespace(apply_pod=lambda _old, _new: None),
            suppress_requeue=lambda _: nullcontext(),
            now_s=lambda: self.now_s,
        )
        self.binder = Binder(cast("State", state), lambda _: None)
        self._handlers = EventHandlers(cast("State", state))
        self.pods.subscribe(self._pod_changed)

    def _pod_changed(self, old: PodFacts | None, new: PodFacts | None) -> None:
        if old is not None and new is not None and new.owner_uid not in {None, old.owner_uid}:
            # The simulation has no pools, so a Pod looks warm only at the moment of its claim.
            self.pods_of[old.owner_uid or ""].discard(old.uid)
            old = replace(old, owner_uid=None, warm=Warm("pool", "pool", "", on_claim=False, limits=Requests()))
        try:
            self._handlers.apply_pod(old, new)
        except Exception as error:
            self.fault = self.fault or error
            raise

    # --- The API methods that Binder calls ---

    async def create_pod(self, body: Mapping[str, Any]):
        pod: Pod = body["pod"]
        attempt_id = pod.attempt_id or ""
        return cast("PodFacts", await _PendingRequest(Request("create", pod.name, pod=pod, attempt_id=attempt_id))), ()

    async def get(self, path: str) -> PodFacts | None:
        return cast("PodFacts | None", await _PendingRequest(Request("get", path.rpartition("/")[2])))

    # --- events that the operator receives ---

    def node_is(self, name: str, uid: str | None) -> None:
        """Notify the operator that a Node exists, or that it was deleted if `uid` is None."""
        old = self.knowledge.nodes.get(name)
        self.knowledge.node_is(name, uid)
        if uid is not None:
            self.fleet.observe_node(a_node(name, uid=uid))
        elif old is not None:
            self.fleet.forget_node(old)

    def pod_event(self, facts: PodFacts, *, deleted: bool) -> None:
        if deleted:
            self.knowledge.ended(facts.uid)
        else:
            self.knowledge.shown(facts)
        self.knowledge.passed = max(self.knowledge.passed, facts.resource_version)
        self.pods.observe(facts, deleted=deleted)

    def listed(self, items: list[PodFacts], version: int) -> None:
        """Deliver a list of all Pods at one resourceVersion. The operator never sees the earlier watch events."""
        known = self.knowledge
        present = {facts.uid for facts in items}
        for uid in [uid for uid, pod in known.pods.items() if pod.resource_version <= version and uid not in present]:
            known.ended(uid)
        for facts in items:
            known.shown(facts)
        known.passed = max(known.passed, version)
        self.take_list(items, version)

    def take_list(self, items: list[PodFacts], version: int) -> None:
        self.pods.replace(items, version)

    def run_short_lived_pod(self, facts: PodFacts, order: int) -> None:
        """Pass a temporary Pod's create response, watch event and end to the ledger. `order` selects the sequence."""
        ledger = self.ledger
        allocation = allocation_of(facts)
        assert facts.attempt_id is not None
        if order == 0:
            ledger.pod_observed(allocation)
        ledger.create_answered(allocation, facts.resource_version)
        if order == 1:
            ledger.pod_observed(allocation)
        if order == 2:
            ledger.delete_answered(facts.attempt_id)
        ledger.pod_ended(facts.uid, facts.attempt_id, facts.node_name)

    def held(self, sandboxes: list[SandboxState]) -> dict[str, str]:
        """Return the node on which each attempt holds capacity, as far as the operator can know."""
        held = {
            sandbox.attempt.attempt_id: sandbox.attempt.body["pod"].node_name
            for sandbox in sandboxes
            if sandbox.attempt is not None
        }
        for pod in self.knowledge.pods.values():
            if pod.attempt_id is not None and not pod.terminal:
                held[pod.attempt_id] = pod.node_name
        return held

    def report(self, message: ReportInTransit, sandboxes: list[SandboxState]) -> bool:
        """Deliver a report. Return whether the ledger accepted or dropped it as the model expects."""
        self.now_s += 1
        is_newer = self.knowledge.is_newer(message.order, message.report)
        taken = self.fleet.accept_report(message.report, self.now_s)
        if is_newer:
            self.knowledge.reported(message.order, message.report, self.held(sandboxes))
        return taken == is_newer

    # --- the operator's actions ---

    def pod_of(self, sandbox: SandboxState) -> PodFacts | None:
        uids = self.pods_of.get(sandbox.uid)
        return self.pods.get(next(iter(uids))) if uids else None

    def start(self, sandbox: SandboxState, node_uid: str, node_name: str, size: Resources, *, bound: bool) -> None:
        """Reserve capacity on a node, and send the create of a Pod that is bound or only pinned to it."""
        number = 1 + max(sandbox.memory.last_number, sandbox.stored)
        attempt_id = f"{sandbox.uid}.{number}"
        self.ledger.reserve(attempt_id, node_uid, size, REQUESTS[size])
        self.knowledge.reserved(attempt_id, node_name)
        asked = Pod("", sandbox.name, sandbox.uid, attempt_id, node_name, size, 0, expected=False, bound=bound)
        body = {
            "metadata": {"namespace": NAMESPACE, "name": sandbox.name},
            "pod": asked,
        }
        sandbox.memory.open_request = OpenRequest(number, attempt_id, node_name, body)
        self.send(sandbox)

    def send(self, sandbox: SandboxState) -> None:
        sandbox.sending = self.binder.send(sandbox.uid, sandbox.memory)
        self._step(sandbox, lambda sending: sending.send(None))

    def answer(self, sandbox: SandboxState, answer: PodFacts | SandberthError | None) -> None:
        """Resume the suspended create with a response or an error."""
        attempt = sandbox.attempt
        assert attempt is not None
        if isinstance(answer, SandberthError):
            self._step(sandbox, lambda sending: sending.throw(answer))
        else:
            if answer is not None and answer.owner_uid == sandbox.uid:
                self.knowledge.answered_with(answer)
                self.answers.append(answer)
            self._step(sandbox, lambda sending: sending.send(answer))
        self._settle(sandbox, attempt)

    def answer_again(self, facts: PodFacts) -> None:
        """Deliver a response a second time, which must change nothing."""
        self.ledger.pod_cache_reached(self.pods.resource_version)
        self.ledger.create_answered(allocation_of(facts), facts.resource_version)

    def _settle(self, sandbox: SandboxState, attempt: OpenRequest) -> None:
        if sandbox.attempt is not attempt:
            self.knowledge.settled(attempt.attempt_id, attempt.body["pod"].node_name)

    def _step(self, sandbox: SandboxState, resume: Callable[[Any], Any]) -> None:
        try:
            sandbox.request = resume(sandbox.sending)
        except StopIteration:
            sandbox.sending = sandbox.request = None
        except Rejected, NameTaken:
            sandbox.sending = sandbox.request = None
        except Unanswered:
            sandbox.sending = sandbox.request = None
            self.unanswered(sandbox)

    def unanswered(self, sandbox: SandboxState) -> None:
        """Keep the attempt and its reservation, because the outcome of the create is unknown."""

    def reconcile(self, sandbox: SandboxState) -> PodFacts | None:
        """Resolve an unanswered create if its Pod is in the cache, which is the reconciler's first step."""
        pod = self.pod_of(sandbox)
        if pod is not None and sandbox.attempt is not None and sandbox.sending is None:
            attempt = sandbox.attempt
            pod = self.binder.adopt(sandbox.memory, pod)
            self._settle(sandbox, attempt)
        return pod

    def deleted(self, attempt_id: str) -> None:
        """Deliver the response to a delete, which may say that there was nothing to delete."""
        self.knowledge.deleted(attempt_id)
        self.ledger.delete_answered(attempt_id)

    def stop(self, sandboxes: list[SandboxState]) -> None:
        for sandbox in sandboxes:
            if sandbox.sending is not None:
                sandbox.sending.close()
            sandbox.sending = sandbox.request = None
            sandbox.memory = Attempts(first_seen_s=0.0)
