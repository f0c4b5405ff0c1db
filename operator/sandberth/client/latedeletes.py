"""Repeats deletes that an outage has failed, because the client's next Sandboxes may need their capacity and quota."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http import HTTPStatus

from sandberth.client.requests import SandboxApi
from sandberth.client.tasks import Tasks
from sandberth.core.errors import SandberthError
from sandberth.kube import defaults
from sandberth.kube.api.errors import ApiError, Unreachable

_RETRY_SECONDS = 10.0
_MAX_CONCURRENT_DELETES = 4


def is_temporary(error: Exception) -> bool:
    """Return whether a request may succeed later without anybody's help."""
    if isinstance(error, ApiError):
        return error.is_transient and error.status != HTTPStatus.UNAUTHORIZED
    return isinstance(error, Unreachable)


class LateDeletes:
    """Deletes Sandboxes in the background, until the client closes or the default period of keep-alive has passed.

    The block of such a Sandbox has ended, so it no longer counts towards the `limit` of `map`.
    """

    def __init__(self, requests: SandboxApi, tasks: Tasks, namespace: str) -> None:
        self._requests = requests
        self._tasks = tasks
        self._namespace = namespace
        self._slots = asyncio.Semaphore(_MAX_CONCURRENT_DELETES)

    def reset(self) -> None:
        """Prepare for use in another event loop."""
        self._slots = asyncio.Semaphore(_MAX_CONCURRENT_DELETES)

    @contextmanager
    def retrying(self, name: str, uid: str | None) -> Iterator[None]:
        """If the delete in this block fails for now, raise its error but keep trying.

        Leave out the UID only for a generated name. Any other may belong to a new Sandbox by the time of a retry.
        """
        try:
            yield
        except SandberthError as error:
            if is_temporary(error):
                self._tasks.start(name, uid or "", self._keep_trying(name, uid))
            raise

    async def _keep_trying(self, name: str, uid: str | None) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(defaults.KEEP_ALIVE_SECONDS):
                while True:
                    await asyncio.sleep(_RETRY_SECONDS)
                    try:
                        async with self._slots:
                            await self._requests.delete(self._namespace, name, uid, needs_slot=False)
                    except SandberthError as error:
                        if is_temporary(error):
                            continue
                    return
