"""Compares the ledger with a naive model that recomputes every sum from plain sets after each step.

The model sees only the events, and applies three rules. A reservation holds capacity until its create has a response,
whatever its Pods do meanwhile. A Pod holds capacity from its response or first event until it is seen to end, or until
the cache passes its version without showing it. A reported attempt counts if nothing else is known of it.

`make prove` compares the accounting modes with the truth only once all events have arrived. This model checks their
exact values after every step, and so finds faults that the next report would hide.
"""

from collections import defaultdict
from dataclasses import dataclass, field

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import Bundle, RuleBasedStateMachine, consumes, invariant, rule, run_state_machine_as_test

from sandberth.core.accounting.ledger import Ledger, PodAllocation
from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.resources import Requests, Resources
from tests.long.prove.sums import verify_sums
from tests.support.builders import NOW_S, a_report

NAMES = ("a", "b", "c")
NAME = st.sampled_from(NAMES)
SIZES = st.builds(Resources, st.integers(1, 9), st.integers(1, 9))
# Reports give every sandbox this size. It is far above any Pod's size, so the checks fail if the ledger uses a reported
# size where it should use the Pod's size.
LISTED = Resources(1_000, 1_000)


@dataclass
class Attempt:
    """Models one attempt. The server creates or rejects its Pod, and the resulting events arrive in any order."""

    attempt_id: str
    node_name: str
    asked: Resources
    pod_uid: str
    size: Resources
    version: int = 0  # `version` is the Pod's resourceVersion, or 0 until the API server has created the Pod.
    refused: bool = False
    answered: bool = False
    seen: bool = False
    ended: bool = False  # `ended` means that the Pod cache has seen the Pod end.
    deleted: bool = False  # `deleted` means that the API server has answered the request to delete the Pod.
    removed: bool = False  # `removed` means that the Pod is deleted, and no part of the optimistic load.

    @property
    def holds(self) -> bool:
        """An unanswered create holds capacity even after its Pod ended, because a retry may create another Pod."""
        return not self.answered or not (self.ended or self.refused)


@dataclass
class Model:
    """Records in plain dictionaries what should hold capacity on each node."""

    node_uids: dict[str, str] = field(default_factory=dict)
    attempts: dict[str, Attempt] = field(default_factory=dict)
    foreign: dict[str, tuple[str, Resources]] = field(default_factory=dict)
    # `totals` maps each node name to the allocated CPU and memory in the node's last report.
    totals: dict[str, Resources] = field(default_factory=dict)
    # `listed` maps each node name to the IDs of sandboxes that the node reports but for which the operator's capacity
    # ledger has no allocation.
    listed: dict[str, set[str]] = field(default_factory=dict)
    # `last_list` maps each node name to the IDs of all sandboxes in the node's last complete report.
    last_list: dict[str, list[str]] = field(default_factory=dict)
    # `listings` counts, by node name and placement attempt ID, the node reports that still listed a Pod after it ended.
    listings: dict[str, dict[str, int]] = field(default_factory=lambda: defaultdict(dict))
    absences: dict[str, dict[str, int]] = field(default_factory=lambda: defaultdict(dict))
    # `shifts` maps each node name to the (CPU, memory) amounts that optimistic accounting adds to its last report.
    shifts: dict[str, list[tuple[int, int]]] = field(default_factory=lambda: defaultdict(list))

    def shift(self, name: str, size: Resources, sign: int) -> None:
        if name in self.node_uids:
            self.shifts[name].append((sign * size.cpu_millicores, sign * size.memory_bytes))

    def add_tombstone(self, attempt_id: str, name: str) -> None:
        if name in self.node_uids and attempt_id not in self.listings[name]:
            self.listings[name][attempt_id] = self.absences[name][attempt_id] = 0
            self.listed.get(name, set()).discard(attempt_id)

    def forget_history(self, name: str) -> None:
        for of_node in (self.totals, self.listed, self.last_list, self.listings, self.absences, self.shifts):
            of_node.pop(name, None)


def total(sizes: list[Resources]) -> Resources:
    return Resources(sum(size.cpu_millicores for size in sizes), sum(size.memory_bytes for size in sizes))


class LedgerMachine(RuleBasedStateMachine):
    """Sends the ledger creates, responses, reports, and Pod and Node events that are reordered, repeated or lost."""

    attempts: Bundle[str] = Bundle("attempts")
    foreign_pods: Bundle[str] = Bundle("foreigners")

    def __init__(self) -> None:
        super().__init__()
        self.ledger = Ledger()
        self.model = Model()
        self.counter = 0
        self.version = 0  # `version` is the latest resourceVersion of the simulated API server.
        self.passed = 0  # `passed` is the latest resourceVersion that the Pod cache has reached.
        # `ledger_version` is the highest Pod resourceVersion that the capacity ledger has been told of through
        # `Ledger.pod_cache_reached`. It may lag behind the Pod cache's version, `passed`.
        self.ledger_version = 0
        self.sequences: dict[str, int] = defaultdict(int)
        for name in NAMES[:2]:
            self.node_appears(name)

    def next(self) -> int:
        self.counter += 1
        return self.counter

    # --- Node events ---

    @rule(name=NAME)
    def node_appears(self, name: str) -> None:
        """A Node is added, possibly before the deletion of an earlier Node of the same name is seen."""
        uid = f"node-{self.next()}"
        self.ledger.node_appeared(uid, name)
        self.ledger.node_appeared(uid, name)
        self.model.forget_history(name)
        self.model.node_uids[name] = uid

    @rule(name=NAME)
    def node_vanishes(self, name: str) -> None:
        uid = self.model.node_uids.pop(name, "nobody")
        self.ledger.node_vanished(uid)
        self.ledger.node_vanished(uid)
        self.model.forget_history(name)

    # --- The operator's Pod creates and deletes ---

    @rule(target=attempts, name=st.sampled_from(NAMES[:2]), size=SIZES)
    def reserve(self, name: str, size: Resources) -> str:
        number = self.next()
        attempt = Attempt(f"s{number}.1", name, size, f"pod-{number}", size)
        uid = self.model.node_uids.get(name)
        if uid is None:
            attempt.refused = attempt.answered = True
        else:
            for _ in range(2):
                self.ledger.reserve(attempt.attempt_id, uid, size, requests_of(size))
        self.model.attempts[attempt.attempt_id] = attempt
        return attempt.attempt_id

    @rule(attempt_id=attempts, takes=st.booleans())
    def server_decides(self, attempt_id: str, takes: bool) -> None:
        """The API server executes or rejects a Pod create, but the operator has not received the response yet."""
        attempt = self.model.attempts[attempt_id]
        if not attempt.version and not attempt.refused:
            if takes:
                self.version += 1
                attempt.version = self.version
            else:
                attempt.refused = True

    @rule(attempt_id=attempts)
    def create_is_answered(self, attempt_id: str) -> None:
        """The response to a Pod create reaches the operator, possibly for the second time."""
        attempt = self.model.attempts[attempt_id]
        if attempt.refused:
            name = attempt.node_name
            if not attempt.answered and attempt_id in self.model.last_list.get(name, ()):
                self.model.listed[name].add(attempt_id)
            attempt.answered = True
            self.ledger.release(attempt_id)
        elif attempt.version:
            self.cache_is_at(self.passed)
            self.ledger.create_answered(self.pod(attempt), attempt.version)
            if not attempt.ended and not attempt.seen and attempt.version <= self.passed:
                self.end(attempt, shifts=attempt.answered)
                attempt.answered = True
            elif attempt.ended and not attempt.answered:
                attempt.answered = True
                self.end(attempt, shifts=False)
            elif not attempt.ended and not attempt.answered:
                attempt.answered = True
                if not attempt.removed:
                    self.model.shift(attempt.node_name, attempt.size, 1)

    @rule(attempt_id=attempts)
    def delete_is_answered(self, attempt_id: str) -> None:
        attempt = self.model.attempts[attempt_id]
        self.ledger.delete_answered(attempt_id)
        if attempt.holds:
            if attempt.answered and not attempt.removed:
                self.model.shift(attempt.node_name, attempt.size, -1)
            attempt.deleted = True
            attempt.removed = True

    @rule(attempt_id=attempts, is_listed=st.booleans())
    def node_reports_during_the_grace_period(self, attempt_id: str, is_listed: bool) -> None:
        """A Pod runs, is deleted, and its node reports. Single steps would rarely get that far."""
        self.server_decides(attempt_id, takes=True)
        self.pod_is_observed(attempt_id, again=False)
        self.create_is_answered(attempt_id)
        self.delete_is_answered(attempt_id)
        self.complete_report(self.model.attempts[attempt_id].node_name, [attempt_id] if is_listed else [])

    # --- Events from the Pod cache ---

    @rule(attempt_id=attempts, again=st.booleans())
    def pod_is_observed(self, attempt_id: str, again: bool) -> None:
        attempt = self.model.attempts[attempt_id]
        if attempt.version and not attempt.ended and (again or attempt.version > self.passed):
            attempt.seen = True
            self.ledger.pod_observed(self.pod(attempt))
            # Advance only the Pod cache's resourceVersion. The capacity ledger learns that version in a later step,
            # `cache_is_at`.
            self.passed = max(self.passed, attempt.version)

    @rule(attempt_id=attempts, size=SIZES)
    def pod_is_resized(self, attempt_id: str, size: Resources) -> None:
        attempt = self.model.attempts[attempt_id]
        if attempt.seen and not attempt.ended:
            if attempt.answered and not attempt.removed:
                self.model.shift(
                    attempt.node_name, Resources(-attempt.size.cpu_millicores, -attempt.size.memory_bytes), 1
                )
                self.model.shift(attempt.node_name, size, 1)
            attempt.size = size
            self.ledger.pod_observed(self.pod(attempt))

    @rule(attempt_id=attempts)
    def pod_ends(self, attempt_id: str) -> None:
        """A Pod in the cache ends, and the ledger receives that event twice."""
        attempt = self.model.attempts[attempt_id]
        if attempt.seen:
            for _ in range(2):
                self.ledger.pod_ended(attempt.pod_uid, attempt_id, attempt.node_name)
            if attempt.ended and attempt.answered:
                self.model.add_tombstone(attempt_id, attempt.node_name)
            elif attempt.answered:
                self.end(attempt, shifts=True)
            else:  # The Pod create is still unanswered, so the reservation remains.
                attempt.deleted = attempt.ended and attempt.deleted
                attempt.removed = attempt.ended and attempt.removed
                attempt.ended = True
                attempt.size = attempt.asked

    @rule(back=st.integers(0, 3))
    def cache_passes(self, back: int) -> None:
        """The cache reaches a resourceVersion without showing any further Pod."""
        self.passed = max(self.passed, self.version - back)
        self.cache_is_at(self.version - back)

    def cache_is_at(self, version: int) -> None:
        self.ledger_version = max(self.ledger_version, version)
        self.ledger.pod_cache_reached(version)
        for attempt in self.model.attempts.values():
            if (
                attempt.answered
                and not attempt.seen
                and not attempt.ended
                and 0 < attempt.version <= self.ledger_version
            ):
                self.end(attempt, shifts=True)

    @rule(target=foreign_pods, name=NAME, size=SIZES)
    def foreign_pod_appears(self, name: str, size: Resources) -> str:
        uid = f"foreign-{self.next()}"
        self.model.foreign[uid] = (name, size)
        self.ledger.pod_observed(PodAllocation(uid, None, name, size, requests_of(size)))
        return uid

    @rule(uid=foreign_pods, size=SIZES)
    def foreign_pod_is_resized(self, uid: str, size: Resources) -> None:
        if uid in self.model.foreign:
            name = self.model.foreign[uid][0]
            self.model.foreign[uid] = (name, size)
            self.ledger.pod_observed(PodAllocation(uid, None, name, size, requests_of(size)))

    @rule(uid=consumes(foreign_pods))
    def foreign_pod_ends(self, uid: str) -> None:
        name, _ = self.model.foreign.pop(uid)
        self.ledger.pod_ended(uid, None, name)
        self.ledger.pod_ended(uid, None, name)

    # --- Node reports ---

    @rule(name=NAME, listed=st.lists(st.one_of(attempts, st.sampled_from(["x.1", "y.1"])), unique=True, max_size=6))
    def complete_report(self, name: str, listed: list[str]) -> None:
        """A node reports any mix of running, ended and unknown attempts."""
        uid = self.model.node_uids.get(name)
        if uid is None:
            return
        known = self.model.attempts
        listed = [attempt_id for attempt_id in listed if attempt_id not in known or known[attempt_id].node_name == name]
        self.sequences[uid] += 1
        report = a_report(uid, self.sequences[uid], allocated=Resources(5, 7), sandboxes=dict.fromkeys(listed, LISTED))
        assert self.ledger.accept_report(report, NOW_S)
        assert not self.ledger.accept_report(report, NOW_S)
        self.adopt(name, Resources(5, 7), counted=listed)
        tombs = self.model.listings[name]
        absences = self.model.absences[name]
        only = set()
        for attempt_id in listed:
            if attempt_id in tombs:
                tombs[attempt_id] += 1
                absences[attempt_id] = 0
                if tombs[attempt_id] >= 3:
                    only.add(attempt_id)
            elif attempt_id not in known or not known[attempt_id].holds:
                only.add(attempt_id)
        for attempt_id in set(tombs) - set(listed):
            absences[attempt_id] += 1
            if absences[attempt_id] == 2:
                del tombs[attempt_id], absences[attempt_id]
        self.model.listed[name] = only
        self.model.last_list[name] = listed

    @rule(name=NAME, older=st.booleans())
    def incomplete_report(self, name: str, older: bool) -> None:
        uid = self.model.node_uids.get(name)
        if uid is None:
            return
        self.sequences[uid] += not older
        report = a_report(
            uid, self.sequences[uid], allocated=Resources(3, 3), sandboxes={"z.1": LISTED}, complete=False
        )
        if self.ledger.accept_report(report, NOW_S):
            self.adopt(name, Resources(3, 3), counted=list(self.model.attempts))

    # --- Invariants that are checked after every step ---

    @invariant()
    def the_ledger_holds_what_the_model_holds(self) -> None:
        verify_sums(self.ledger)
        model = self.model
        assert {account.node_name: account.node_uid for account in self.ledger.accounts()} == model.node_uids
        for name, uid in model.node_uids.items():
            account = self.ledger.account(uid)
            own = [attempt for attempt in model.attempts.values() if attempt.holds and attempt.node_name == name]
            pending = [attempt.size for attempt in own if not attempt.answered]
            foreign = [size for node_name, size in model.foreign.values() if node_name == name]
            held = total([attempt.size for attempt in own] + foreign)
            only = model.listed.get(name, set())
            assert set(account.allocations) == {attempt.attempt_id for attempt in own} | {
                pod for pod, (node_name, _) in model.foreign.items() if node_name == name
            }
            assert account.held == held
            assert (account.requested.cpu, account.requested.memory) == (held.cpu_millicores, held.memory_bytes)
            assert (account.sandboxes, account.optimistic.creates_in_progress) == (len(own), len(pending))
            assert set(account.reconciliation.reported_only) == only
            assert set(account.reconciliation.tombstones) == set(model.listings[name])
            assert account.reconciled == held + total([LISTED] * len(only))
            self.check_modes(name, account.reconciled, total(pending))

    def check_modes(self, name: str, reconciled: Resources, pending: Resources) -> None:
        account = self.ledger.account(self.model.node_uids[name])
        before = repr(account)
        sums = {mode: account.accounted(mode, NOW_S) for mode in AccountingMode}
        assert repr(account) == before
        reported = self.model.totals.get(name)
        if reported is None:
            assert set(sums.values()) == {reconciled}
            return
        shifted = Resources(
            pending.cpu_millicores + sum(cpu for cpu, _ in self.model.shifts[name]),
            pending.memory_bytes + sum(memory for _, memory in self.model.shifts[name]),
        )
        optimistic = reported + shifted
        assert sums == {
            AccountingMode.METRICS: reported,
            AccountingMode.IN_PROGRESS: reported + pending,
            AccountingMode.OPTIMISTIC: Resources(max(0, optimistic.cpu_millicores), max(0, optimistic.memory_bytes)),
            AccountingMode.RECONCILED: reconciled,
        }

    def teardown(self) -> None:
        """Answer every create and end every Pod, then check that the ledger is empty."""
        self.version += 1
        for attempt in list(self.model.attempts.values()):
            self.server_decides(attempt.attempt_id, takes=True)
            self.pod_is_observed(attempt.attempt_id, again=True)
            self.create_is_answered(attempt.attempt_id)
            if attempt.seen and not attempt.ended:
                self.pod_ends(attempt.attempt_id)
        for uid in list(self.model.foreign):
            self.foreign_pod_ends(uid)
        for name in NAMES:
            self.complete_report(name, [])

        self.the_ledger_holds_what_the_model_holds()
        for account in self.ledger.accounts():
            assert not account.allocations
            assert account.reconciled == Resources(0, 0)
        assert not self.ledger._attempts
        assert not self.ledger._pods
        assert not self.ledger._assumed
        assert not self.ledger._without_node

    # --- Helpers that update the model ---

    def pod(self, attempt: Attempt) -> PodAllocation:
        size = attempt.size
        return PodAllocation(attempt.pod_uid, attempt.attempt_id, attempt.node_name, size, requests_of(size))

    def end(self, attempt: Attempt, *, shifts: bool) -> None:
        attempt.ended = True
        if shifts and not attempt.removed:
            self.model.shift(attempt.node_name, attempt.size, -1)
        self.model.add_tombstone(attempt.attempt_id, attempt.node_name)

    def adopt(self, name: str, allocated: Resources, counted: list[str]) -> None:
        self.model.totals[name] = allocated
        self.model.shifts[name].clear()
        for attempt in self.model.attempts.values():
            if attempt.deleted and attempt.node_name == name:
                attempt.removed = attempt.attempt_id not in counted


def requests_of(size: Resources) -> Requests:
    return Requests(size.cpu_millicores, size.memory_bytes)


@pytest.mark.smoke
@pytest.mark.parametrize("examples", [50, pytest.param(250, marks=pytest.mark.slow)])
def test_ledger_keeps_its_invariants_in_any_order_of_events(examples):
    run_state_machine_as_test(LedgerMachine, settings=settings(max_examples=examples, stateful_step_count=30))
