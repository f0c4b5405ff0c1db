"""Applies deliberately wrong rules and shows which check catches each: `python -m tests.long.prove.mutants`.

Each wrong rule, or mutant, is a subclass, so no file is changed. A mutant counts as killed if one of its listed tests
fails. The output also says how many random schedules it took to find the mutant, and which invariant broke.
"""

import sys
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from sandberth.core.accounting.allocation import Allocation
from sandberth.core.accounting.ledger import Ledger, PodAllocation
from sandberth.core.nodes.report import Report
from sandberth.kube.resources.pods import PodFacts
from tests.long.prove import cases
from tests.long.prove.prove import first_fault
from tests.long.prove.simulated_operator import SandboxState, SimulatedOperator
from tests.unit.core.accounting import helpers
from tests.unit.core.accounting import test_ledger_pods as pods
from tests.unit.core.accounting import test_ledger_reports as reports

SCHEDULES = 5_000
Case = Callable[[type[SimulatedOperator]], None]


class AbsenceFrees(Ledger):
    def accept_report(self, report: Report, now_s: float) -> bool:
        taken = super().accept_report(report, now_s)
        if taken and report.complete:
            for allocation in list(self.account(report.node_uid).allocations.values()):
                if allocation.attempt_id and allocation.pod_uid and allocation.attempt_id not in report.sandboxes:
                    self._free_with_tombstone(allocation)
        return taken


class NoTombstones(Ledger):
    def _add_tombstone(self, attempt_id: str, node_name: str, pod_uid: str | None) -> None:
        pass


class HastyTombstones(Ledger):
    def accept_report(self, report: Report, now_s: float) -> bool:
        taken = super().accept_report(report, now_s)
        if taken and report.complete:
            tombstones = self.account(report.node_uid).reconciliation.tombstones
            for attempt_id in [key for key in tombstones if key not in report.sandboxes]:
                del tombstones[attempt_id]
        return taken


class LateAnswerAddsAgain(Ledger):
    def create_answered(self, pod: PodAllocation, resource_version: int) -> None:
        if pod.pod_uid not in self._pods and pod.attempt_id not in self._attempts:
            self.pod_observed(pod)
        else:
            super().create_answered(pod, resource_version)


class AnyReport(Ledger):
    def accept_report(self, report: Report, now_s: float) -> bool:
        account = self._accounts.get(report.node_uid)
        if account is not None:
            account.last_report.report = None
            account.last_report.retired_histories.clear()
        return super().accept_report(report, now_s)


class DeleteFrees(Ledger):
    def delete_answered(self, attempt_id: str) -> None:
        super().delete_answered(attempt_id)
        allocation = self._attempts.get(attempt_id)
        if allocation is not None:
            self._free_with_tombstone(allocation)


class SubtractsOnlyOnce(Ledger):
    def delete_answered(self, attempt_id: str) -> None:
        allocation = self._attempts.get(attempt_id)
        if allocation is not None:
            self._remove_optimistically(allocation)


class TimeoutFrees(SimulatedOperator):
    def unanswered(self, sandbox: SandboxState) -> None:
        assert sandbox.attempt is not None
        self.ledger.release(sandbox.attempt.attempt_id)


class TimeoutBeginsAnew(SimulatedOperator):
    def unanswered(self, sandbox: SandboxState) -> None:
        assert sandbox.attempt is not None
        sandbox.memory.last_number = sandbox.attempt.number
        sandbox.memory.open_request = None


class AnswerFindsOnlyThePod(Ledger):
    def _finish_create_of_ended_pod(self, allocation: Allocation, pod: PodAllocation) -> None:
        if pod.pod_uid not in self._pods:
            super()._finish_create_of_ended_pod(allocation, pod)


class ClaimKeepsReservation(SimulatedOperator):
    ledger_type = AnswerFindsOnlyThePod


class NoRebuild(SimulatedOperator):
    def take_list(self, items: list[PodFacts], version: int) -> None:
        if self.pods.resource_version:
            super().take_list(items, version)
        else:
            self.pods.bookmark(version)


class UnboundIsFree(SimulatedOperator):
    def _pod_changed(self, old: PodFacts | None, new: PodFacts | None) -> None:
        if new is None or new.bound:
            super()._pod_changed(old, new)
        else:
            self.pods_of.setdefault(new.owner_uid or "", set()).add(new.uid)
            self.ledger.pod_cache_reached(self.pods.resource_version)


@dataclass(frozen=True)
class Mutant:
    """Pairs a deliberately wrong ledger or operator class with the tests that must fail because of it."""

    name: str
    wrong: type[Ledger | SimulatedOperator]
    cases: tuple[Callable[..., None], ...]

    @property
    def operator_type(self) -> type[SimulatedOperator]:
        if issubclass(self.wrong, SimulatedOperator):
            return self.wrong
        return type("MutantOperator", (SimulatedOperator,), {"ledger_type": self.wrong})

    def killed_by_case(self) -> str:
        """Return the name of the first test that fails with this mutant, or "" if all pass."""
        for case in self.cases:
            try:
                self._run(case)
            except AssertionError:
                return getattr(case, "__name__", "") or getattr(case, "func").__name__  # noqa: B009
        return ""

    def _run(self, case: Callable[..., None]) -> None:
        if issubclass(self.wrong, SimulatedOperator):
            cases.run_case(case, self.wrong)
            return
        ledger = self.wrong()
        ledger.node_appeared(helpers.NODE, "node-a")
        ledger.node_appeared(helpers.OTHER, "node-b")
        case(ledger)


LEDGER = (
    Mutant(
        "report absence frees an attempt whose Pod is present",
        AbsenceFrees,
        (reports.test_node_report_that_omits_a_new_pod_does_not_free_the_capacity_of_the_pod,),
    ),
    Mutant("capacity freed on a create timeout", TimeoutFrees, (cases.create_that_times_out_keeps_its_reservation,)),
    Mutant(
        "a new attempt before the last outcome is known",
        TimeoutBeginsAnew,
        (cases.no_new_attempt_begins_while_a_create_is_unanswered,),
    ),
    Mutant(
        "no tombstones",
        NoTombstones,
        (pods.test_pod_that_had_ended_when_first_seen_adds_no_load_even_if_a_node_report_lists_it,),
    ),
    Mutant(
        "tombstone dropped too early",
        HastyTombstones,
        (reports.test_ledger_forgets_an_ended_pod_only_after_two_consecutive_node_reports_omit_it,),
    ),
    Mutant(
        "a late create response revives an ended Pod",
        LateAnswerAddsAgain,
        (
            pods.test_late_create_response_adds_no_load_for_an_ended_pod_that_the_ledger_has_forgotten,
            pods.test_repeated_create_response_does_not_make_an_ended_pod_hold_capacity_again,
        ),
    ),
    Mutant(
        "out-of-order or foreign-history reports accepted",
        AnyReport,
        (
            partial(reports.test_node_report_that_is_not_newer_than_the_previous_one_is_ignored, epoch=1, sequence=99),
            reports.test_reports_of_a_recreated_nodecapacity_are_accepted_and_those_of_the_old_object_ignored,
        ),
    ),
    Mutant(
        "capacity freed by the response to a delete",
        DeleteFrees,
        (reports.test_optimistic_node_load_rises_once_on_pod_creation_and_falls_once_on_deletion,),
    ),
    Mutant(
        "a deleted Pod that a report adds again is never subtracted",
        SubtractsOnlyOnce,
        (partial(reports.test_deleted_pod_leaves_no_load_whatever_is_reported_while_it_terminates, events="listed"),),
    ),
    Mutant(
        "a Pod that is claimed before the response keeps its reservation",
        ClaimKeepsReservation,
        (cases.pod_that_is_claimed_before_the_response_leaves_no_reservation,),
    ),
    Mutant("restart without rebuild", NoRebuild, (cases.restarted_operator_counts_existing_pods,)),
)
SCHEDULER = (
    Mutant(
        "a Pod that is not bound yet holds no capacity",
        UnboundIsFree,
        (cases.unbound_pod_keeps_its_capacity_over_a_restart,),
    ),
)
MUTANTS = LEDGER + SCHEDULER


def show(mutants: tuple[Mutant, ...]) -> int:
    killed = 0
    print(f"| wrong rule | named case of `make test` | found by schedules |\n|{'---|' * 3}")
    for mutant in mutants:
        case = mutant.killed_by_case()
        schedules, _, seed, text = first_fault(range(SCHEDULES), mutant.operator_type)
        found = (
            f"{text.split(':')[1].strip() if text.startswith('InvariantError') else text}, schedule {schedules}"
            if seed >= 0
            else "-"
        )
        killed += bool(case)
        print(f"| {mutant.name} | {case.removeprefix('test_') or 'NONE'} | {found} |", flush=True)
    print(f"{killed} of {len(mutants)} killed")
    return len(mutants) - killed


def main() -> int:
    print("On the way through kube-scheduler:")
    left = show(SCHEDULER)
    print("\nIn the ledger:")
    return int(left + show(LEDGER) > 0)


if __name__ == "__main__":
    sys.exit(main())
