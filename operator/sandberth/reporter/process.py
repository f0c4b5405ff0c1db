"""Process setup for both reporters: logging, signals, probes and fast shutdown.

SIGUSR1 reports immediately and restarts the interval, so that an experiment can start with fresh reports.
"""

import asyncio
import logging
import signal
from typing import Protocol

from sandberth.kube.probeserver import ProbeServer
from sandberth.reporter.schedule import Schedule

LOG = logging.getLogger(__name__)


class Reporter(Protocol):
    """The methods that either kind of reporter provides for running it and for serving its probes and metrics."""

    schedule: Schedule

    async def run(self) -> None:
        """Report until cancelled."""

    def not_alive(self) -> str | None:
        """Return why the reporter fails its liveness probe, or None if it is healthy."""

    def not_ready(self) -> str | None:
        """Return why nothing is reported yet, None if reports are written."""

    def metrics(self) -> str:
        """Return the metrics in the text format of Prometheus."""


def set_up_logging() -> None:
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s: %(message)s", force=True)


async def run_until_stopped(reporter: Reporter, host: str, port: int) -> int:
    """Report until SIGTERM or SIGINT and return exit code 0, or 1 if the reporter fails."""
    stopped = asyncio.Event()
    loop = asyncio.get_running_loop()
    loop.add_signal_handler(signal.SIGUSR1, reporter.schedule.trigger)
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stopped.set)
    probes = await _start_probe_server(reporter, host, port)
    running = asyncio.create_task(reporter.run(), name="reporter")
    stopping = asyncio.create_task(stopped.wait(), name="signal")
    await asyncio.wait({running, stopping}, return_when=asyncio.FIRST_COMPLETED)
    has_failed = not stopped.is_set()
    running.cancel()
    stopping.cancel()
    error, _ = await asyncio.gather(running, stopping, return_exceptions=True)
    if has_failed:
        LOG.critical("The reporter failed and is exiting; it must be restarted.", exc_info=error)
    await probes.stop()
    return 1 if has_failed else 0


async def _start_probe_server(reporter: Reporter, host: str, port: int) -> ProbeServer:
    """Start the probe server. If the port is in use, reporting continues; in a Pod the probe then fails."""
    probes = ProbeServer(
        alive=reporter.not_alive, ready=reporter.not_ready, exposition=lambda: reporter.metrics().encode()
    )
    try:
        await probes.start(host, port)
    except OSError as error:
        LOG.warning("Cannot serve probes and metrics: %s", error)
    else:
        LOG.info("Probes and metrics on port %d.", probes.port)
    return probes
