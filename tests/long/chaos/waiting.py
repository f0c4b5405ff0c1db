"""Polls for conditions that depend on other processes."""

import asyncio
from collections.abc import Callable


async def until(predicate: Callable[[], bool], poll_seconds: float = 0.02) -> None:
    """Poll until the predicate is true. Polling is needed because other processes cannot set an asyncio event."""
    while not predicate():  # noqa: ASYNC110
        await asyncio.sleep(poll_seconds)
