"""Waits for the end of a Sandbox's program, and tells its own exit from one that Kubernetes has forced."""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from sandberth.client import endings
from sandberth.client.errors import SandboxFailed, SandboxNotFound
from sandberth.client.exits import Exit, exit_of
from sandberth.client.locating import Locator
from sandberth.client.milestones import Snapshot
from sandberth.kube.api.retries import backoff_seconds
from sandberth.kube.names import MADE_UP_EXIT, START_ERRORS, Phase, PlacedReason, SandboxCondition

_OPERATOR_SECONDS = 15.0
_POLL_SECONDS = 0.1


async def wait_for_exit(locator: Locator, container: str) -> Exit:
    """Return how a container's program ended. Raises SandboxFailed if it never ran or was stopped by Kubernetes."""
    pod = await _wait_for_last_pod(locator, container)
    ended = exit_of(pod, container)
    cause = endings.of_disruption(pod)
    if cause is None and ended and ended.code == 0 and _may_hide_eviction(pod):
        cause = await _ask_operator(locator, pod)
    if cause is None and ended:
        return ended
    sandbox = locator.last_read()
    cause = cause or endings.Ending("", "see its conditions")
    raise SandboxFailed(
        sandbox.namespace, sandbox.name, f"failed: {cause.text}", reason=cause.reason, message=cause.text
    )


async def _wait_for_last_pod(locator: Locator, container: str) -> Mapping[str, Any]:
    """Return the Pod once the container has ended. If it could not start, follow the Sandbox to its next node."""
    has_run = locator.last_read().status.started_at is not None
    is_final = False
    tries = 0
    # Poll the Pod, because its container status shows the exit code before the Sandbox's phase changes.
    while True:
        try:
            pod = await locator.read_pod()
        except SandboxNotFound:
            if has_run or is_final:
                raise
            is_final = not _is_moving(await locator.read_sandbox())
        else:
            ended = exit_of(pod, container)
            phase = pod["status"].get("phase")
            has_run |= phase == "Running"
            is_unstarted = ended.reason in {*START_ERRORS, MADE_UP_EXIT} if ended else phase == "Failed"
            if is_unstarted and not has_run and not is_final:
                is_final = bool((await locator.read_sandbox()).ending)
            elif ended or phase == "Failed":
                return pod
        tries += 1
        await asyncio.sleep(backoff_seconds(tries, first=0.05, longest=1.0))


def _is_moving(sandbox: Snapshot) -> bool:
    """Return whether a Sandbox is leaving a node that could not start it, or may have just reached the next."""
    placed = sandbox.status.condition(SandboxCondition.PLACED)
    if sandbox.status.phase is Phase.PENDING:
        return placed is not None and placed.reason != PlacedReason.SUSPENDED
    return sandbox.status.phase in {Phase.STARTING, Phase.RUNNING, Phase.TERMINATING}


def _may_hide_eviction(pod: Mapping[str, Any]) -> bool:
    """Return whether a Pod has ended and has a disk limit. An eviction for that limit leaves no trace after exit 0."""
    spec = pod["spec"]
    statuses = pod["status"]["containerStatuses"]
    limits = [each.get("resources", {}).get("limits", {}).get("ephemeral-storage") for each in spec["containers"]]
    limits += [each.get("emptyDir", {}).get("sizeLimit") for each in spec.get("volumes", ())]
    return any(limits) and all("terminated" in each["state"] for each in statuses)


async def _ask_operator(locator: Locator, pod: Mapping[str, Any]) -> endings.Ending | None:
    """Return the ending if the operator, which reads the Events, does not count a Pod as succeeded."""
    # The Sandbox may already be gone, because it can be deleted as soon as it has succeeded.
    with suppress(TimeoutError, SandboxNotFound):
        async with asyncio.timeout(_OPERATOR_SECONDS):
            while True:
                is_replaced = True
                with suppress(SandboxNotFound):
                    is_replaced = (await locator.read_pod())["metadata"]["uid"] != pod["metadata"]["uid"]
                sandbox = await locator.read_sandbox()
                if sandbox.status.phase is Phase.SUCCEEDED:
                    return None
                if sandbox.ending or is_replaced:
                    return endings.of_sandbox(sandbox) or endings.Ending("PodLost", "its Pod was lost; see its Events")
                await asyncio.sleep(_POLL_SECONDS)
    return None
