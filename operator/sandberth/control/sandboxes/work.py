"""The inputs of one reconcile of one Sandbox."""

from dataclasses import dataclass
from datetime import datetime

from sandberth.control.cache.streams import CachedSandbox
from sandberth.control.sandboxes.memory import SandboxMemory
from sandberth.kube.pods import PodFacts
from sandberth.kube.sandbox import Decision, Sandbox, SandboxStatus

_MOST_ATTEMPTS = 1_000_000  # a larger number in a label is trusted only if the status confirms it


@dataclass(slots=True)
class Work:
    """The Sandbox as it was read, its in-memory state, and the current time."""

    uid: str
    seen: CachedSandbox
    sandbox: Sandbox
    memory: SandboxMemory
    now_s: float
    now: datetime

    @property
    def status(self) -> SandboxStatus:
        """The status as it was seen."""
        return self.sandbox.status

    @property
    def stored_attempt(self) -> int:
        """The number of the last attempt in the status, 0 before the first."""
        return self.status.placement.attempt if self.status.placement is not None else 0

    @property
    def next_attempt(self) -> int:
        """The number of the next attempt."""
        return 1 + max(self.memory.last_number, self.stored_attempt)

    def number_of(self, pod: PodFacts) -> int:
        """Return the n of a Pod's attempt ID `<uid>.<n>`; 1 if the label was tampered with.

        The next number must also be trusted, and must fit into the status.
        """
        text = (pod.attempt_id or "").rpartition(".")[2]
        number = int(text) if text.isascii() and text.isdecimal() and len(text) < 10 else 1
        return number if 1 <= number <= max(_MOST_ATTEMPTS, self.stored_attempt + 1) else 1

    def record_of(self, pod: PodFacts) -> tuple[Decision | None, str]:
        """Return the decision for a Pod and the message for Placed, which is "" if there is nothing new."""
        record, decision, message = self.memory.record, None, ""
        if record is not None and record.number == self.number_of(pod):
            decision, message = record.decision(), record.message
            if decision.node != pod.node_name:  # kube-scheduler bound it elsewhere
                decision, message = None, ""
        if self.status.node_name == pod.node_name:
            return decision, message
        notes = [f"warning: {text}" for text in self.memory.warnings]
        if self.memory.miss is not None and self.memory.miss[0] == self.number_of(pod):
            notes.insert(0, self.memory.miss[1])
        if self.memory.root_is_forbidden:
            notes.insert(0, "it runs as non-root (runAs: NonRoot), because Pod Security forbids root in its namespace")
        template = self.sandbox.spec.pod_template
        if template is not None and template.spec.get("restartPolicy") is None:
            notes.append("restartPolicy is Never, because the template sets none")
        return decision, "; ".join([message or f"runs on {pod.node_name}", *notes])
