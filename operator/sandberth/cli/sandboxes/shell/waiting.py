"""Waits for a Sandbox to start, and logs the reason if the start is slow."""

import asyncio
import logging
import time
from contextlib import suppress

from sandberth.client import AsyncSandbox, Exit, SandboxError, SandboxFailed, SandboxNotReady
from sandberth.client.milestones import obstacle_of
from sandberth.client.tasks import cancel
from sandberth.kube.names import ReadyReason
from sandberth.kube.phrases import PullThrottling

LOG = logging.getLogger(__name__)
_POLL_SECONDS = 0.05
# Log why a Sandbox is not running only after this delay, because a normal start needs no explanation.
_SILENT_SECONDS = 2.0


async def wait_for_start(sandbox: AsyncSandbox, seconds: float) -> Exit | None:
    """Wait until a Sandbox's program runs. If the program has already ended, return its exit instead of None.

    Raises the errors of `AsyncSandbox.wait`, and does not wait for an image that cannot be pulled or has no command.
    """
    waiting = asyncio.create_task(sandbox.wait("running", timeout=seconds))
    pulls = PullThrottling()
    logged = None
    began = time.monotonic()
    try:
        while not (await asyncio.wait([waiting], timeout=_POLL_SECONDS))[0]:
            reason, message = obstacle_of(sandbox.status)
            if reason == ReadyReason.IMAGE_PULL_FAILED:
                pulls.observe(message)
                if not pulls.is_throttled:
                    text = f"cannot pull its image; check the name, and that the nodes can reach it: {message}"
                    raise SandboxNotReady(sandbox.namespace, sandbox.name, text, reason=reason, message=message)
            if "no command specified" in message:
                text = "has no command, and neither has its image; add one after the image"
                raise SandboxNotReady(sandbox.namespace, sandbox.name, text, reason=reason, message=message)
            if reason == ReadyReason.CONTAINER_ENDED:
                # `wait_exit` waits for the main container. If another container has ended and the main one still runs,
                # the call times out, and the loop goes on.
                with suppress(TimeoutError):
                    return await sandbox.wait_exit(timeout=_SILENT_SECONDS)
            if reason and reason != logged and time.monotonic() - began > _SILENT_SECONDS:
                LOG.info("waiting: %s%s", reason, message and f": {message}")
                logged = reason
        await waiting
    except SandboxFailed as failure:
        try:
            return await sandbox.wait_exit()
        except SandboxError:
            raise failure from None
    finally:
        await cancel(waiting)
    return None
