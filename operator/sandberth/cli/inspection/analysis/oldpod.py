"""Finds a Pod that its Sandbox is done with, but that still exists. No new one is created until it is gone."""

from dataclasses import dataclass

from sandberth.kube import names
from sandberth.kube.api.client import Client
from sandberth.kube.api.listing import list_objects
from sandberth.kube.api.paths import pod_path
from sandberth.kube.resources.pods import TERMINAL_PHASES
from sandberth.kube.resources.sandbox import Sandbox


@dataclass(frozen=True, slots=True)
class OldPod:
    name: str
    phase: str
    deleting: bool
    finalizers: tuple[str, ...]

    @property
    def why_it_stays(self) -> str:
        if not self.deleting:
            return "It is not deleted yet. If the delete is refused, the Sandbox's Event FailedDelete says why"
        if self.finalizers:
            return f"It is being deleted, and these finalizers hold it: {', '.join(self.finalizers)}"
        return "It is being deleted, and its node has yet to confirm that it has stopped"


async def find_old_pod(client: Client, sandbox: Sandbox) -> OldPod | None:
    """Return the Pod of the last attempt, if that should go. Raises ApiError or Unreachable."""
    # A claimed warm Pod has a name of its own, which the status forgets when the attempt ends.
    selector = f"{names.ATTEMPT_LABEL}={sandbox.attempt_id(sandbox.status.attempt)}"
    for pod in await list_objects(client, pod_path(sandbox.namespace), {"labelSelector": selector}):
        metadata = pod["metadata"]
        phase = pod["status"]["phase"]
        deleting = "deletionTimestamp" in metadata
        if deleting or _is_to_be_deleted(sandbox, phase):
            return OldPod(metadata["name"], phase, deleting, tuple(metadata.get("finalizers") or ()))
    return None


def _is_to_be_deleted(sandbox: Sandbox, pod_phase: str) -> bool:
    status = sandbox.status
    has_ended = pod_phase in TERMINAL_PHASES
    if status.phase is not None and status.phase.is_terminal:
        return not has_ended  # An ended Pod is kept for its log.
    placed = status.condition(names.SandboxCondition.PLACED)
    if placed is not None and placed.reason in {names.PlacedReason.SUSPENDED, names.PlacedReason.POD_LOST}:
        return True
    return has_ended and status.node_name is None
