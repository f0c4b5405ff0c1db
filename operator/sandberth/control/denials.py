"""Tells a permission that the operator lacks from the denials of an API server that is starting.

Both get the same response, and the operator need not have seen an outage: a load balancer may have sent the request to
the one replica that has just restarted. Only time tells them apart. So a denied request is repeated for a few seconds,
and to its sender it just looks slow. No status, backoff or pool is then affected by a denial that passes.
"""

import asyncio
from collections.abc import Awaitable, Callable
from itertools import count

from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.retries import backoff_seconds

_FIRST_PAUSE_SECONDS = 0.25
_MAX_PAUSE_SECONDS = 1.0


class DenialRetries:
    """Repeats denied requests for up to `startup_seconds`, unless their permission is already known to be missing."""

    def __init__(self, startup_seconds: float) -> None:
        self._startup_seconds = startup_seconds
        # Without this, each of 5,000 Sandboxes would hold a worker for that long before it could name the permission.
        self._missing: set[tuple[str, str]] = set()

    async def send[R](self, verb: str, resource: str, request: Callable[[], Awaitable[R]]) -> R:
        """Return the response to a request. Raises its errors, but a denial only if that has lasted."""
        permission = (verb, resource)
        now_s = asyncio.get_running_loop().time
        give_up_at_s = None
        for denials in count(1):
            try:
                response = await request()
            except ApiError as error:
                if not error.lacks_permission:
                    if error.is_definite_refusal:  # A quota, for example, is only checked after the permission.
                        self._missing.discard(permission)
                    raise
                if give_up_at_s is None:
                    give_up_at_s = now_s() + self._startup_seconds
                if permission in self._missing or now_s() >= give_up_at_s:
                    self._missing.add(permission)
                    raise
            else:
                break
            pause = backoff_seconds(denials, first_seconds=_FIRST_PAUSE_SECONDS, max_seconds=_MAX_PAUSE_SECONDS)
            await asyncio.sleep(pause)
        self._missing.discard(permission)
        return response
