"""Background tasks that end with their Sandbox or with the client: renewals and forwarded ports."""

import asyncio
from collections.abc import Coroutine
from typing import Any


class Tasks:
    def __init__(self) -> None:
        # Maps a Sandbox's name to its background tasks, and each task to the UID of the Sandbox that it serves.
        self._running: dict[str, dict[asyncio.Task[None], str]] = {}

    def start(self, name: str, uid: str, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run `work` in a background task that is cancelled by `stop` for the Sandbox with this name and UID."""

        def forget(task: asyncio.Task[None]) -> None:
            del self._running[name][task]
            if not self._running[name]:
                del self._running[name]

        task = asyncio.create_task(work)
        self._running.setdefault(name, {})[task] = uid
        task.add_done_callback(forget)
        return task

    async def stop(self, name: str, uid: str | None = None) -> None:
        """Cancel the client's asyncio tasks for a Sandbox, or without a UID for all that had its name."""
        owners = self._running.get(name, {})
        tasks = [task for task, owner_uid in owners.items() if uid is None or owner_uid == uid]
        await cancel(*tasks)

    async def stop_all(self) -> None:
        tasks = [task for owners in self._running.values() for task in owners]
        await cancel(*tasks)


async def cancel(*tasks: asyncio.Task[Any]) -> None:
    """Cancel tasks and wait for their cleanup. Their errors are dropped."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
