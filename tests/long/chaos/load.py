"""Simulates users who create and delete Sandboxes. They bypass the fault proxies and retry until they succeed."""

import asyncio
import time
from collections.abc import Callable
from random import Random
from typing import Any

from sandberth.core.errors import SandberthError
from sandberth.kube import names
from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import pool_path, sandbox_path
from tests.integration.support.sandboxes import simulate
from tests.support.recovery import recreating

_SIZES = (("100m", "256Mi"), ("500m", "512Mi"), ("1", "1Gi"), ("2", "2Gi"))
_RETRY_SECONDS = 0.3
_IMAGE = "busybox:1.36"
_POOLED = {"image": _IMAGE, "command": ["sleep", "1d"], "resources": {"cpu": "250m", "memory": "256Mi"}}
_POOLED_FRACTION = 0.75


class Load:
    """Creates and deletes the Sandboxes of one namespace, and tracks which should exist."""

    def __init__(self, client: Client, namespace: str, rng: Random, *, exiting: float = 0.0) -> None:
        self.present: dict[str, str] = {}  # Maps the name of each Sandbox that should exist to its UID.
        self.ended: dict[str, float] = {}  # Maps a Sandbox's UID to the monotonic time of its delete request.
        # The callback `asked(uid, text)` notes in a Sandbox's recorded history that the test deletes the Sandbox.
        self.asked: Callable[[str, str], None] = lambda _uid, _what: None
        self.created = 0
        self.deleted = 0
        self._client = client
        self._namespace = namespace
        self._rng = rng
        self._exiting = exiting
        self._number = 0
        self._has_pool = False

    async def create_pool(self, ready: int, start: str) -> None:
        """Create a SandboxPool whose template matches most of the Sandboxes that are created afterwards."""
        body = {"apiVersion": names.API_VERSION, "kind": names.SANDBOXPOOL_KIND, "metadata": {"name": "pool"}}
        spec = {"ready": ready, "start": start, "template": {"spec": _POOLED}}
        await self._client.post(pool_path(self._namespace), {**body, "spec": spec})
        self._has_pool = True

    async def create(self, count: int = 1, per_second: float | None = None) -> list[str]:
        """Create Sandboxes; return their names once all exist."""
        async with asyncio.TaskGroup() as group:
            tasks = []
            for _ in range(count):
                self._number += 1
                tasks.append(group.create_task(self._create(f"box-{self._number}", self._spec())))
                if per_second is not None:
                    await asyncio.sleep(1 / per_second)
        return [task.result() for task in tasks]

    async def delete(self, *sandboxes: str) -> None:
        """Delete Sandboxes, and return once the API server has accepted the deletions."""
        async with asyncio.TaskGroup() as group:
            for name in sandboxes:
                uid = self.present.pop(name, None)
                if uid is not None:
                    self.ended[uid] = time.monotonic()
                    self.asked(uid, "users delete the Sandbox")
                group.create_task(self._delete(name))

    def some(self, count: int) -> list[str]:
        """Return the names of up to `count` random existing Sandboxes."""
        known = sorted(self.present)
        return self._rng.sample(known, min(count, len(known)))

    def oldest(self, count: int) -> list[str]:
        return list(self.present)[:count]

    def _spec(self) -> dict[str, Any]:
        cpu, memory = self._rng.choice(_SIZES)
        metadata: dict[str, Any] = {}
        if self._rng.random() < self._exiting:
            metadata["annotations"] = simulate(exit="0", exit_after=f"{self._rng.randint(1, 20)}s")
        if self._has_pool and self._rng.random() < _POOLED_FRACTION:
            return {"metadata": metadata, "spec": _POOLED}
        spec = {"image": _IMAGE, "resources": {"cpu": cpu, "memory": memory}}
        return {"metadata": metadata, "spec": spec}

    async def _create(self, name: str, fields: dict[str, Any]) -> str:
        body = {"apiVersion": names.API_VERSION, "kind": names.SANDBOX_KIND, "spec": recreating(fields["spec"])}
        body["metadata"] = {**fields["metadata"], "name": name, "namespace": self._namespace}
        while True:
            try:
                answer = await self._client.post(sandbox_path(self._namespace), body)
                break
            except ApiError as error:
                if error.already_exists:  # An earlier create request succeeded, although its response was lost.
                    answer = await self._read(name)
                    break
            except SandberthError:
                pass
            await asyncio.sleep(_RETRY_SECONDS)
        self.present[name] = answer["metadata"]["uid"]
        self.created += 1
        return name

    async def _read(self, name: str) -> dict[str, Any]:
        while True:
            try:
                return await self._client.get(sandbox_path(self._namespace, name))
            except SandberthError:
                await asyncio.sleep(_RETRY_SECONDS)

    async def _delete(self, name: str) -> None:
        while True:
            try:
                await self._client.delete(sandbox_path(self._namespace, name))
                break
            except ApiError as error:
                if error.not_found:
                    break
            except SandberthError:
                pass
            await asyncio.sleep(_RETRY_SECONDS)
        self.deleted += 1
