"""Reads from the cluster's audit log who deleted each object, which watch events do not show."""

import json
import time
from collections import defaultdict
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path


@dataclass(frozen=True, slots=True)
class Deletion:
    """One DELETE that the API server executed between `at` and `until`, in `time.monotonic` seconds."""

    at: float
    until: float
    moment: str
    user: str
    resource: str

    def __str__(self) -> str:
        return f"{self.moment} {self.user} deletes the {self.resource}"


def deletions_in(audit_log: Path) -> dict[str, list[Deletion]]:
    """Return the deletions, by object name."""
    found: dict[str, list[Deletion]] = defaultdict(list)
    if not audit_log.exists():
        return found
    offset = time.time() - time.monotonic()
    for line in audit_log.read_text().splitlines():
        if not line.endswith("}"):
            continue  # Skip an incomplete last line of the audit log, which the API server is still writing.
        event = json.loads(line)
        if event["verb"] == "delete" and event.get("responseStatus", {}).get("code") in {200, 202}:
            moment = event["requestReceivedTimestamp"]
            what = event["objectRef"]
            at, until = (
                datetime.fromisoformat(each).timestamp() - offset for each in (moment, event["stageTimestamp"])
            )
            deletion = Deletion(at, until, moment, event["user"]["username"], what["resource"])
            found[what.get("name", "")].append(deletion)
    return found
