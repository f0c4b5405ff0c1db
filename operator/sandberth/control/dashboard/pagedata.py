"""The dashboard's data at one moment, without I/O or a clock.

A snapshot has a Sandbox's name, node and decision, but not its command, env or annotations. Viewers of the dashboard
may lack permission to read Sandboxes.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from sandberth.control.cache.phases import WaitingGroup
from sandberth.control.dashboard.pools import PoolRow
from sandberth.control.dashboard.rows import FIELDS, Row
from sandberth.control.telemetry.decisions import Entry
from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.placement.fleet import Fleet
from sandberth.core.placement.spread import Spread
from sandberth.flags import Flags
from sandberth.kube.names import FreshReason
from sandberth.kube.resources.objects import utc

_MAX_STALE_NAMES = 20
_SCORING_FLAGS = (
    "best-of-k-sample-size",
    "best-of-k-max-overcommit",
    "best-of-k-projected-usage",
    "best-of-k-memory-score",
    "best-of-k-image-locality",
    "best-of-k-target-load",
)
_FLAG_MEANINGS = {(field.alias or name): (field.description or "") for name, field in Flags.model_fields.items()}


@dataclass(frozen=True, slots=True)
class ServingProcess:
    """The serving process. `run_id` lets the dashboard detect a restart.

    `role` is leading, standby or starting, or scoring for `sandberth scores`. On standby, `leader` names the leader if
    it is known.
    """

    version: str
    run_id: str
    role: str
    leader: str
    up_seconds: int


@dataclass(frozen=True, slots=True)
class Queues:
    """How many Sandboxes wait for a worker, which ones are Pending, and how many are suspended."""

    queued: int = 0
    waiting: Sequence[WaitingGroup] = ()
    suspended: int = 0


@dataclass(frozen=True, slots=True)
class Readiness:
    """Whether the first lists are complete, and what `/readyz` complains of."""

    has_read_cluster: bool = True
    problem: str | None = None


def snapshot_without_data(process: ServingProcess, cause: str) -> dict[str, Any]:
    """Return the snapshot of a process that has not read the cluster. It must not pass for an empty cluster."""
    return {"process": _process(process), "outage": {"cause": cause, "ageSeconds": None}}


def process_fields(process: ServingProcess) -> dict[str, Any]:
    return {"process": _process(process)}


def outage_fields(cause: str, age_seconds: float) -> dict[str, Any]:
    return {"outage": {"cause": cause, "ageSeconds": int(age_seconds)}}


def recent_outage_fields(began_s: float | None, ended_s: float) -> dict[str, Any]:
    began_at = None if began_s is None else utc(began_s).isoformat()
    return {"recentOutage": {"beganAt": began_at, "endedAt": utc(ended_s).isoformat()}}


def snapshot(
    process: ServingProcess,
    *,
    queues: Queues,
    rows: Sequence[Row],
    spread: Spread,
    history: Iterable[float | None],
    flags: Flags,
    flag_defaults: Flags,
    entries: Iterable[Entry],
    history_interval_seconds: float,
    pools: Iterable[PoolRow] = (),
    problems: Iterable[str] = (),
    further_waits: Iterable[str] = (),
) -> dict[str, Any]:
    """Return a snapshot. Only `stale.names` is truncated, after twenty names."""
    stale = [row.name for row in rows if row.fresh != FreshReason.REPORTED]
    waiting: Counter[str] = Counter()
    for group in queues.waiting:
        waiting[group.reason] += group.sandboxes
    return {
        "process": _process(process),
        "outage": None,
        "totals": {
            "nodes": len(rows),
            "sandboxes": sum(row.sandboxes for row in rows),
            "starting": sum(row.starting for row in rows),
            "waiting": waiting.total(),
            "suspended": queues.suspended,
            "queued": queues.queued,
            "zombies": sum(row.zombies for row in rows),
        },
        "waiting": dict(waiting.most_common()),
        "problems": list(problems),
        "furtherWaits": list(further_waits),
        "schedulable": dict(Counter(row.schedulable for row in rows)),
        "stale": {"count": len(stale), "names": stale[:_MAX_STALE_NAMES]},
        "spread": {
            "cv": round(spread.cv, 4) if spread.pods else None,
            "maxOverMean": round(spread.max_over_mean, 4) if spread.pods else None,
            "intervalSeconds": history_interval_seconds,
            "history": list(history),
        },
        "view": flags.mode.value,
        "flags": _flags(flags, flag_defaults),
        "nodes": {"fields": FIELDS, "rows": [tuple(row) for row in rows]},
        "pools": [pool._asdict() | {"hasProblem": pool.has_problem} for pool in pools],
        "placements": [_placement(entry) for entry in entries],
    }


def scoring_fields(fleet: Fleet, flags: Flags, flag_defaults: Flags) -> dict[str, Any]:
    """Return the dashboard fields specific to `sandberth scores`, which counts all Pods and uses only some flags."""
    accounts = [node.account for node in fleet.nodes.values()]
    return {
        "view": AccountingMode.RECONCILED.value,
        "flags": [flag for flag in _flags(flags, flag_defaults) if flag["key"] in _SCORING_FLAGS],
        "pods": {
            "byNode": {account.node_name: len(account.allocations) for account in accounts},
            "inProgress": sum(account.optimistic.creates_in_progress for account in accounts),
        },
    }


def _process(process: ServingProcess) -> dict[str, Any]:
    return {
        "version": process.version,
        "started": process.run_id,
        "role": process.role,
        "leader": process.leader,
        "upSeconds": process.up_seconds,
    }


def _flags(flags: Flags, flag_defaults: Flags) -> list[dict[str, str]]:
    defaults = flag_defaults.by_key()
    inactive = flags.inactive()
    rows = []
    for key, value in flags.in_force().items():
        row = {"key": key, "value": value, "default": defaults[key], "meaning": _FLAG_MEANINGS[key]}
        if key in inactive:
            row["reason"] = inactive[key]
        rows.append(row)
    return rows


def _placement(entry: Entry) -> dict[str, Any]:
    decision = entry.decision
    return {
        "number": entry.number,
        "namespace": entry.namespace,
        "name": entry.name,
        "attempt": decision.attempt,
        "node": decision.node,
        "pool": decision.pool,
        "score": decision.score,
        "view": decision.view,
        "sampled": decision.sampled,
        "decidedAt": None if decision.decided_at is None else decision.decided_at.isoformat(),
        "message": entry.message,
        "candidates": [
            [each.node, each.score, each.accounted, each.in_progress, each.report_age_seconds]
            for each in decision.candidates
        ],
        "rejected": decision.rejected,
    }
