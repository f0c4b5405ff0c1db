"""Errors of local and kind clusters."""

from pathlib import Path

from sandberth.core.errors import SandberthError


class ClusterError(SandberthError):
    """A cluster operation failed. The message is one line, for the user."""


class ProgramFailedError(ClusterError):
    """A program of the cluster ended, or did not become ready in time."""

    def __init__(self, program: str, what: str, log: Path) -> None:
        super().__init__(f"{program} {what}; see {log}")
        self.program = program
        self.log = log


class ClusterApiError(ClusterError):
    """The cluster's API server rejected a request."""

    def __init__(self, method: str, path: str, status: int, message: str) -> None:
        super().__init__(f"{method} {path}: {status} {message}")
        self.status = status


class ClusterUnreachableError(ClusterError):
    """The cluster's API server did not answer."""
