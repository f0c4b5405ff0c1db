"""The HTTP server for the operator's health probes and metrics."""

from prometheus_client.exposition import CONTENT_TYPE_LATEST

from sandberth.core.errors import SandberthError
from sandberth.kube.probeserver import ProbeServer


class Server(ProbeServer):
    max_connections = 100
    metrics_content_type = CONTENT_TYPE_LATEST

    async def start(self, host: str, port: int) -> None:
        """Listen; port 0 selects a free port. Raises SandberthError if the port is in use."""
        try:
            await super().start(host, port)
        except OSError as error:
            raise SandberthError(
                f"cannot listen on {host}:{port}; --metrics-port names another port: {error}"
            ) from error
