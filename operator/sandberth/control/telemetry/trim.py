"""Runs `malloc_trim` every minute to return freed memory."""

import asyncio
import ctypes
from collections.abc import Callable

_INTERVAL_SECONDS = 60.0


def find_malloc_trim() -> Callable[[int], int] | None:
    trim: Callable[[int], int] | None = getattr(ctypes.CDLL(None), "malloc_trim", None)
    return trim


async def trim_periodically() -> None:
    """Return freed memory in the middle of the heap to the system once a minute, which glibc does not do itself."""
    trim = find_malloc_trim()
    if trim is None:
        return
    while True:
        await asyncio.sleep(_INTERVAL_SECONDS)
        await asyncio.to_thread(trim, 0)  # malloc_trim releases the GIL, so the event loop keeps running.
