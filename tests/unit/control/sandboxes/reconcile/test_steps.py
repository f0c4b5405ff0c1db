"""Tests `next_step` with a table of every stage in every situation of a Sandbox."""

from datetime import datetime

import pytest

from sandberth.control.sandboxes.reconcile.stages import Attempt, Stage
from sandberth.control.sandboxes.reconcile.steps import Step, next_step
from tests.support.statuses import a_sandbox
from tests.unit.pods import a_failed_pod, a_running_pod

NOW = "2030-01-01T00:00:00+00:00"
NOW_S = datetime.fromisoformat(NOW).timestamp()
EXPIRED = {"shutdownTime": NOW}
EXPIRED_WITH_DELETE = EXPIRED | {"shutdownPolicy": "Delete"}

SITUATIONS = {
    "ordinary": a_sandbox(lifetime={"shutdownTime": "2030-01-01T00:00:01Z", "shutdownPolicy": "Delete"}),
    "suspended": a_sandbox(suspended=True),
    "expired": a_sandbox(lifetime=EXPIRED),
    "both": a_sandbox(suspended=True, lifetime=EXPIRED),
    "deleted": a_sandbox(metadata={"deletionTimestamp": NOW}, lifetime=EXPIRED_WITH_DELETE),
}

# fmt: off
STEPS = {
    #                  ordinary               suspended     expired           both         deleted
    Stage.UNPLACED:   (Step.PLACE,            Step.SUSPEND, Step.EXPIRE,      Step.EXPIRE, Step.TERMINATE),
    Stage.UNANSWERED: (Step.RESEND,           Step.RESEND,  Step.EXPIRE,      Step.EXPIRE, Step.RESEND),
    Stage.BINDING:    (Step.RESEND,           Step.SUSPEND, Step.EXPIRE,      Step.EXPIRE, Step.TERMINATE),
    Stage.CLAIMING:   (Step.HAND_OVER,        Step.SUSPEND, Step.HAND_OVER,   Step.EXPIRE, Step.TERMINATE),
    Stage.LIVE:       (Step.FOLLOW,           Step.SUSPEND, Step.EXPIRE,      Step.EXPIRE, Step.TERMINATE),
    Stage.OUTDATED:   (Step.WITHDRAW,         Step.SUSPEND, Step.EXPIRE,      Step.EXPIRE, Step.TERMINATE),
    Stage.ENDED:      (Step.RECORD_END,       Step.SUSPEND, Step.RECORD_END,  Step.EXPIRE, Step.TERMINATE),
    Stage.MISSING:    (Step.RECORD_LOSS,      Step.SUSPEND, Step.RECORD_LOSS, Step.EXPIRE, Step.TERMINATE),
    Stage.GIVEN_UP:   (Step.DELETE_UNSTARTED, Step.SUSPEND, Step.EXPIRE,      Step.EXPIRE, Step.TERMINATE),
    Stage.CLOSED:     (Step.DELETE_POD,       Step.SUSPEND, Step.EXPIRE,      Step.EXPIRE, Step.TERMINATE),
    Stage.SUSPENDED:  (Step.RESUME,           Step.SUSPEND, Step.EXPIRE,      Step.EXPIRE, Step.TERMINATE),
}
# fmt: on


@pytest.mark.parametrize("stage", Stage)
def test_step_follows_from_the_stage_and_the_situation(stage):
    attempt = Attempt(stage, a_failed_pod(reason="Evicted") if stage is Stage.ENDED else None)

    steps = {name: next_step(attempt, sandbox, NOW_S) for name, sandbox in SITUATIONS.items()}

    assert steps == dict(zip(SITUATIONS, STEPS[stage], strict=True))


@pytest.mark.parametrize("phase", ["Succeeded", "Failed"])
def test_finished_sandbox_is_only_cleaned_up_in_every_stage(phase):
    sandbox = a_sandbox({"phase": phase}, suspended=True, lifetime=EXPIRED)

    assert {next_step(Attempt(stage), sandbox, NOW_S) for stage in Stage} == {Step.CLEAN_UP}


@pytest.mark.parametrize("phase", ["Running", "Succeeded"])
def test_shutdown_policy_delete_applies_in_every_stage(phase):
    sandbox = a_sandbox({"phase": phase}, lifetime=EXPIRED_WITH_DELETE)

    assert {next_step(Attempt(stage), sandbox, NOW_S) for stage in Stage} == {Step.DELETE_SANDBOX}


@pytest.mark.parametrize("situation", ["suspended", "expired", "both"])
@pytest.mark.parametrize("pod", [a_failed_pod(), a_running_pod(phase="Succeeded")])
def test_program_that_ended_by_itself_keeps_its_result(pod, situation):
    assert next_step(Attempt(Stage.ENDED, pod), SITUATIONS[situation], NOW_S) is Step.RECORD_END


def test_resumed_sandbox_first_deletes_its_old_pod():
    attempt = Attempt(Stage.SUSPENDED, a_running_pod(), pod_exists=True)

    assert next_step(attempt, a_sandbox(), NOW_S) is Step.DELETE_POD
