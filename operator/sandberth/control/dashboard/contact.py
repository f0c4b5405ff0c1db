"""Finds out whether the API server still answers, and so whether the dashboard's data is current.

A quiet watch looks just like a dead one. So after a few seconds without any change, one small read settles it.
"""

import asyncio
from http import HTTPStatus
from typing import NamedTuple

from sandberth.control.cache.cluster import State
from sandberth.core.errors import SandberthError
from sandberth.core.placement.fleet import Node
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import pod_path

_QUIET_SECONDS = 5.0
_RETRY_SECONDS = 1.0
_TIMEOUT_SECONDS = 5.0
_RECOVERY_SECONDS = 60.0  # After an outage, kubelets, reporters and watches need this long to end their backoff.


class Outage(NamedTuple):
    cause: str
    since_s: float  # The last contact before it.


class PastOutage(NamedTuple):
    """An outage that has ended, in times of the wall clock."""

    began_s: float | None  # None if it began before this process started.
    ended_s: float


class ApiContact:
    """Tracks the contact with the API server. `outage` is None while there is none."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._contact_s = state.now_s()
        self.outage: Outage | None = None
        self._has_had_contact = False
        self._recovered_at_s = self._contact_s
        self._last_outage: PastOutage | None = None
        self._unready_before_outage: frozenset[str] = frozenset()  # The UIDs of Nodes.
        state.stores.pods.subscribe(lambda *_: self._note_contact())
        state.stores.capacities.subscribe(lambda *_: self._note_contact())

    def expects_reports(self) -> bool:
        """Return False during an outage and shortly after it, when a stale report is no reporter's fault."""
        return self.outage is None and self._state.now_s() >= self._recovered_at_s

    def recent_outage(self) -> PastOutage | None:
        """Return the outage from which the cluster may still be recovering."""
        is_recovering = self.outage is None and not self.expects_reports()
        return self._last_outage if is_recovering else None

    def may_be_unready_from_outage(self, node: Node) -> bool:
        """Return whether an outage may be all that is wrong with a node that is not ready.

        No kubelet can renew its Lease during an outage. So once the API server is back, Kubernetes marks healthy nodes
        as not ready for a few seconds.
        """
        if node.facts.ready or self.expects_reports():
            return False
        return node.facts.uid not in self._unready_before_outage

    async def run(self) -> None:
        """Check the contact whenever the watches are quiet, until cancelled."""
        while True:
            await asyncio.sleep(_RETRY_SECONDS)
            if self._state.now_s() - self._contact_s >= _QUIET_SECONDS:
                await self._check()

    async def _check(self) -> None:
        contact_before_s = self._contact_s
        try:
            await self._state.api.client.list(pod_path(), {"limit": 1}, timeout_seconds=_TIMEOUT_SECONDS)
        except SandberthError as error:
            # A busy API server may throttle or delay this read while the watches still work.
            is_throttled = isinstance(error, ApiError) and error.status == HTTPStatus.TOO_MANY_REQUESTS
            if not is_throttled and self._contact_s == contact_before_s:
                self._note_outage(str(error))
                return
        self._note_contact()

    def _note_outage(self, cause: str) -> None:
        # An API server may fail again before the nodes have recovered. They then keep the benefit of the doubt.
        if self.expects_reports():
            nodes = self._state.fleet.nodes
            self._unready_before_outage = frozenset(uid for uid, node in nodes.items() if not node.facts.ready)
        self.outage = Outage(cause, self._contact_s)

    def _note_contact(self) -> None:
        self._contact_s = self._state.now_s()
        if self.outage is not None:
            ended_s = self._state.wall_s()
            began_s = ended_s - (self._contact_s - self.outage.since_s)
            self._last_outage = PastOutage(began_s if self._has_had_contact else None, ended_s)
            self.outage = None
            self._recovered_at_s = self._contact_s + _RECOVERY_SECONDS
        self._has_had_contact = True
