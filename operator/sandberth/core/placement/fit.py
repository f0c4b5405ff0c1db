"""Decides whether a Sandbox fits on a node, from reservations and Pods alone and never from a report.

Two sums must fit. Sandberth adds up nominal sizes, and overcommits CPU but never reserved memory. The kubelet adds up
the effective requests of all Pods. Neither sum depends on the accounting mode, so no mode can overfill a node.
`ceilings` guards what Sandboxes use beyond their reservations.
"""

from dataclasses import dataclass, field, replace

from sandberth.core.accounting.sums import MIN_SCORED_CPU
from sandberth.core.nodes.constraints import Constraints, Rejection
from sandberth.core.placement.fleet import Node
from sandberth.core.resources import Requests, Resources
from sandberth.core.usage.profiles import Profile, profile_of

UNCONSTRAINED = Constraints()


@dataclass(frozen=True, slots=True)
class Requirements:
    """Describes what one Sandbox needs of a node.

    With `divides_cpu`, its CPU request is its nominal size divided by the node's overcommit ratio. So a node
    overcommitted to 400 % really fits four times its CPU. The request is at least `min_cpu_millicores`, which is its
    `minCpu` or what a LimitRange demands. A RuntimeClass's `overhead_cpu` is added to it undivided. Without
    `divides_cpu`, `requests` are used unchanged.
    """

    nominal: Resources
    requests: Requests
    divides_cpu: bool = False
    constraints: Constraints = UNCONSTRAINED
    preferred_node: str | None = None
    warm: bool = False
    priority_class: str = ""
    min_cpu_millicores: int = 0
    overhead_cpu: int = 0
    waits_for_claim: bool = False  # The warm Pod runs no program until then (`start: OnClaim`).
    images: tuple[str, ...] = ()
    namespace: str = ""
    is_plain: bool = False  # It is no Sandbox, but a Pod that the extender scores.
    offered_nodes: frozenset[str] | None = None  # For a plain Pod at the ceilings, those that kube-scheduler offers.
    # By UID, the nodes as they are without similar Pods (`largernodes.py`). Only `for_one_decision` sets this cache.
    without_similar_pods: dict[str, Node] | None = field(default=None, compare=False)
    profile: Profile = field(init=False, compare=False)

    def __post_init__(self) -> None:
        profile = profile_of(self.namespace, self.nominal, self.requests, is_plain=self.is_plain)
        object.__setattr__(self, "profile", profile)

    @property
    def scored_cpu(self) -> int:
        return max(self.nominal.cpu_millicores, MIN_SCORED_CPU)

    def for_one_decision(self) -> Requirements:
        """Return a copy for checking a plain Pod on many nodes. It must not be used after any node has changed."""
        return replace(self, without_similar_pods={})

    def cpu_request_at(self, overcommit_percent: int) -> int:
        if not self.divides_cpu:
            return self.requests.cpu_millicores
        divided = divided_cpu(self.nominal.cpu_millicores, overcommit_percent)
        return max(self.min_cpu_millicores, divided) + self.overhead_cpu

    def requests_at(self, overcommit_percent: int) -> Requests:
        if not self.divides_cpu:
            return self.requests
        requests = self.requests
        return Requests(
            self.cpu_request_at(overcommit_percent),
            requests.memory_bytes,
            requests.ephemeral_storage_bytes,
            requests.extended,
            requests.host_ports,
            requests.memory_burst_bytes,
            requests.cpu_limit_millicores,
        )


def divided_cpu(nominal_millicores: int, overcommit_percent: int) -> int:
    """Return a nominal size divided by an overcommit ratio of at least 100 %, rounded down but never below 1."""
    return max(1, nominal_millicores * 100 // max(100, overcommit_percent))


def shortage(node: Node, requirements: Requirements, overcommit_percent: int) -> Rejection | None:
    """Return which resource a node lacks for a Sandbox, or None if the Sandbox fits."""
    account = node.account
    allocatable = node.facts.allocatable
    nominal = requirements.nominal
    requests = requirements.requests
    # This repeats `Node.overcommitted_cpu` and `Account.reserved_memory`, because in a full cluster each decision
    # checks all nodes, and the calls would slow that down. A property test holds the copies together.
    if (account.held_cpu + nominal.cpu_millicores) * 100 > overcommit_percent * allocatable.cpu_millicores:
        return Rejection.OVERCOMMIT
    if account.requested.cpu + requirements.cpu_request_at(overcommit_percent) > allocatable.cpu_millicores:
        return Rejection.CPU
    memory = max(account.held_memory + nominal.memory_bytes, account.requested.memory + requests.memory_bytes)
    if memory > allocatable.memory_bytes:
        return Rejection.MEMORY
    if len(account.allocations) + 1 > allocatable.pods:
        return Rejection.PODS
    return _rarer_shortage(node, requests)


def _rarer_shortage(node: Node, requests: Requests) -> Rejection | None:
    account = node.account
    allocatable = node.facts.allocatable
    storage = requests.ephemeral_storage_bytes
    if storage and account.requested.ephemeral_storage + storage > allocatable.ephemeral_storage_bytes:
        return Rejection.EPHEMERAL_STORAGE
    for name, amount in requests.extended:
        if amount and account.requested.extended[name] + amount > allocatable.extended.get(name, 0):
            return Rejection.EXTENDED
    for address, protocol, port in requests.host_ports:
        if account.requested.host_port_taken(address, protocol, port):
            return Rejection.HOST_PORT
    return None
