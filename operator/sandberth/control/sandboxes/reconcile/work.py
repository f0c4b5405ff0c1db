"""Holds the inputs of one reconcile of one Sandbox."""

from dataclasses import dataclass
from datetime import datetime
from typing import NamedTuple

from sandberth.control.cache.cachedsandbox import CachedSandbox
from sandberth.control.sandboxes.reconcile.notes import SandboxNotes
from sandberth.control.sandboxes.reconcile.remarks import LaterRemark, with_remarks
from sandberth.control.sandboxes.reconcile.stages import attempt_number
from sandberth.kube.names import Network, RunAs
from sandberth.kube.resources.pods import PodFacts
from sandberth.kube.resources.sandbox import Decision, Sandbox, SandboxSpec, SandboxStatus


class Ticket(NamedTuple):
    """Identifies a Sandbox in a queue. Tickets sort by age, and are the same after a restart."""

    created_s: float
    first_version: int  # The resourceVersion at which it was first seen, which orders those of the same second.
    uid: str
    namespace: str


class Stamp(NamedTuple):
    """Says which generation of the spec a status describes, and when it was built."""

    generation: int
    now: datetime


@dataclass(slots=True)
class Work:
    """Holds the Sandbox as it was read, its notes, and the time at which the reconcile began."""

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
    def last_attempt(self) -> int:
        return max(self.notes.attempts.last_number, self.status.attempt)

    @property
    def next_attempt(self) -> int:
        return self.last_attempt + 1

    @property
    def evictions(self) -> int:
        if self.status.placement is None:
            return 0
        return self.status.placement.evictions or 0

    def number_of(self, pod: PodFacts) -> int:
        return attempt_number(self.status, pod)

    def run_as(self, default: str) -> RunAs:
        """Return whether the Sandbox's next Pod runs as root or as non-root."""
        if self.notes.placing.root_is_forbidden:
            return RunAs.NON_ROOT
        return RunAs(self.sandbox.spec.run_as or default)

    def network_remarks(self, pod: PodFacts) -> list[str]:
        """Return a remark for the condition Placed if a Pod's network is closed, and not as its Sandbox asked."""
        if pod.network in {Network.OPEN, self.sandbox.spec.network}:
            return []
        why = "an administrator has set that as the default or the minimum"
        return [f"{LaterRemark.NETWORK} {pod.network}, because {why}"]

    def decision_and_message_for(self, pod: PodFacts) -> tuple[Decision | None, str]:
        """Return a Pod's placement decision and the message for the condition Placed, which is "" if unchanged."""
        decision, message = self._own_decision_for(pod)
        if self.status.node_name == pod.node_name:
            return decision, message
        summary = message or f"runs on {pod.node_name}"
        return decision, with_remarks(summary, self._remarks_on(pod))

    def _own_decision_for(self, pod: PodFacts) -> tuple[Decision | None, str]:
        """Return the decision and its message, if this process chose the Pod's node."""
        remembered = self.notes.attempts.record
        if remembered is None or remembered.number != self.number_of(pod):
            return None, ""
        decision = remembered.decision()
        if decision.node != pod.node_name:
            return None, ""  # kube-scheduler has bound the Pod to a different node.
        return decision, remembered.message

    def _remarks_on(self, pod: PodFacts) -> list[str]:
        """Return what the condition Placed should mention about a newly placed Pod, besides its node."""
        remarks = []
        if self.notes.placing.root_is_forbidden:
            remarks.append("it runs as non-root (runAs: NonRoot), because Pod Security forbids root in its namespace")
        if self.notes.claim.missed_attempt == self.number_of(pod):
            remarks.append(self.notes.claim.miss_message)
        # Each remark from here on must begin with a `LaterRemark`, or `explain` takes it for part of the one above.
        remarks += [f"{LaterRemark.WARNING} {text}" for text in self.notes.attempts.warnings]
        remarks += self.network_remarks(pod)
        remarks += _template_remarks(self.sandbox.spec)
        return remarks


def _template_remarks(spec: SandboxSpec) -> list[str]:
    if spec.pod_template is None:
        return []
    remarks = []
    if spec.pod_template.spec.get("restartPolicy") is None:
        remarks.append(f"{LaterRemark.RESTART_POLICY}, because the template sets none")
    # Admission rejects these two beside a template, but Sandboxes that were stored up to 0.17.0 may have them.
    if spec.resources.ephemeral_storage is not None:
        remarks.append(f"{LaterRemark.EPHEMERAL_STORAGE} with podTemplate, so set it in a container's limits")
    if spec.resources.extended:
        remarks.append(f"{LaterRemark.EXTENDED} with podTemplate, so set it in a container's limits")
    return remarks
