"""Defines the simulation steps for Pod creates and the Pod watch. The other steps are in `rules.py`."""

from collections.abc import Callable, Sequence

from sandberth.control.scheduling.attempt import Attempts
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.resources.pods import PodFacts
from tests.long.prove.checks import checking_subtraction
from tests.long.prove.simulated_cluster import SIZES, Machine, Pod, Request, SimulatedCluster
from tests.long.prove.simulated_operator import SandboxState, SimulatedOperator

REFUSAL = ApiError(403, "Forbidden", "exceeded quota")
BUSY = ApiError(500, "InternalError", "try again")


class Creating:
    """Delivers the messages between a simulated cluster and one operator in an order that `below` chooses."""

    def __init__(
        self, below: Callable[[int], int], *, operator_type: type[SimulatedOperator] = SimulatedOperator
    ) -> None:
        self.below = below
        self.operator_type = operator_type
        self.cluster = SimulatedCluster(1 + below(3), kubelet_reports=bool(below(3)))
        self.sandboxes = [
            SandboxState(f"box-{index}", f"s{self.cluster.next()}", Attempts(0.0)) for index in range(2 + below(3))
        ]
        # `stray` holds the API requests that nobody waits for: Pod deletes and abandoned Pod creates.
        self.stray: list[Request] = []
        self.cursor = 0  # `cursor` is the number of events that the Pod watch has delivered.
        self.restarts = 0
        self.operator = operator_type()
        self._first_lists()

    # --- Random choices ---

    def pick[T](self, items: Sequence[T]) -> T | None:
        return items[self.below(len(items))] if items else None

    def chance(self, one_in: int) -> bool:
        return self.below(one_in) == 0

    def size(self) -> int:
        return self.below(len(SIZES))

    def _any_pod(self) -> Pod | None:
        return self.pick(list(self.cluster.pods.values()))

    def _machine(self) -> Machine:
        machines = list(self.cluster.machines.values())
        return machines[self.below(len(machines))]

    def _first_lists(self) -> None:
        pods_first = bool(self.below(2))
        if pods_first:
            self._list_pods()
        for machine in self.cluster.machines.values():
            if machine.present:
                self.operator.node_is(machine.name, machine.uid)
        self.cluster.node_events.clear()
        if not pods_first:
            self._list_pods()

    def _list_pods(self) -> None:
        self.cursor = len(self.cluster.log)
        self.operator.listed([pod.facts() for pod in self.cluster.pods.values()], self.cluster.version)

    # --- Pod creates ---

    def start(self) -> None:
        operator = self.operator
        sandbox = self.pick(
            [sandbox for sandbox in self.sandboxes if sandbox.attempt is None and operator.pod_of(sandbox) is None]
        )
        names = list(operator.knowledge.nodes)
        if sandbox is None or not names:
            return
        # Before the operator considers an uncached Pod lost, it asks the API server for the Pod.
        if sandbox.memory.last_number > sandbox.stored:
            pod = self.cluster.pods.get(sandbox.name)
            if pod is not None and pod.owner_uid == sandbox.uid:
                self.operator.knowledge.shown(pod.facts())
                operator.pods.observe(pod.facts(), in_stream=False)
                return
            sandbox.stored = sandbox.memory.last_number
        if self.chance(6):  # One time in six, simulate that a user deletes the Sandbox and creates it again.
            sandbox.uid = f"s{self.cluster.next()}"
            sandbox.memory = Attempts(0.0)
            sandbox.stored = 0
        name = names[self.below(len(names))]
        operator.start(sandbox, operator.knowledge.nodes[name], name, SIZES[self.size()], bound=self.below(3) < 2)

    def execute(self) -> None:
        waiting = [
            sandbox.request
            for sandbox in self.sandboxes
            if sandbox.request is not None and not sandbox.request.executed
        ]
        request = self.pick([*waiting, *self.stray])
        if request is not None:
            self._execute(request)

    def _execute(self, request: Request) -> None:
        if request in self.stray:
            self.stray.remove(request)
            if request.kind == "create" and all(
                sandbox.memory.open_request is None or sandbox.memory.open_request.attempt_id != request.attempt_id
                for sandbox in self.sandboxes
            ):
                request.abandoned = True
        self.cluster.execute(request)
        if request.kind == "create":
            self._settle_strays(request)
        elif request.kind == "delete" and not request.abandoned:
            self.operator.deleted(request.attempt_id)
            if self.chance(4):
                self.operator.deleted(request.attempt_id)

    def _settle_strays(self, answered: Request) -> None:
        """Drop most earlier create requests of an answered attempt, and mark the rest as unknown to the operator."""
        for request in list(self.stray):
            if request.kind == "create" and request.attempt_id == answered.attempt_id and not request.abandoned:
                request.abandoned = True
                if not self.chance(8):
                    self.stray.remove(request)

    def refuse(self) -> None:
        """Fail a pending request permanently or temporarily. A temporary failure may come after it was executed."""
        request = self.pick(
            [
                sandbox.request
                for sandbox in self.sandboxes
                if sandbox.request is not None and not sandbox.request.executed
            ]
        )
        if request is None:
            return
        how = self.below(4)
        if request.kind == "create" and how < 2:
            request.executed = True
            request.answer = REFUSAL
            self._settle_strays(request)
        elif how == 2:
            request.executed = True
            request.answer = BUSY
        else:
            self._execute(request)
            request.answer = BUSY

    def answer(self) -> None:
        sandbox = self.pick(
            [sandbox for sandbox in self.sandboxes if sandbox.request is not None and sandbox.request.executed]
        )
        if sandbox is not None and sandbox.request is not None:
            self._answer(sandbox, sandbox.request)

    def answer_again(self) -> None:
        facts = self.pick(self.operator.answers)
        if facts is not None and all(
            sandbox.attempt is None or sandbox.attempt.attempt_id != facts.attempt_id for sandbox in self.sandboxes
        ):
            self.operator.answer_again(facts)

    def _answer(self, sandbox: SandboxState, request: Request) -> None:
        attempt = sandbox.attempt
        self.operator.answer(sandbox, request.answer)
        if attempt is not None and sandbox.attempt is None and isinstance(request.answer, PodFacts):
            self._settled(attempt.attempt_id, request.answer.uid)

    def _settled(self, attempt_id: str, pod_uid: str) -> None:
        """Record which Pod an attempt resulted in. Only the watch can reveal a second Pod from a repeated create."""
        for pod in self.cluster.pods.values():
            if pod.attempt_id == attempt_id and pod.uid != pod_uid:
                pod.expected = False

    def time_out(self) -> None:
        """Let a request time out. The API server may have executed it already, or may still do so."""
        sandbox = self.pick([sandbox for sandbox in self.sandboxes if sandbox.request is not None])
        if sandbox is None or sandbox.request is None:
            return
        if sandbox.request.kind == "create" and not sandbox.request.executed and not self.chance(4):
            self.stray.append(sandbox.request)
        self.operator.answer(sandbox, Unreachable("POST", "/pods", TimeoutError()))

    def reconcile(self) -> None:
        """Reconcile a Sandbox. An unanswered create is resolved if its Pod is in the cache, and is repeated if not."""
        sandbox = self.pick([sandbox for sandbox in self.sandboxes if sandbox.sending is None])
        if sandbox is not None:
            self._reconcile(sandbox)

    def _reconcile(self, sandbox: SandboxState) -> None:
        attempt = sandbox.attempt
        shown = self.operator.pod_of(sandbox)
        pod = self.operator.reconcile(sandbox)
        if attempt is not None and shown is not None:
            self._settled(attempt.attempt_id, shown.uid)
        if pod is None and sandbox.attempt is not None:
            self.operator.send(sandbox)
        elif pod is not None and pod.attempt_id is not None:
            sandbox.memory.last_number = max(sandbox.memory.last_number, int(pod.attempt_id.rpartition(".")[2]))
            if self.chance(2):
                sandbox.stored = sandbox.memory.last_number

    # --- The Pod watch ---

    def watch(self) -> None:
        if self.cursor < len(self.cluster.log):
            facts, deleted = self.cluster.log[self.cursor]
            self.cursor += 1
            with checking_subtraction(self.operator, facts.uid):
                self.operator.pod_event(facts, deleted=deleted)

    def drain_watch(self) -> None:
        while self.cursor < len(self.cluster.log):
            self.watch()

    def relist(self) -> None:
        """Replace some watch events by a list, so that Pods created and deleted in between are never seen."""
        behind = len(self.cluster.log) - self.cursor
        if not behind:
            return
        end = self.cursor + 1 + self.below(behind)
        present: dict[str, object] = {}
        latest = {}
        for facts, deleted in self.cluster.log[:end]:
            latest[facts.uid] = facts
            if deleted:
                present.pop(facts.uid, None)
            else:
                present[facts.uid] = facts
        self.cursor = end
        self.operator.listed([latest[uid] for uid in present], self.cluster.log[end - 1][0].resource_version)
