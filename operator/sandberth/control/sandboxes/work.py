"""Holds the inputs of one reconcile of one Sandbox."""

from dataclasses import dataclass
from datetime import datetime

from sandberth.control.cache.stores import CachedSandbox
from sandberth.control.queue.unschedulable import Ticket
from sandberth.control.sandboxes.notes import SandboxNotes
from sandberth.control.sandboxes.stages import attempt_number
from sandberth.control.sandboxes.status import Stamp
from sandberth.kube.names import Network, RunAs
from sandberth.kube.resources.pods import PodFacts
from sandberth.kube.resources.sandbox import Decision, Sandbox, SandboxStatus


@dataclass(slots=True)
class Work:
    """Holds the Sandbox as it was read, its memory, and the time at which the reconcile began."""

    uid: str
    seen: CachedSandbox
    sandbox: Sandbox
    notes: SandboxNotes
    now_s: float
    now: datetime

    @property
    def status(self) -> SandboxStatus:
        """The Sandbox's status when the reconcile began."""
        return self.sandbox.status

    @property
    def stamp(self) -> Stamp:
        """The Sandbox's generation and the current time, which a newly built status records."""
        return Stamp(self.sandbox.generation, self.now)

    @property
    def ticket(self) -> Ticket:
        """The Sandbox's age and identity in the queues for nodes and quota."""
        created = self.sandbox.metadata.creation_timestamp
        created_s = 0.0 if created is None else created.timestamp()
        return Ticket(created_s, self.notes.first_version, self.uid, self.sandbox.namespace)

    @property
    def next_attempt(self) -> int:
        return 1 + max(self.notes.attempts.last_number, self.status.attempt)

    @property
    def evictions(self) -> int:
        return self.status.placement.evictions or 0 if self.status.placement is not None else 0

    def number_of(self, pod: PodFacts) -> int:
        return attempt_number(self.status, pod)

    def run_as(self, default: str) -> RunAs:
        """Return whether the Sandbox's next Pod runs as root or as non-root."""
        if self.notes.placing.root_is_forbidden:
            return RunAs.NON_ROOT
        return RunAs(self.sandbox.spec.run_as or default)

    def network_notes(self, pod: PodFacts) -> list[str]:
        """Return a note for the condition Placed if a Pod is closed in another way than its Sandbox asked for."""
        if pod.network in {Network.OPEN, self.sandbox.spec.network}:
            return []
        return [f"its network is {pod.network}, because an administrator has set that as the default or the minimum"]

    def record_of(self, pod: PodFacts) -> tuple[Decision | None, str]:
        """Return a Pod's placement decision and the message for the condition Placed, which is "" if unchanged."""
        record = self.notes.attempts.record
        decision = None
        message = ""
        if record is not None and record.number == self.number_of(pod):
            decision = record.decision()
            message = record.message
            # Drop the operator's placement decision if kube-scheduler bound the Pod to a different node.
            if decision.node != pod.node_name:
                decision = None
                message = ""
        if self.status.node_name == pod.node_name:
            return decision, message
        notes = [f"warning: {text}" for text in self.notes.attempts.warnings]
        if self.notes.claim.missed_attempt == self.number_of(pod):
            notes.insert(0, self.notes.claim.miss_message)
        if self.notes.placing.root_is_forbidden:
            notes.insert(0, "it runs as non-root (runAs: NonRoot), because Pod Security forbids root in its namespace")
        notes += self.network_notes(pod)
        template = self.sandbox.spec.pod_template
        if template is not None and template.spec.get("restartPolicy") is None:
            notes.append("restartPolicy is Never, because the template sets none")
        return decision, "; ".join([message or f"runs on {pod.node_name}", *notes])
