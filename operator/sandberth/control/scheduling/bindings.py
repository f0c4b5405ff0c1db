"""The writes that carry out a placement decision."""

from dataclasses import dataclass
from typing import Any, Protocol

from sandberth.control.telemetry.requests import Api
from sandberth.kube.paths import pod_path
from sandberth.kube.pods import PodFacts, convert_pod


class Binding(Protocol):
    """One write that is safe to repeat. Both methods raise ApiError and Unreachable."""

    async def send(self) -> tuple[PodFacts, tuple[str, ...]]:
        """Send the write; return the Pod and the API server's warnings."""

    async def find(self) -> PodFacts | None:
        """Return the Pod that is in the cluster now, after an unclear response."""


@dataclass(frozen=True, slots=True)
class CreatePod:
    """Creates a Pod. Its name is fixed, so a repeated create cannot make a second one."""

    api: Api
    body: dict[str, Any]

    async def send(self) -> tuple[PodFacts, tuple[str, ...]]:
        """Create the Pod."""
        created, warnings = await self.api.create_pod(self.body)
        return convert_pod(created), warnings

    async def find(self) -> PodFacts | None:
        """Read the Pod of that name."""
        metadata = self.body["metadata"]
        found = await self.api.get(pod_path(metadata["namespace"], metadata["name"]))
        return None if found is None else convert_pod(found)
