"""Decides when the status of each NodeCapacity is written.

A change of a node, its settings or its conditions is written at once. The numbers of its view change with every Pod,
and mostly serve kubectl's columns. So they are written at once only while a budget lasts, and otherwise within a
minute. The same goes for a condition that flaps.

Each Pod that comes or goes costs as much of the budget as a write. A burst or a busy cluster therefore leaves nothing
for writes. Once it is quiet, the views catch up free of charge.
"""

import asyncio
import logging
from collections import OrderedDict

from sandberth.control.cache.cluster import State
from sandberth.control.nodes.capacities import Capacities
from sandberth.control.nodes.conditions import fresh_reason, is_cpu_saturated, schedulability_of
from sandberth.control.nodes.events import report_failing_starts, report_unreachable, report_zombies
from sandberth.control.nodes.flapping import ConditionHistory
from sandberth.control.nodes.problemlog import NodeProblemLog
from sandberth.control.nodes.rounds import Round
from sandberth.core.errors import SandberthError
from sandberth.core.placement.fleet import Node
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.retries import retry_after_seconds
from sandberth.kube.resources.objects import utc

LOG = logging.getLogger(__name__)
_TICK_SECONDS = 0.25
_CHECK_ROUND_SECONDS = 10.0  # Some conditions change without an event, as when a report becomes stale.
_WRITE_ROUND_SECONDS = 55.0
_MAX_BUDGET = 30.0
_BUDGET_PER_SECOND = 1.0
_QUIET_AFTER_SECONDS = 2.0
_MAX_BUDGETED_WRITES_PER_TICK = 4
_MAX_CONCURRENT_WRITES = 8


class NodeStatusWriter:
    """Writes the NodeCapacity status of nodes, given by UID."""

    def __init__(self, state: State, capacities: Capacities) -> None:
        self._state = state
        self._capacities = capacities
        self._urgent: set[str] = set()
        self._unchecked: set[str] = set()  # Their conditions may have changed.
        self._postponed: OrderedDict[str, None] = OrderedDict()  # The budget is spent on the last ones first.
        self._failed: set[str] = set()  # They are retried at once, and then in each round of checks.
        self._budget = _MAX_BUDGET
        self._quiet_from_s = 0.0
        self._histories: dict[str, list[ConditionHistory]] = {}
        self._check_round = Round(_CHECK_ROUND_SECONDS)
        self._write_round = Round(_WRITE_ROUND_SECONDS)
        self._problem_log = NodeProblemLog()

    def mark_changed(self, uid: str) -> None:
        self._urgent.add(uid)
        self._histories.pop(uid, None)  # Only changes of the load count as flapping.

    def mark_reported(self, uid: str) -> None:
        self._unchecked.add(uid)

    def mark_pod_changed(self, uid: str, *, is_added_or_removed: bool) -> None:
        self._unchecked.add(uid)
        self._postpone(uid)
        self._postponed.move_to_end(uid)  # Somebody may be waiting to see this Pod.
        if is_added_or_removed:
            self._quiet_from_s = self._state.now_s() + _QUIET_AFTER_SECONDS
            self._spend_budget()

    def forget(self, uid: str) -> None:
        self._urgent.discard(uid)
        self._unchecked.discard(uid)
        self._failed.discard(uid)
        self._postponed.pop(uid, None)
        self._histories.pop(uid, None)
        self._check_round.forget(uid)
        self._write_round.forget(uid)
        self._problem_log.forget(uid)

    async def run(self) -> None:
        while True:
            await asyncio.gather(self._tick(), asyncio.sleep(_TICK_SECONDS))

    async def _tick(self) -> None:
        nodes = self._state.fleet.nodes
        now_s = self._state.now_s()

        # 1. Find the changed conditions.
        in_turn = self._check_round.take_due(nodes, now_s)
        self._unchecked.update(in_turn)
        for uid in sorted(self._unchecked & nodes.keys()):
            self._check(nodes[uid], now_s)
        self._unchecked.clear()

        # 2. Write what cannot wait.
        self._urgent.update(self._write_round.take_due(nodes, now_s))
        self._urgent.update(self._failed.intersection(in_turn))
        due = sorted(self._urgent)
        for start in range(0, len(due), _MAX_CONCURRENT_WRITES):
            batch = due[start : start + _MAX_CONCURRENT_WRITES]
            await asyncio.gather(*map(self._write, batch))

        # 3. Spend the budget on the rest.
        self._budget = min(_MAX_BUDGET, self._budget + _BUDGET_PER_SECOND * _TICK_SECONDS)
        writes = 0
        for uid in reversed(list(self._postponed)):
            if self._budget < 1 or writes == _MAX_BUDGETED_WRITES_PER_TICK:
                return
            if uid not in self._failed and await self._write(uid):
                writes += 1
                self._spend_budget()

    def _spend_budget(self) -> None:
        if self._state.now_s() < self._quiet_from_s:
            self._budget = max(0.0, self._budget - 1)

    def _postpone(self, uid: str) -> None:
        if uid not in self._postponed:
            self._postponed[uid] = None
            self._postponed.move_to_end(uid, last=False)

    def _check(self, node: Node, now_s: float) -> None:
        """Report a node's problems, and decide whether its status can wait."""
        state = self._state
        uid = node.facts.uid
        self._problem_log.update(node, now_s)
        report_unreachable(state, node)
        report_zombies(state, node)
        report_failing_starts(state, node)

        conditions = (
            fresh_reason(node.account, now_s),
            schedulability_of(node, state.flags.best_of_k_max_overcommit, now_s),
            is_cpu_saturated(node, now_s),
        )
        if uid not in self._histories:
            self._histories[uid] = [ConditionHistory() for _ in conditions]
        for history, condition in zip(self._histories[uid], conditions, strict=True):
            is_new = history.observe(condition, now_s)
            if is_new and not history.is_flapping(now_s):
                self._urgent.add(uid)
        self._postpone(uid)

    async def _write(self, uid: str) -> bool:
        """Write one node's status if it has changed, and return whether a request was sent."""
        node = self._state.fleet.nodes.get(uid)
        if node is None:
            self.forget(uid)
            return False
        self._check(node, self._state.now_s())  # The histories must have seen what is written.
        self._urgent.discard(uid)
        self._postponed.pop(uid, None)
        if node.account.optimistic.creates_in_progress:
            # The response to a create may change the node's load without a watch event.
            self.mark_pod_changed(uid, is_added_or_removed=False)
        try:
            was_sent = await self._capacities.write_status(node, utc(self._state.wall_s()))
        except SandberthError as error:
            if isinstance(error, ApiError) and error.conflict:  # The reporter has just written.
                self._urgent.add(uid)
            else:
                LOG.info("The status of NodeCapacity %s was not written: %s", node.facts.name, error)
                if uid not in self._failed and not retry_after_seconds(error):
                    self._urgent.add(uid)
                self._failed.add(uid)
            return True
        self._failed.discard(uid)
        return was_sent
