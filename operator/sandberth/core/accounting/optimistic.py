"""In-progress and optimistic accounting correct a node's last report for what has happened since.

A node reports its load only now and then. Scored by that alone, the emptiest nodes would win a whole burst:

    time  event                   call                         the Sandbox then counts in
    T0    the node is scored      load
    T1    it is chosen            start_create                 in_progress
    T2    the Pod is created                                   in_progress
    T3    the response arrives    end_create, optimistic_add   delta
    T4    no report yet                                        delta; in-progress accounting alone loses it here
    T5    the next report         reset                        reported
    T6    the Pod ends            optimistic_remove            nothing, as delta cancels it out

A total cannot tell which Sandboxes it includes. So a report that overtakes the response counts one twice, and one that
was taken before the create and arrives after T3 loses it. `reconciliation.py` closes that gap.

The sums are kept in every mode, so the flag `sandbox-placement-optimistic-resource-accounting` can change at any time.
The rest of E2B's method is in `placement/`: Best-of-K in `bestofk.py`, the score in `load.py`, and the cap on
starting Sandboxes in `eligibility.py`. Its benchmark is `sandberth simulate --scenario article`.
"""

from dataclasses import dataclass

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.resources import ZERO, Resources


@dataclass(slots=True)
class OptimisticLoad:
    """Holds one node's sums. The ledger knows each Sandbox by its attempt ID, and so makes no call twice."""

    reported: Resources = ZERO
    in_progress: Resources = ZERO
    creates_in_progress: int = 0
    delta: Resources = ZERO  # The Pods that were created since the report, minus those that were deleted.

    def start_create(self, size: Resources) -> None:
        self.in_progress += size
        self.creates_in_progress += 1

    def end_create(self, size: Resources) -> None:
        """Stop counting a create as in progress, whether it has succeeded or failed."""
        self.in_progress -= size
        self.creates_in_progress -= 1

    def optimistic_add(self, size: Resources) -> None:
        self.delta += size

    def optimistic_remove(self, size: Resources) -> None:
        """Subtract a deleted Pod. Without this, short-lived Sandboxes would make a node look ever fuller."""
        self.delta -= size

    def reset(self, reported: Resources) -> None:
        self.reported = reported
        self.delta = ZERO

    def load(self, mode: AccountingMode) -> Resources:
        """Return what the score takes as allocated."""
        memory = _corrected(mode, self.reported.memory_bytes, self.in_progress.memory_bytes, self.delta.memory_bytes)
        return Resources(self.cpu_load(mode), memory)

    def cpu_load(self, mode: AccountingMode) -> int:
        in_progress = self.in_progress.cpu_millicores
        return _corrected(mode, self.reported.cpu_millicores, in_progress, self.delta.cpu_millicores)


def _corrected(mode: AccountingMode, reported: int, in_progress: int, delta: int) -> int:
    amount = reported
    if mode is not AccountingMode.METRICS:
        amount += in_progress
    if mode is AccountingMode.OPTIMISTIC:
        amount += delta
    return max(0, amount)  # A Pod may be subtracted from a report that never included it.
