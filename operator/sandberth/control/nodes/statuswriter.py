"""Decides when the status of each NodeCapacity is written.

A change of a node or its settings is written at once. So is a change of its load, except during a burst: then every
node changes all the time, the writes would compete with Pod creates, and one round in ten seconds is enough.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable

from sandberth.control.cache.cluster import State
from sandberth.control.nodes.capacities import Capacities
from sandberth.control.nodes.events import report_failing_starts, report_unreachable, report_zombies
from sandberth.control.nodes.problemlog import NodeProblemLog
from sandberth.core.errors import SandberthError
from sandberth.kube.api.errors import ApiError
from sandberth.kube.resources.objects import utc

LOG = logging.getLogger(__name__)
TICK_SECONDS = 0.25
_TICKS_PER_ROUND = 40
_MAX_CONCURRENT_WRITES = 8
_MAX_LOAD_WRITES_PER_TICK = 4
# A burst is more than _BURST_PODS Pod additions or removals within _BURST_SECONDS.
_BURST_PODS = 20
_BURST_SECONDS = 3.0
_PAUSE_AT_BACKLOG = 16  # The round pauses while this many new Sandboxes are waiting for their first status.
_MAX_PAUSE_SECONDS = 30.0


class NodeStatusWriter:
    """Writes the NodeCapacity status of nodes, given by UID. `backlog` counts the Sandboxes that have no status yet."""

    def __init__(self, state: State, capacities: Capacities, backlog: Callable[[], int]) -> None:
        self._state = state
        self._capacities = capacities
        self._backlog = backlog
        self._changed: set[str] = set()
        self._load_changed: dict[str, None] = {}  # An ordered set of the nodes whose load has changed, newest last.
        # When the latest Pods were added or removed, oldest first. It holds just enough of them to make a burst.
        self._pod_changes_s: deque[float] = deque(maxlen=_BURST_PODS + 1)
        self._no_backlog_at_s = state.now_s()
        self._tick_in_round = 0
        self._problem_log = NodeProblemLog()

    def mark_changed(self, uid: str) -> None:
        self._changed.add(uid)

    def mark_load_changed(self, uid: str, *, pod_added_or_removed: bool = False) -> None:
        """Schedule a write of a node's status for the next tick at which no burst of Pod changes is under way."""
        self._load_changed.pop(uid, None)
        self._load_changed[uid] = None
        if pod_added_or_removed:
            self._pod_changes_s.append(self._state.now_s())

    def forget(self, uid: str) -> None:
        self._unmark(uid)
        self._problem_log.forget(uid)

    def _unmark(self, uid: str) -> None:
        self._changed.discard(uid)
        self._load_changed.pop(uid, None)

    async def run(self) -> None:
        while True:
            await asyncio.gather(self.tick(), asyncio.sleep(TICK_SECONDS))

    async def tick(self) -> None:
        now_s = self._state.now_s()
        uids = list(self._changed) + self._advance_round(now_s)
        due = list(dict.fromkeys(uids))
        for start in range(0, len(due), _MAX_CONCURRENT_WRITES):
            batch = due[start : start + _MAX_CONCURRENT_WRITES]
            await asyncio.gather(*map(self._write, batch))
        if self._is_burst(now_s):
            return
        writes = 0
        for uid in reversed(list(self._load_changed)):
            if await self._write(uid):
                writes += 1
            if writes == _MAX_LOAD_WRITES_PER_TICK:
                return

    def _is_burst(self, now_s: float) -> bool:
        if len(self._pod_changes_s) <= _BURST_PODS:
            return False
        oldest_s = self._pod_changes_s[0]
        return now_s - oldest_s < _BURST_SECONDS

    def _advance_round(self, now_s: float) -> list[str]:
        """Return the UIDs of the nodes whose turn it is. A round visits every node once."""
        if self._backlog() < _PAUSE_AT_BACKLOG:
            self._no_backlog_at_s = now_s
        elif now_s - self._no_backlog_at_s < _MAX_PAUSE_SECONDS:
            return []
        self._tick_in_round = (self._tick_in_round + 1) % _TICKS_PER_ROUND
        uids = list(self._state.fleet.nodes)
        # The nodes are dealt out to the ticks in turn, so each tick gets an equal share.
        return uids[self._tick_in_round :: _TICKS_PER_ROUND]

    async def _write(self, uid: str) -> bool:
        """Write one node's status if it has changed, and return whether a request was sent."""
        self._unmark(uid)
        node = self._state.fleet.nodes.get(uid)
        if node is None:
            return False
        self._problem_log.update(node, self._state.now_s())
        report_unreachable(self._state, node)
        report_zombies(self._state, node)
        report_failing_starts(self._state, node)
        if node.account.optimistic.creates_in_progress:
            # A Pod create request for this node is still unanswered. Its response may change the node's load without a
            # watch event, so write the NodeCapacity's status again later.
            self.mark_load_changed(uid)
        try:
            return await self._capacities.write_status(node, utc(self._state.wall_s()))
        except SandberthError as error:
            # A conflict means that the reporter has just updated the NodeCapacity, so queue the status write again.
            if isinstance(error, ApiError) and error.conflict:
                self.mark_changed(uid)
            else:
                LOG.info("The status of NodeCapacity %s was not written: %s", node.facts.name, error)
            return True
