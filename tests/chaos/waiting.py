"""Waiting for what other processes do."""

import asyncio
from collections.abc import Callable


async def until(claim: Callable[[], bool], poll_seconds: float = 0.02) -> None:
    """Poll until the predicate is true. It depends on other processes, so there is no event to wait for."""
    while not claim():  # noqa: ASYNC110
        await asyncio.sleep(poll_seconds)
