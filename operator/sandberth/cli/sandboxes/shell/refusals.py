"""Says after a failed command what the gateway has refused, because the program only sees an unknown host."""

import asyncio
import logging
from collections.abc import Collection
from contextlib import suppress

from sandberth.client import AsyncSandbox, SandberthError
from sandberth.core.wording import printable
from sandberth.kube.gatewayfeed import MAX_REFUSED
from sandberth.kube.names import Network
from sandberth.kube.resources.sandbox import GatewayStatus

LOG = logging.getLogger(__name__)
# A refusal passes through the gateway and the operator, so it reaches the status a moment after the command's end.
_PAUSE_SECONDS = 1.0
_MAX_READS = 2
_MAX_SECONDS = 4.0


def refusals_of(sandbox: AsyncSandbox) -> tuple[str, ...]:
    """Return the refusals in the status that was last read."""
    return _gateway_of(sandbox).refused or ()


async def log_refusals(sandbox: AsyncSandbox, earlier: Collection[str] = ()) -> None:
    """Log the Sandbox's refusals and interruption. `earlier` are the refusals from before the command."""
    # Under a namespace's minimum of Hosts, only the status shows that a Sandbox uses the gateway.
    if sandbox.manifest["spec"].get("network") != Network.HOSTS and sandbox.status.gateway is None:
        return
    await _wait_for_refusal(sandbox, earlier)

    refused = refusals_of(sandbox)
    for message in refused:
        LOG.warning("the gateway refused%s: %s", " earlier" if message in earlier else "", printable(message))
    if len(refused) >= MAX_REFUSED:
        LOG.warning("only the first %d refusals are recorded", MAX_REFUSED)
    if interruption := _gateway_of(sandbox).interruption:
        LOG.warning("connections to allowed hosts may have failed: %s", printable(interruption))


async def _wait_for_refusal(sandbox: AsyncSandbox, earlier: Collection[str]) -> None:
    with suppress(SandberthError, TimeoutError):  # A failed read must not replace the command's exit code.
        async with asyncio.timeout(_MAX_SECONDS):
            for _ in range(_MAX_READS):
                # Pause even if a refusal is known already, because the last one is the likeliest cause.
                await asyncio.sleep(_PAUSE_SECONDS)
                await sandbox.refresh()
                if len(refusals_of(sandbox)) > len(earlier):
                    return


def _gateway_of(sandbox: AsyncSandbox) -> GatewayStatus:
    return sandbox.status.gateway or GatewayStatus()
