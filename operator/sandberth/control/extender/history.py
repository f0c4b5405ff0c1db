"""The latest decisions, for `sandberth explain` and the dashboard.

Decisions are formatted only when needed, because kube-scheduler waits for each response.
"""

from collections import OrderedDict, deque
from typing import NamedTuple

import msgspec

from sandberth.control.scheduling.explanation import decision_record, placed_message
from sandberth.control.telemetry.decisions import MAX_ENTRIES, DecisionLog, Entry
from sandberth.core.placement.choice import NodeChoice
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.parameters import Parameters
from sandberth.kube.resources.objects import utc
from sandberth.kube.resources.sandbox import Decision

_MAX_DECISIONS = 10_000


class Scored(NamedTuple):
    """One decision for a Pod, with its inputs."""

    namespace: str
    name: str
    decision: NodeChoice
    requirements: Requirements
    parameters: Parameters
    wall_s: float

    def describe(self) -> tuple[Decision, str]:
        """Return the placement decision in the format of a Sandbox's status, and its message."""
        record = decision_record(self.decision, attempt=1, parameters=self.parameters, now=utc(self.wall_s))
        return record, placed_message(self.decision, self.parameters, self.requirements, ignored=())


class DecisionHistory:
    def __init__(self) -> None:
        self._by_uid: OrderedDict[str, Scored] = OrderedDict()
        self._unformatted: deque[Scored] = deque(maxlen=MAX_ENTRIES)
        self._log = DecisionLog()

    def add(self, uid: str, scored: Scored) -> None:
        self._by_uid[uid] = scored
        self._unformatted.append(scored)
        if len(self._by_uid) > _MAX_DECISIONS:
            self._by_uid.popitem(last=False)

    def document(self, uid: str) -> bytes | None:
        """Return the last decision for a Pod as JSON."""
        if uid not in self._by_uid:
            return None
        record, message = self._by_uid[uid].describe()
        return msgspec.json.encode({"decision": record.to_api(), "message": message})

    def newest_first(self) -> list[Entry]:
        while self._unformatted:
            scored = self._unformatted.popleft()
            record, message = scored.describe()
            self._log.add(scored.namespace, scored.name, record, message)
        return self._log.newest_first()
