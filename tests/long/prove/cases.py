"""Short scripted sequences of events that test whether the operator calls the ledger correctly."""

from collections.abc import Callable

from tests.long.prove.rules import Schedule
from tests.long.prove.simulated_operator import SimulatedOperator, facts_as_answers


def _begun(operator_type: type[SimulatedOperator]) -> Schedule:
    """Return a simulation with one node, two Sandboxes, and one Pod create request in flight."""
    schedule = Schedule(lambda _: 0, operator_type=operator_type)
    schedule.start()
    schedule.check()
    return schedule


def create_that_times_out_keeps_its_reservation(operator_type: type[SimulatedOperator]) -> None:
    """The API server executes a Pod create only after the operator has stopped waiting for the response."""
    schedule = _begun(operator_type)
    request = schedule.sandboxes[0].request
    assert request is not None
    schedule.below = lambda count: count - 1
    schedule.time_out()
    schedule.check()
    schedule.execute()
    schedule.check()


def no_new_attempt_begins_while_a_create_is_unanswered(operator_type: type[SimulatedOperator]) -> None:
    """After a Pod create times out, the operator repeats that request and starts no new placement attempt."""
    schedule = _begun(operator_type)
    attempt = schedule.sandboxes[0].attempt
    schedule.time_out()
    assert schedule.sandboxes[0].attempt is attempt
    schedule.reconcile()
    assert schedule.sandboxes[0].attempt is attempt
    schedule.check()


def restarted_operator_counts_existing_pods(operator_type: type[SimulatedOperator]) -> None:
    """A restarted operator immediately counts a Pod that was created before the restart."""
    schedule = _begun(operator_type)
    schedule.execute()
    schedule.answer()
    schedule.drain_watch()
    schedule.check()
    schedule.restart()
    schedule.check()


def repeated_create_keeps_its_reservation_when_the_first_pod_ends(operator_type: type[SimulatedOperator]) -> None:
    """The API server executes a Pod create twice, the second time after the first Pod has ended."""
    schedule = _begun(operator_type)
    schedule.execute()
    schedule.time_out()
    schedule.reconcile()
    schedule.delete_from_outside()
    schedule.execute()
    schedule.watch()
    schedule.check()
    schedule.watch()
    schedule.check()
    schedule.answer()
    schedule.check()


def unbound_pod_keeps_its_capacity_over_a_restart(operator_type: type[SimulatedOperator]) -> None:
    """A Pod counts on the node it is pinned to until kube-scheduler binds it, and then where it is bound."""
    schedule = Schedule(lambda _: 0, operator_type=operator_type)
    # The simulation chooses at random between a Pod with `nodeName` and one that kube-scheduler must bind. Force the
    # last option of every choice, so that it creates the Pod that kube-scheduler must bind.
    schedule.below = lambda count: count - 1
    schedule.start()
    schedule.execute()
    schedule.answer()
    schedule.drain_watch()
    assert schedule.cluster.unbound()
    schedule.check()
    schedule.restart()
    schedule.check()
    schedule.bind()
    schedule.drain_watch()
    schedule.check()


def pod_that_is_claimed_before_the_response_leaves_no_reservation(operator_type: type[SimulatedOperator]) -> None:
    """The watch shows a new Pod and its claim, and only then the response to its create arrives."""
    schedule = _begun(operator_type)
    for move in (schedule.execute, schedule.watch, schedule.claim, schedule.watch, schedule.answer):
        move()
        schedule.check()


CASES: tuple[Callable[[type[SimulatedOperator]], None], ...] = (
    create_that_times_out_keeps_its_reservation,
    no_new_attempt_begins_while_a_create_is_unanswered,
    restarted_operator_counts_existing_pods,
    repeated_create_keeps_its_reservation_when_the_first_pod_ends,
    unbound_pod_keeps_its_capacity_over_a_restart,
    pod_that_is_claimed_before_the_response_leaves_no_reservation,
)


def run_case(
    case: Callable[[type[SimulatedOperator]], None], operator_type: type[SimulatedOperator] = SimulatedOperator
) -> None:
    with facts_as_answers():
        case(operator_type)
