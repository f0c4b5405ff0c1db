"""Sends a burst's create and delete requests, and records the results."""

import asyncio
from collections import Counter
from collections.abc import Callable

from sandberth.core.errors import SandberthError
from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.retries import backoff_seconds, retry_after_seconds
from sandberth.lab.burst.decoding import decode_object
from sandberth.lab.burst.milestones import Milestones
from sandberth.lab.burst.recorder import Recorder
from sandberth.lab.burst.resources import ApiResource, Body

_TRIES = 5
_PAUSE_SECONDS = 0.2
_MAX_PAUSE_SECONDS = 5.0


class Sender:
    """Creates and deletes the objects of one resource in one namespace. `sent` counts requests by verb and resource."""

    def __init__(
        self, client: Client, resource: ApiResource, namespace: str, manifest: Callable[[str], Body], recorder: Recorder
    ) -> None:
        self.sent: Counter[tuple[str, str]] = Counter()
        self._client = client
        self._resource = resource
        self._manifest = manifest
        self._namespace = namespace
        self._recorder = recorder

    async def create(self, record: Milestones) -> None:
        """Create one object, retrying transient errors, and record the result."""
        path = self._resource.path(self._namespace)
        body = self._manifest(record.name)
        for attempt in range(1, _TRIES + 1):
            self._recorder.submitted(record)
            self.sent["POST", self._resource.plural] += 1
            try:
                content = await self._client.send("POST", path, body=body)
            except SandberthError as error:
                # SandberthError also covers a failure of the kubeconfig's credential plugin.
                if isinstance(error, ApiError) and error.already_exists and attempt > 1:
                    self._recorder.created(record, *await self._identity_of(record.name))
                    return
                if attempt == _TRIES or (isinstance(error, ApiError) and error.is_definite_refusal):
                    self._recorder.refused(record, str(error))
                    return
                await asyncio.sleep(_pause(error, attempt))
            else:
                created = decode_object(content)
                self._recorder.created(record, created.uid, created.resource_version)
                return

    async def delete(self, record: Milestones) -> None:
        """Delete one object if it exists. If the request fails, the benchmark's final cleanup tries again."""
        self.sent["DELETE", self._resource.plural] += 1
        if await delete_object(self._client, self._resource, self._namespace, record.name):
            self._recorder.deleted(record)

    async def _identity_of(self, name: str) -> tuple[str, int]:
        """Return the UID and resourceVersion of an object created by an earlier try."""
        self.sent["GET", self._resource.plural] += 1
        try:
            answer = await self._client.get(self._resource.path(self._namespace, name))
        except SandberthError:
            return "", 0  # The watch supplies the UID.
        return answer["metadata"]["uid"], int(answer["metadata"]["resourceVersion"])


async def delete_object(client: Client, resource: ApiResource, namespace: str, name: str) -> bool:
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
    backoff = backoff_seconds(attempt, first_seconds=_PAUSE_SECONDS, max_seconds=_MAX_PAUSE_SECONDS)
    return min(retry_after_seconds(error) or backoff, _MAX_PAUSE_SECONDS)
