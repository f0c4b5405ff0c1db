"""Lets writes to the virtual cluster's API server fail or be throttled, or lose or delay their responses."""

import asyncio

from sandberth.kube.api.errors import ApiError
from tests.unit.fake_api import LOST_RESPONSE

WRITES = (
    "create_pod",
    "bind_pod",
    "patch_pod",
    "patch_pod_status",
    "delete_pod",
    "put_sandbox_status",
    "patch_pool_status",
)
MAX_DELAY_SECONDS = 5
RETRY_AFTER_SECONDS = (1, 2, 4, 8)  # Flow control raises it while it keeps rejecting requests.


def throttled(seconds):
    return ApiError(429, "TooManyRequests", "later", retry_after_seconds=seconds)


class FlakyWrites:
    """`rate` is the share of writes that meet one of the `faults`."""

    def __init__(self, api, rng):
        self.rate = 0
        self.faults = ["failed", "throttled", "lost", "late", "late"]
        self._api = api
        self._rng = rng
        for name in WRITES:
            setattr(api, name, self._with_faults(getattr(api, name)))

    def fail_next(self, write_name, object_name, errors):
        """Answer the next such writes of one object with these errors. Return the list of those still to come."""
        write = getattr(self._api, write_name)
        left = list(errors)

        async def send(body, *arguments):
            if left and body.get("metadata", body)["name"] == object_name:
                await asyncio.sleep(0.02)
                raise left.pop(0)
            return await write(body, *arguments)

        setattr(self._api, write_name, send)
        return left

    def delay_next(self, write_name, *, seconds, is_lost=False):
        """Let the next such write take effect at once, but hold its response back."""
        write = getattr(self._api, write_name)

        async def send(*arguments):
            setattr(self._api, write_name, write)
            return await _respond_late(await write(*arguments), seconds, is_lost=is_lost)

        setattr(self._api, write_name, send)

    def _with_faults(self, write):
        async def send(*arguments, **keywords):
            if self._rng.random() >= self.rate:
                return await write(*arguments, **keywords)
            fault = self._rng.choice(self.faults)
            if fault == "throttled":
                await asyncio.sleep(0.01)
                raise throttled(self._rng.choice(RETRY_AFTER_SECONDS))
            if fault == "failed":
                await asyncio.sleep(0.01)
                raise ApiError(500, "InternalError", "etcdserver: leader changed")
            response = await write(*arguments, **keywords)
            return await _respond_late(response, self._rng.uniform(0, MAX_DELAY_SECONDS), is_lost=fault == "lost")

        return send


async def _respond_late(response, seconds, *, is_lost):
    await asyncio.sleep(seconds)
    if is_lost:
        raise LOST_RESPONSE.with_traceback(None)
    return response
