"""Logs why Sandboxes wait: one line for each namespace and cause, however many they are."""

import logging
from collections.abc import Sequence

from sandberth.control.cache.phases import WaitingGroup
from sandberth.control.telemetry.causes import Cause
from sandberth.kube.names import PlacedReason

LOG = logging.getLogger(__name__)
_MIN_WAIT_SECONDS = 2.0
_REPEAT_SECONDS = 300.0
_MAX_CAUSES = 10  # For one namespace and reason in that time. A message that names a node may differ for each Sandbox.


class WaitLog:
    def __init__(self) -> None:
        # By namespace and reason, when each cause was logged in the last five minutes.
        self._logged_s: dict[tuple[str, str], dict[Cause | None, float]] = {}

    def update(self, waiting: Sequence[WaitingGroup], now_s: float) -> None:
        """Log the groups that are new, are gone, have another cause, or were last mentioned long ago."""
        present = {(group.namespace, group.reason) for group in waiting}
        for key in self._logged_s.keys() - present:
            LOG.info("No Sandbox in namespace %s waits with the reason %s any more.", *key)
            del self._logged_s[key]
        for key, causes in self._logged_s.items():
            self._logged_s[key] = {cause: at_s for cause, at_s in causes.items() if now_s - at_s < _REPEAT_SECONDS}
        for group in waiting:
            if group.longest_seconds >= _MIN_WAIT_SECONDS:
                self._log_if_due(group, now_s)

    def _log_if_due(self, group: WaitingGroup, now_s: float) -> None:
        logged_s = self._logged_s.setdefault((group.namespace, group.reason), {})
        cause = None if group.quote is None else group.quote.cause
        if cause not in logged_s and len(logged_s) < _MAX_CAUSES:
            _log(group)
            logged_s[cause] = now_s


def _log(group: WaitingGroup) -> None:
    # Each template has its own rate limit, so a full cluster cannot hide a rejection.
    if group.reason == PlacedReason.NO_ELIGIBLE_NODE:
        LOG.info("No node fits: %s", group.describe())
    else:
        LOG.warning("Not placed: %s", group.describe())
