"""Defines the running sums of an account that the fit check, the score and the target load read."""

from collections import Counter
from dataclasses import dataclass, field

from sandberth.core.accounting.allocation import Allocation
from sandberth.core.resources import ANY_ADDRESS, Requests, Resources

# The score counts a sandbox with at least this much CPU, as kube-scheduler does, so that each makes its node fuller.
MIN_SCORED_CPU = 100


@dataclass(slots=True)
class RequestSums:
    """Adds up the effective requests of a node's Pods for the fit check, as the kubelet does."""

    cpu: int = 0
    memory: int = 0
    ephemeral_storage: int = 0
    extended: Counter[str] = field(default_factory=Counter)
    host_ports: dict[tuple[str, int], Counter[str]] = field(default_factory=dict)

    def count(self, requests: Requests, sign: int) -> None:
        self.cpu += sign * requests.cpu_millicores
        self.memory += sign * requests.memory_bytes
        self.ephemeral_storage += sign * requests.ephemeral_storage_bytes
        for name, amount in requests.extended:
            self.extended[name] += sign * amount
        for address, protocol, port in requests.host_ports:
            taken = self.host_ports.setdefault((protocol, port), Counter())
            taken[address] += sign
            if taken[address] == 0:
                del taken[address]
            if not taken:
                del self.host_ports[protocol, port]

    def host_port_taken(self, address: str, protocol: str, port: int) -> bool:
        """Return whether a Pod on the node already binds this port on this or on every address."""
        taken = self.host_ports.get((protocol, port))
        if not taken:
            return False
        return address == ANY_ADDRESS or ANY_ADDRESS in taken or address in taken


@dataclass(slots=True)
class ScoreSums:
    """Adds up the two amounts by which the score corrects a node's accounted load.

    Warm Pods are subtracted, because they idle and give way to Sandboxes. Padding is added for tiny Sandboxes, such as
    90m for one of 10m. Without it they would hardly change a node's score, and a burst of them would not spread.
    """

    warm_cpu: int = 0
    warm_memory: int = 0
    # The CPU that brings small sandboxes up to `MIN_SCORED_CPU`, and the warm Pods' part of that.
    padding_cpu: int = 0
    warm_padding_cpu: int = 0

    @property
    def warm(self) -> Resources:
        return Resources(self.warm_cpu, self.warm_memory)

    def count(self, allocation: Allocation, sign: int) -> None:
        padding = sign * max(0, MIN_SCORED_CPU - allocation.nominal.cpu_millicores)
        self.padding_cpu += padding
        if allocation.warm:
            self.warm_padding_cpu += padding
            self.warm_memory += sign * allocation.nominal.memory_bytes
            self.warm_cpu += sign * allocation.nominal.cpu_millicores


@dataclass(slots=True)
class LoadSums:
    """Adds up the amounts by which some of a node's Pods count towards the target load."""

    nominal_cpu: int = 0
    requested_cpu: int = 0
    memory: int = 0
    pods: int = 0

    @property
    def size(self) -> Resources:
        return Resources(self.nominal_cpu, self.memory)

    def count(self, allocation: Allocation, sign: int) -> None:
        self.nominal_cpu += sign * allocation.nominal.cpu_millicores
        self.requested_cpu += sign * allocation.requests.cpu_millicores
        self.memory += sign * max(allocation.nominal.memory_bytes, allocation.requests.memory_bytes)
        self.pods += sign
