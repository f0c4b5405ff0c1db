"""Connects the dashboard to the operator's state: at most one snapshot a second, and the history of load imbalance."""

import asyncio
import uuid
from collections.abc import Callable

import msgspec

from sandberth import __version__
from sandberth.control.cache.cluster import State
from sandberth.control.dashboard.history import INTERVAL_SECONDS, ImbalanceHistory
from sandberth.control.dashboard.pagedata import Queues, ServingProcess, scoring_fields, snapshot
from sandberth.control.dashboard.pools import pool_rows
from sandberth.control.dashboard.problems import node_problems, waiting_problems
from sandberth.control.dashboard.rows import Rows
from sandberth.control.dashboard.server import DashboardServer
from sandberth.control.telemetry.decisions import Entry
from sandberth.core.placement.spread import Spread, cpu_spread


class DashboardService:
    """The dashboard of one process of the operator or of `sandberth scores`."""

    def __init__(
        self,
        state: State,
        *,
        role: Callable[[], str],
        leader: Callable[[], str],
        queues: Callable[[], Queues],
        decisions: Callable[[], list[Entry]] | None = None,
    ) -> None:
        self._state = state
        self._role = role
        self._leader = leader
        self._queues = queues
        self._decisions = decisions or state.decisions.newest_first
        self._rows = Rows()
        self._history = ImbalanceHistory()
        self._run_id = uuid.uuid4().hex
        self._started_s = state.now_s()
        self.server = DashboardServer(self.compose, now_s=state.now_s)

    async def record_history(self) -> None:
        """Record the load imbalance every five seconds until cancelled, so a newly opened dashboard has a history."""
        while True:
            spread = self._spread()
            self._history.add(spread.cv if spread.pods else None)
            await asyncio.sleep(INTERVAL_SECONDS)

    def compose(self) -> bytes:
        state = self._state
        now_s = state.now_s()
        process = ServingProcess(
            version=__version__,
            run_id=self._run_id,
            role=self._role(),
            leader=self._leader(),
            up_seconds=int(now_s - self._started_s),
        )
        queues = self._queues()
        rows = self._rows.build(
            state.fleet,
            overcommit_percent=state.flags.best_of_k_max_overcommit,
            now_s=now_s,
            pool_uids=state.stores.pools,
        )
        document = snapshot(
            process,
            queues=queues,
            rows=rows,
            pools=pool_rows(state.stores.pools),
            spread=self._spread(),
            history=self._history.values(),
            flags=state.flags,
            flag_defaults=state.flag_defaults,
            ignored_flags=state.ignored_flags,
            problems=node_problems(state.fleet.nodes.values(), now_s) + waiting_problems(queues.waiting),
            entries=self._decisions(),
            history_interval_seconds=INTERVAL_SECONDS,
        )
        if process.role == "scoring":
            document.update(scoring_fields(state.fleet, state.flags, state.flag_defaults))
        return msgspec.json.encode(document)

    def _spread(self) -> Spread:
        return cpu_spread(self._state.fleet.nodes.values(), self._state.flags.parameters)
