"""Sends the benchmark's create and delete requests with bounded concurrency, and records the results."""

import asyncio
import time
from collections import Counter
from collections.abc import Iterable, Iterator

from sandberth.core.errors import SandberthError
from sandberth.core.quantity import cpu_millicores
from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.retries import backoff_seconds, retry_after_seconds
from sandberth.lab.bench.target import Resource, Target
from sandberth.lab.burst.decoding import created_uid
from sandberth.lab.burst.milestones import Milestones
from sandberth.lab.burst.recorder import Recorder

_TRIES = 5
_PAUSE_SECONDS = 0.2
_LONGEST_PAUSE_SECONDS = 5.0


class Sender:
    """Creates and deletes the objects of one target in one namespace. `sent` counts requests by verb and resource."""

    def __init__(self, client: Client, target: Target, namespace: str, recorder: Recorder) -> None:
        self.sent: Counter[tuple[str, str]] = Counter()
        self._client = client
        self._target = target
        self._namespace = namespace
        self._recorder = recorder

    async def create_all(self, jobs: Iterable[tuple[Milestones, str]], began: float, concurrency: int) -> None:
        """Create each object when it is due, counted from `began`, or later if too many creates are in flight."""
        waiting = iter(jobs)
        async with asyncio.TaskGroup() as workers:
            for _ in range(concurrency):
                workers.create_task(self._create_next(waiting, began))

    async def create(self, record: Milestones, cpu: str) -> None:
        """Create one object, retrying transient errors, and record the result."""
        path = self._target.resource.path(self._namespace)
        body = self._target.body(self._namespace, record.name, cpu)
        if self._target.no_requests:
            record.millicores = cpu_millicores(cpu)
        for attempt in range(1, _TRIES + 1):
            self._recorder.submitted(record)
            self.sent["POST", self._target.resource.plural] += 1
            try:
                content = await self._client.send("POST", path, body=body)
            except SandberthError as error:
                # SandberthError also covers a failure of the kubeconfig's credential plugin.
                if isinstance(error, ApiError) and error.already_exists and attempt > 1:
                    self._recorder.created(record, await self._uid_of(record.name))
                    return
                if attempt == _TRIES or (isinstance(error, ApiError) and error.is_definite_refusal):
                    self._recorder.refused(record, str(error))
                    return
                await asyncio.sleep(_pause(error, attempt))
            else:
                self._recorder.created(record, created_uid(content))
                return

    async def delete(self, record: Milestones) -> None:
        """Delete one object if it exists. If the request fails, the benchmark's final cleanup tries again."""
        self.sent["DELETE", self._target.resource.plural] += 1
        if await delete_object(self._client, self._target.resource, self._namespace, record.name):
            self._recorder.deleted(record)

    async def _create_next(self, waiting: Iterator[tuple[Milestones, str]], began: float) -> None:
        for record, cpu in waiting:
            delay = began + record.due - time.monotonic()
            if delay > 0:
                await asyncio.sleep(delay)
            await self.create(record, cpu)

    async def _uid_of(self, name: str) -> str:
        """Return the UID of an object created by an earlier try. If unreadable, return ""; the watch supplies it."""
        self.sent["GET", self._target.resource.plural] += 1
        try:
            answer = await self._client.get(self._target.resource.path(self._namespace, name))
        except SandberthError:
            return ""
        return str(answer["metadata"]["uid"])


async def delete_object(client: Client, resource: Resource, namespace: str, name: str) -> bool:
    """Delete an object with background propagation. Return whether it is or will be gone."""
    for attempt in range(1, _TRIES + 1):
        try:
            await client.delete(resource.path(namespace, name), propagation="Background")
        except ApiError as error:
            if error.not_found:
                return True
            if error.is_definite_refusal:
                return False
            await asyncio.sleep(_pause(error, attempt))
        except SandberthError as error:
            await asyncio.sleep(_pause(error, attempt))
        else:
            return True
    return False


def _pause(error: SandberthError, attempt: int) -> float:
    backoff = backoff_seconds(attempt, first=_PAUSE_SECONDS, longest=_LONGEST_PAUSE_SECONDS)
    return min(retry_after_seconds(error) or backoff, _LONGEST_PAUSE_SECONDS)
