"""Simulates the true state of a cluster: the API server's Pods, the machines, and the messages between them.

This module does not use the ledger. The operator learns the state only from responses, the Pod watch and reports.
"""

from dataclasses import dataclass, field

from sandberth.core.errors import SandberthError
from sandberth.core.nodes.report import Report
from sandberth.core.resources import ZERO, Requests, Resources
from sandberth.kube.api.errors import ApiError
from sandberth.kube.resources.pods import PodFacts

SIZES = (Resources(1, 70), Resources(10, 900), Resources(200, 3), Resources(3_000, 11_000))
REQUESTS = {size: Requests(size.cpu_millicores, size.memory_bytes) for size in SIZES}
NAMESPACE = "default"


@dataclass(slots=True, eq=False)
class Pod:
    """Represents one Pod. An `expected` Pod was requested by the running operator, and must count from the start.

    A Pod that is not `bound` waits for kube-scheduler, which may bind it to `node_name` or to another node. `aimed_at`
    always names the node that the Pod was created for.
    """

    uid: str
    name: str
    owner_uid: str | None
    attempt_id: str | None
    node_name: str
    size: Resources
    version: int
    expected: bool
    phase: str = "Pending"
    deleting: bool = False
    bound: bool = True
    aimed_at: str = ""
    former_attempt_id: str | None = None  # The one that it had before it changed hands.

    @property
    def terminal(self) -> bool:
        return self.phase == "Failed"

    def facts(self) -> PodFacts:
        return PodFacts(
            self.uid,
            self.name,
            NAMESPACE,
            self.version,
            self.node_name,
            "",
            self.attempt_id,
            self.owner_uid,
            self.size,
            None,
            REQUESTS[self.size],
            self.phase,
            self.deleting,
            *_THE_REST,
            bound=self.bound,
        )


_THE_REST = ("", "", False, "", "", None, None, 0, "", "", False, None, "", "", None)


@dataclass(slots=True, eq=False)
class Request:
    """An API request of the operator, with its response once the simulated server has executed it.

    Nobody waits for an `abandoned` request, and the operator cannot know that it may still be executed.
    """

    kind: str
    name: str
    pod: Pod | None = None
    pod_uid: str = ""
    attempt_id: str = ""
    executed: bool = False
    abandoned: bool = False
    answer: PodFacts | SandberthError | None = None


@dataclass(slots=True, eq=False)
class Machine:
    """Represents one machine. `running` holds, by Pod UID, what its kubelet really runs."""

    name: str
    uid: str
    history: int
    present: bool = True  # `present` is true while the machine's Node object exists.
    epoch: int = 1
    sequence: int = 0
    running: dict[str, tuple[str | None, Resources]] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class ReportInTransit:
    """Represents a report in transit. `order` is the true order of one machine's snapshots."""

    machine: str
    order: tuple[int, int, int]
    report: Report


class SimulatedCluster:
    def __init__(self, machine_count: int, *, kubelet_reports: bool) -> None:
        self.version = 0
        self.counter = 0
        self.pods: dict[str, Pod] = {}
        self.by_uid: dict[str, Pod] = {}
        # `log` holds every Pod watch event in order, as a pair: the Pod, and whether it was deleted.
        self.log: list[tuple[PodFacts, bool]] = []
        self.kubelet_reports = kubelet_reports
        self.reports_in_transit: list[ReportInTransit] = []
        # Each undelivered Node watch event is (name, UID), where the UID is None if the Node was deleted.
        self.node_events: list[tuple[str, str | None]] = []
        self.machines: dict[str, Machine] = {}
        for index in range(machine_count):
            name = f"node-{index}"
            self.machines[name] = Machine(name, f"{name}.{self.next()}", self.next())

    def next(self) -> int:
        """Return a number that was not used before."""
        self.counter += 1
        return self.counter

    # --- The simulated API server ---

    def execute(self, request: Request) -> None:
        request.executed = True
        if request.kind == "create":
            request.answer = self._create(request)
        elif request.kind == "get":
            pod = self.pods.get(request.name)
            request.answer = None if pod is None else pod.facts()
        else:
            pod = self.by_uid.get(request.pod_uid)
            if pod is not None and not pod.deleting:
                self.delete(pod)

    def _create(self, request: Request) -> PodFacts | SandberthError:
        if request.name in self.pods:
            return ApiError(409, "AlreadyExists", "the name is taken")
        asked = request.pod
        assert asked is not None
        return self.add(
            asked.name,
            asked.owner_uid,
            asked.attempt_id,
            asked.node_name,
            asked.size,
            expected=not request.abandoned,
            bound=asked.bound,
        ).facts()

    def add(
        self,
        name: str,
        owner_uid: str | None,
        attempt_id: str | None,
        node_name: str,
        size: Resources,
        *,
        expected: bool,
        bound: bool = True,
    ) -> Pod:
        """Store a new Pod. Its name must not be in use."""
        self.version += 1
        pod = Pod(f"pod-{self.next()}", name, owner_uid, attempt_id, node_name, size, self.version, expected)
        pod.bound = bound
        pod.aimed_at = node_name
        self.pods[name] = self.by_uid[pod.uid] = pod
        self.log.append((pod.facts(), False))
        return pod

    def changed(self, pod: Pod) -> None:
        """Give a changed Pod a new resourceVersion, and add an event to the Pod watch."""
        self.version += 1
        pod.version = self.version
        self.log.append((pod.facts(), False))

    def bind(self, pod: Pod, node_name: str) -> None:
        pod.bound = True
        pod.node_name = node_name
        self.changed(pod)

    def change_hands(self, pod: Pod, owner_uid: str | None) -> None:
        """Give a Pod another owner, or none. A read no longer tells its creator, so it counts once it is seen."""
        pod.expected = False
        pod.former_attempt_id = pod.attempt_id
        pod.owner_uid = owner_uid
        pod.attempt_id = None if owner_uid is None else f"{owner_uid}.1"
        self.changed(pod)

    def unbound(self) -> list[Pod]:
        return [pod for pod in self.pods.values() if not pod.bound and not pod.terminal and not pod.deleting]

    def delete(self, pod: Pod) -> None:
        """Mark a running Pod as terminating. A Pod that has ended or never started is removed at once."""
        machine = self.machines.get(pod.node_name)
        if pod.terminal or machine is None or pod.uid not in machine.running:
            self.remove(pod)
        else:
            pod.deleting = True
            self.changed(pod)

    def remove(self, pod: Pod) -> None:
        """Remove a Pod object, even if its kubelet still runs it."""
        self.version += 1
        pod.version = self.version
        del self.pods[pod.name], self.by_uid[pod.uid]
        self.log.append((pod.facts(), True))

    # --- The simulated kubelets and reporters ---

    def sync(self, machine: Machine) -> None:
        """Let a kubelet start and resize its Pods, and stop those that are being deleted."""
        if not machine.present:
            return
        for pod in list(self.pods.values()):
            if pod.node_name != machine.name or pod.terminal or not pod.bound:
                continue
            if pod.deleting:
                machine.running.pop(pod.uid, None)
                self.remove(pod)
                continue
            machine.running[pod.uid] = (pod.attempt_id, pod.size)
            if pod.phase == "Pending":
                pod.phase = "Running"
                self.changed(pod)

    def zombies(self, machine: Machine) -> list[str]:
        """Return the UIDs of Pods that still run although their objects are gone."""
        return [uid for uid in machine.running if uid not in self.by_uid]

    def is_unique_attempt(self, attempt_id: str | None) -> bool:
        running = [ours for machine in self.machines.values() for ours, _ in machine.running.values()]
        return attempt_id is not None and running.count(attempt_id) == 1

    def snapshot(self, machine: Machine, *, complete: bool = True) -> ReportInTransit:
        """Build a node report from the machine's current state. It may be delivered much later, or never."""
        if self.kubelet_reports:
            entries = list(machine.running.values())
        else:
            entries = [
                (pod.attempt_id, pod.size)
                for pod in self.pods.values()
                if pod.node_name == machine.name and pod.bound and not pod.terminal
            ]
        machine.sequence += 1
        allocated = total([size for _, size in entries])
        sandboxes = {attempt_id: size for attempt_id, size in entries if attempt_id is not None}
        if not complete:
            sandboxes = dict(list(sandboxes.items())[: len(sandboxes) // 2])
        report = Report(
            history=f"capacity-{machine.history}",
            epoch=machine.epoch,
            sequence=machine.sequence,
            node_uid=machine.uid,
            complete=complete,
            allocated=allocated,
            sandboxes=sandboxes,
        )
        return ReportInTransit(machine.name, (machine.history, machine.epoch, machine.sequence), report)

    def restart_reporter(self, machine: Machine) -> None:
        machine.epoch += 1
        machine.sequence = 0

    def new_history(self, machine: Machine) -> None:
        """Recreate a NodeCapacity, which gives it a new UID and restarts its sequence numbers."""
        machine.history = self.next()
        machine.epoch = 1
        machine.sequence = 0

    def remove_node(self, machine: Machine) -> None:
        machine.present = False
        self.node_events.append((machine.name, None))

    def recreate_node(self, machine: Machine, *, wiped: bool) -> None:
        """Register a Node again under its old name with a new UID. If `wiped` is set, its containers are gone."""
        machine.present = True
        machine.uid = f"{machine.name}.{self.next()}"
        self.new_history(machine)
        if wiped:
            machine.running.clear()
        self.node_events.append((machine.name, machine.uid))


def total(sizes: list[Resources]) -> Resources:
    if not sizes:
        return ZERO
    return Resources(sum(size.cpu_millicores for size in sizes), sum(size.memory_bytes for size in sizes))
