"""Knows whether the gateway is installed and ready, and at which address.

Its replicas are found among the cached Pods. So an operator without a gateway sends no request and no DNS query for it.
"""

import asyncio
from collections import deque
from collections.abc import Callable

from sandberth.control.settings import Settings
from sandberth.kube.resources.pods import PodFacts

MAX_FORMER_REPLICAS = 1000  # How many are remembered. Each matters only for the seconds of a change of leader.


class CachedGateway:
    def __init__(self, settings: Callable[[], Settings]) -> None:
        self._settings = settings
        self.replicas: dict[str, PodFacts] = {}  # The Pods that have not ended, by UID.
        # A replica exits with 0 only once no Sandbox is connected. A standby sees that even while nobody leads.
        self.stopped_in_order: deque[str] = deque(maxlen=MAX_FORMER_REPLICAS)
        self.address = ""  # That of its Service, or "" if it is not known.
        self.lookup_problem = ""
        self._is_installed = asyncio.Event()
        self._is_uninstalled = asyncio.Event()
        self._listeners: list[Callable[[], None]] = []

    def subscribe(self, listener: Callable[[], None]) -> None:
        """Call `listener` after each change of a replica or of the address."""
        self._listeners.append(listener)

    async def wait_until_installed(self) -> None:
        await self._is_installed.wait()

    async def wait_until_uninstalled(self) -> None:
        await self._is_uninstalled.wait()

    @property
    def serving(self) -> list[str]:
        """The UIDs of the replicas to which the Service sends new connections."""
        return [uid for uid, pod in self.replicas.items() if pod.ready and not pod.deleting]

    def replica_at(self, address: str) -> str | None:
        """Return the UID of the replica that has this address."""
        return next((uid for uid, pod in self.replicas.items() if address in pod.addresses), None)

    def is_unknown_to(self, pod: PodFacts) -> bool:
        """Return whether a Pod with the network Hosts still asks the Service of an earlier installation."""
        return bool(self.address and pod.nameservers) and self.address not in pod.nameservers

    def apply_pod(self, old: PodFacts | None, new: PodFacts | None) -> None:
        pod = new or old
        if pod is None or not (pod.has_gateway_label or pod.uid in self.replicas):
            return
        # Anybody can set the label. A replica learns every list, so it must be the administrator's own Pod.
        is_ours = pod.has_gateway_label and pod.namespace == self._settings().namespace and pod.attempt_id is None
        has_never_failed = pod.phase == "Succeeded" and not pod.restarts
        if is_ours and has_never_failed and pod.uid not in self.stopped_in_order:
            self.stopped_in_order.append(pod.uid)
        if is_ours and new is not None and not new.terminal:
            self.replicas[pod.uid] = pod
            self._is_installed.set()
            self._is_uninstalled.clear()
        elif self.replicas.pop(pod.uid, None) is None:
            return
        if not self.replicas:
            self._is_installed.clear()
            self._is_uninstalled.set()
        self._notify()

    def record_lookup(self, address: str = "", problem: str = "") -> None:
        """Record the Service's address, or why it was not found."""
        if (address, problem) != (self.address, self.lookup_problem):
            self.address = address
            self.lookup_problem = problem
            self._notify()

    def _notify(self) -> None:
        for listener in self._listeners:
            listener()
