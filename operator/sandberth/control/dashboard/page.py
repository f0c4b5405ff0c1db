"""Connects the dashboard to the operator's state: at most one snapshot a second, and the history of load imbalance."""

import asyncio
import uuid
from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec

from sandberth import __version__
from sandberth.control.cache.cluster import State
from sandberth.control.dashboard import problems
from sandberth.control.dashboard.contact import ApiContact, Outage
from sandberth.control.dashboard.history import INTERVAL_SECONDS, ImbalanceHistory
from sandberth.control.dashboard.pagedata import (
    Queues,
    Readiness,
    ServingProcess,
    outage_fields,
    process_fields,
    recent_outage_fields,
    scoring_fields,
    snapshot,
    snapshot_without_data,
)
from sandberth.control.dashboard.pools import pool_rows
from sandberth.control.dashboard.rows import Rows
from sandberth.control.dashboard.server import DashboardServer
from sandberth.control.telemetry.decisions import Entry
from sandberth.core.placement.spread import Spread, cpu_spread


class _KeptSnapshot(NamedTuple):
    outage_since_s: float
    document: dict[str, Any]


class DashboardService:
    """The dashboard of one process of the operator or of `sandberth scores`."""

    def __init__(
        self,
        state: State,
        *,
        role: Callable[[], str],
        leader: Callable[[], str],
        queues: Callable[[], Queues],
        readiness: Callable[[], Readiness] = Readiness,
        decisions: Callable[[], list[Entry]] | None = None,
    ) -> None:
        self._state = state
        self._role = role
        self._leader = leader
        self._queues = queues
        self._decisions = decisions or state.decisions.newest_first
        self._readiness = readiness
        self._contact = ApiContact(state)
        self._kept: _KeptSnapshot | None = None
        self._rows = Rows()
        self._history = ImbalanceHistory()
        self._run_id = uuid.uuid4().hex
        self._started_s = state.now_s()
        self.server = DashboardServer(self.compose, now_s=state.now_s)

    async def run(self) -> None:
        """Check the contact with the API server and record the history, until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._contact.run(), name="contact")
            group.create_task(self._record_history(), name="history")

    async def _record_history(self) -> None:
        """Record the load imbalance every five seconds, so that a newly opened dashboard has a history."""
        while True:
            spread = self._spread()
            is_current = self._readiness().has_read_cluster and self._contact.outage is None
            self._history.add(spread.cv if is_current and spread.pods else None)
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
        readiness = self._readiness()
        if not readiness.has_read_cluster:
            cause = readiness.problem or "the first lists are not complete"
            return msgspec.json.encode(snapshot_without_data(process, cause))

        outage = self._contact.outage
        if outage is None:
            self._kept = None
            document = self._snapshot(process, as_of_s=now_s)
        else:
            kept = self._keep_snapshot(process, outage)
            document = kept | process_fields(process) | outage_fields(outage.cause, now_s - outage.since_s)
        if readiness.problem is not None:
            document["problems"] = [f"This replica is not ready: {readiness.problem}", *document["problems"]]
        if (recent := self._contact.recent_outage()) is not None:
            document.update(recent_outage_fields(recent.began_s, recent.ended_s))
        return msgspec.json.encode(document)

    def _keep_snapshot(self, process: ServingProcess, outage: Outage) -> dict[str, Any]:
        """Take one snapshot for each outage, and return it for as long as that lasts.

        Sandboxes that wait for quota go on trying, and each reserves room until its create is answered. The bars and
        counts would move with these tries, under a banner that calls the data minutes old.
        """
        if self._kept is None or self._kept.outage_since_s != outage.since_s:
            self._kept = _KeptSnapshot(outage.since_s, self._snapshot(process, as_of_s=outage.since_s))
        return self._kept.document

    def _snapshot(self, process: ServingProcess, as_of_s: float) -> dict[str, Any]:
        state = self._state
        queues = self._queues()
        pools = pool_rows(state.stores.pools)
        rows = self._rows.build(
            state.fleet,
            overcommit_percent=state.flags.best_of_k_max_overcommit,
            now_s=as_of_s,
            pool_uids=state.stores.pools,
        )
        found = problems.flag_problems((*state.ignored_flags, *state.implausible_flags))
        if state.lacks_flags_configmap:
            found.append(problems.missing_flags_problem(state.settings.namespace))
        found += self._node_problems(as_of_s)
        found += problems.deleted_node_problems(state.ledger.sandboxes_without_node())
        found += problems.pool_problems(pools)
        found += problems.waiting_problems(queues.waiting)
        document = snapshot(
            process,
            queues=queues,
            rows=rows,
            pools=pools,
            spread=self._spread(),
            history=self._history.values(),
            flags=state.flags,
            flag_defaults=state.flag_defaults,
            problems=found,
            further_waits=problems.further_waits(queues.waiting),
            entries=self._decisions(),
            history_interval_seconds=INTERVAL_SECONDS,
        )
        if process.role == "scoring":
            document.update(scoring_fields(state.fleet, state.flags, state.flag_defaults))
        return document

    def _node_problems(self, as_of_s: float) -> list[str]:
        contact = self._contact
        nodes = self._state.fleet.nodes.values()
        in_doubt = [node for node in nodes if contact.may_be_unready_from_outage(node)]
        others = [node for node in nodes if not contact.may_be_unready_from_outage(node)]
        found = problems.node_problems(others, as_of_s, expects_reports=contact.expects_reports())
        return found + problems.unready_after_outage_problems(len(in_doubt))

    def _spread(self) -> Spread:
        return cpu_spread(self._state.fleet.nodes.values(), self._state.flags.parameters)
