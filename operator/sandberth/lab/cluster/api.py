"""Requests to a cluster's API server, using only the standard library."""

import http.client
import json
from contextlib import suppress
from pathlib import Path
from typing import Any, Self
from urllib.parse import urlsplit

from sandberth.kube.api.tls import client_context
from sandberth.lab.cluster.errors import ClusterApiError, ClusterUnreachableError


class ClusterApi:
    """A connection to the API server as the administrator. It opens on first use and is not thread-safe."""

    def __init__(self, server: str, ca_file: Path, certificate: Path, key: Path, timeout_seconds: float = 30) -> None:
        context = client_context(ca_file)
        context.load_cert_chain(certificate, key)
        address = urlsplit(server)
        self._connection = http.client.HTTPSConnection(
            address.hostname or "", address.port, context=context, timeout=timeout_seconds
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._connection.close()

    def get(self, path: str) -> Any:
        """Send a GET request and return the decoded JSON, or the text if the response is not JSON."""
        return self.request("GET", path)

    def post(self, path: str, body: dict[str, Any]) -> Any:
        """Create an object and return it as stored. Raises ClusterApiError, ClusterUnreachableError."""
        return self.request("POST", path, body)

    def request(self, method: str, path: str, body: dict[str, Any] | None = None) -> Any:
        """Send a request to the API server and return the decoded response.

        Raises ClusterApiError if rejected, ClusterUnreachableError without a response.
        """
        content = None if body is None else json.dumps(body)
        try:
            self._connection.request(method, path, content, {"Content-Type": "application/json"})
            answer = self._connection.getresponse()
            text = answer.read().decode(errors="replace")
        except (OSError, http.client.HTTPException) as error:
            self._connection.close()
            raise ClusterUnreachableError(f"{method} {path}: {error}") from error
        value: Any = text
        with suppress(ValueError):
            value = json.loads(text)
        if answer.status >= 400:
            message = value.get("message", "") if isinstance(value, dict) else text.strip()
            raise ClusterApiError(method, path, answer.status, " ".join(message.split()))
        return value
