"""Logs why Sandboxes wait: one line for each namespace and reason, however many they are."""

import logging
from collections.abc import Iterable
from math import inf

from sandberth.control.cache.phases import WaitingGroup
from sandberth.kube.names import PlacedReason

LOG = logging.getLogger(__name__)
_MIN_WAIT_SECONDS = 2.0
_REPEAT_SECONDS = 300.0


class WaitLog:
    def __init__(self) -> None:
        self._logged_s: dict[tuple[str, str], float] = {}  # By namespace and reason.

    def update(self, waiting: Iterable[WaitingGroup], now_s: float) -> None:
        """Log the groups that are new, are gone, or were last mentioned long ago."""
        groups = {(group.namespace, group.reason): group for group in waiting}
        for key in self._logged_s.keys() - groups.keys():
            LOG.info("No Sandbox in namespace %s waits with the reason %s any more.", *key)
            del self._logged_s[key]
        for key, group in groups.items():
            is_due = now_s - self._logged_s.get(key, -inf) >= _REPEAT_SECONDS
            if is_due and group.longest_seconds >= _MIN_WAIT_SECONDS:
                _log(group)
                self._logged_s[key] = now_s


def _log(group: WaitingGroup) -> None:
    # Each template has its own rate limit, so a full cluster cannot hide a rejection.
    if group.reason == PlacedReason.NO_ELIGIBLE_NODE:
        LOG.info("No node fits: %s", group.describe())
    else:
        LOG.warning("Not placed: %s", group.describe())
