"""Fetches a Pod's scheduling decision from the `sandberth scores` processes, which keep decisions only in memory."""

import asyncio
import re
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from http import HTTPStatus
from typing import Any

from pydantic import BaseModel, ValidationError

from sandberth.core.errors import SandberthError
from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.api.listing import list_objects
from sandberth.kube.api.operatorpod import selector_of, setting_of
from sandberth.kube.api.paths import pod_path
from sandberth.kube.resources.objects import moment, utc
from sandberth.kube.resources.sandbox import Decision

# A function that sends a GET for a URL path to a local cluster's extender, and returns the HTTP status and body.
LocalGet = Callable[[str], tuple[int, str]]

_TIMEOUT_SECONDS = 5.0
_STARTED = re.compile(r"^process_start_time_seconds (\S+)$", re.MULTILINE)


class CeilingFigures(BaseModel):
    """What the extender knows about a ceiling at which a Pod waits."""

    nodes: tuple[str, ...] = ()
    lacking: str = ""
    percent: int = 0


class ScoreRecord(BaseModel):
    """The response to GET /decisions/POD_UID."""

    decision: Decision
    message: str
    ceilings: dict[str, CeilingFigures] = {}  # By the reason for the rejection.


@dataclass(frozen=True, slots=True)
class Reply:
    """A scheduler replica's recorded decision, or why the request failed. Both are empty if it recorded nothing."""

    record: ScoreRecord | None = None
    problem: str = ""
    started_at: datetime | None = None


async def ask_replicas(client: Client, namespace: str, uid: str) -> list[Reply]:
    """Ask every scheduler replica for a Pod's decision, as the leader may have changed. Raises ApiError on a 403."""
    pods = await list_objects(client, pod_path(namespace), {"labelSelector": selector_of("scheduler")})
    live = (pod for pod in pods if pod["status"].get("phase") not in {"Succeeded", "Failed"})
    return await asyncio.gather(*(_ask(client, namespace, pod, uid) for pod in live))


def ask_local_process(get: LocalGet, uid: str) -> Reply:
    try:
        status, text = get(f"/decisions/{uid}")
        if status != HTTPStatus.NOT_FOUND:
            return _parsed("scores", text)
        started = _STARTED.search(get("/metrics")[1])
    except SandberthError as error:
        return Reply(problem=str(error))
    return Reply(started_at=utc(float(started[1])) if started else None)


async def _ask(client: Client, namespace: str, pod: dict[str, Any], uid: str) -> Reply:
    name = pod["metadata"]["name"]
    states = {each["name"]: each.get("state", {}) for each in pod["status"].get("containerStatuses") or ()}
    running = states.get("scores", {}).get("running")
    if running is None:
        return Reply(problem=f"{name}: its container scores is not running")
    port = setting_of(pod["spec"], "--metrics-port", "SANDBERTH_METRICS_PORT") or "8080"
    path = f"{pod_path(namespace, f'{name}:{port}')}/proxy/decisions/{uid}"
    try:
        return _parsed(name, await client.send("GET", path, timeout_seconds=_TIMEOUT_SECONDS))
    except (ApiError, Unreachable) as error:
        if isinstance(error, ApiError) and error.status == HTTPStatus.FORBIDDEN:
            raise
        if isinstance(error, ApiError) and error.not_found:
            return Reply(started_at=moment(running.get("startedAt")))
        return Reply(problem=f"{name}: {error}; check its log, and that the API server can reach its port {port}")


def _parsed(name: str, content: str | bytes) -> Reply:
    try:
        return Reply(ScoreRecord.model_validate_json(content))
    except ValidationError:
        return Reply(problem=f"{name}: the response is not a decision; use the command of the installed version")
