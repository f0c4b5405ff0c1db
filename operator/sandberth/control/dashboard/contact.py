"""Finds out whether the API server still answers, and so whether the dashboard's data is current.

A quiet watch looks just like a dead one. So after a few seconds without any change, one small read settles it.
"""

import asyncio
from http import HTTPStatus
from typing import NamedTuple

from sandberth.control.cache.cluster import State
from sandberth.core.errors import SandberthError
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import pod_path

_QUIET_SECONDS = 5.0
_RETRY_SECONDS = 1.0
_TIMEOUT_SECONDS = 5.0
_RECOVERY_SECONDS = 60.0  # After an outage, reporters and watches need this long to end their backoff and catch up.


class Outage(NamedTuple):
    cause: str
    since_s: float  # The last contact before it.


class ApiContact:
    """Tracks the contact with the API server. `outage` is None while there is none."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._contact_s = state.now_s()
        self.outage: Outage | None = None
        # From the beginning of the last outage until shortly after its end, reports could not be expected.
        self._reports_blocked_s = self._contact_s
        self._recovered_at_s = self._contact_s
        state.stores.pods.subscribe(lambda *_: self._note_contact())
        state.stores.capacities.subscribe(lambda *_: self._note_contact())

    def reports_due_s(self) -> float:
        """Return the time up to which reports could arrive. One that is missing since then is no reporter's fault."""
        now_s = self._state.now_s()
        has_recovered = self.outage is None and now_s >= self._recovered_at_s
        return now_s if has_recovered else self._reports_blocked_s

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
                self._note_failure(error)
                return
        self._note_contact()

    def _note_failure(self, error: SandberthError) -> None:
        # If the API server fails again before the reporters have recovered, the earlier outage still excuses them.
        self._reports_blocked_s = min(self.reports_due_s(), self._contact_s)
        self.outage = Outage(str(error), self._contact_s)

    def _note_contact(self) -> None:
        self._contact_s = self._state.now_s()
        if self.outage is not None:
            self.outage = None
            self._recovered_at_s = self._contact_s + _RECOVERY_SECONDS
