"""Tests `observe` with a table of what the status, the cache and the operator's notes can say about an attempt."""

from typing import NamedTuple

import pytest

from sandberth.control.sandboxes.reconcile.stages import Stage, observe
from sandberth.control.scheduling.attempt import Attempts, OpenRequest
from sandberth.kube.resources.pods import PodFacts, Unbound
from sandberth.kube.resources.sandbox import Sandbox
from tests.support.statuses import a_sandbox
from tests.unit.pods import a_failed_pod, a_pod, a_running_pod


def closed_with(reason, attempt=1, **spec):
    placed = {"type": "Placed", "status": "False", "reason": reason, "lastTransitionTime": "2026-01-02T03:04:05Z"}
    return a_sandbox({"phase": "Pending", "placement": {"attempt": attempt}, "conditions": [placed]}, **spec)


ON_NODE = {"phase": "Running", "nodeName": "node-1", "placement": {"attempt": 1}}
NEW = a_sandbox()
NEVER = a_sandbox(recovery="Never")
EDITED = a_sandbox(metadata={"generation": 2})
PLACED = a_sandbox(ON_NODE)
CLAIMED = a_sandbox(ON_NODE | {"placement": {"attempt": 1, "podUID": "warm-uid"}})
LOST = closed_with("PodLost")
REFUSED = closed_with("NodesRefused")
UNSCHEDULABLE = closed_with("Unschedulable")
SUSPENDED = closed_with("Suspended")

STARTING = a_pod()
INITIALIZING = a_pod(ran=True)
RUNNING = a_running_pod(main_ran=True)
FAILED = a_failed_pod()
PINNED = a_pod(bound=False)
UNBOUND = a_pod(bound=False, node_name="", unbound=Unbound({}, "", asks_for_node=False))
REQUEST = OpenRequest(1, "box-uid.1", "node-1", {})


class Case(NamedTuple):
    stage: Stage
    sandbox: Sandbox
    cached: PodFacts | None = None
    history: PodFacts | None = None
    request: OpenRequest | None = None
    last_number: int = 0


CASES = {
    "new": Case(Stage.UNPLACED, NEW),
    "unbound Pod": Case(Stage.UNPLACED, NEW, UNBOUND),
    "loss is recorded": Case(Stage.UNPLACED, LOST, history=RUNNING, last_number=1),
    "Pod of another namespace": Case(Stage.UNPLACED, NEW, history=a_pod(namespace="other")),
    "open create": Case(Stage.UNANSWERED, NEW, request=REQUEST),
    "open create, Pod gone": Case(Stage.UNANSWERED, NEW, history=STARTING, request=REQUEST),
    "open create, Never, Pod gone before binding": Case(Stage.UNANSWERED, NEVER, history=PINNED, request=REQUEST),
    "open create, Never, Pod gone": Case(Stage.MISSING, NEVER, history=STARTING, request=REQUEST),
    "open create, Pod ended": Case(Stage.ENDED, NEW, history=FAILED, request=REQUEST),
    "open binding": Case(Stage.BINDING, NEW, UNBOUND, request=REQUEST),
    "claim": Case(Stage.CLAIMING, CLAIMED),
    "claim beside an ended cold Pod": Case(Stage.CLAIMING, CLAIMED, history=FAILED),
    "running": Case(Stage.LIVE, PLACED, RUNNING),
    "waits for kube-scheduler": Case(Stage.LIVE, NEW, PINNED),
    "Pod of the next attempt": Case(Stage.LIVE, REFUSED, a_pod(attempt_id="box-uid.2")),
    "edited": Case(Stage.OUTDATED, EDITED, STARTING),
    "edited, Pod ended and gone": Case(Stage.OUTDATED, EDITED, history=FAILED),
    "only the lifetime edited": Case(Stage.LIVE, EDITED, a_pod(spec_digest=EDITED.spec.digest)),
    "edited after placement": Case(Stage.LIVE, a_sandbox(ON_NODE, metadata={"generation": 2}), RUNNING),
    "ended": Case(Stage.ENDED, PLACED, FAILED),
    "ended and gone": Case(Stage.ENDED, PLACED, history=FAILED),
    "kubelet forgot the end": Case(Stage.ENDED, PLACED, STARTING, history=FAILED),
    "gone, known from the status": Case(Stage.MISSING, PLACED),
    "gone, known from the history": Case(Stage.MISSING, NEW, history=RUNNING),
    "gone, known from its create": Case(Stage.MISSING, NEW, last_number=1),
    "did not start": Case(Stage.GIVEN_UP, REFUSED, STARTING),
    "started after all": Case(Stage.LIVE, REFUSED, RUNNING),
    "init started after all": Case(Stage.GIVEN_UP, REFUSED, INITIALIZING),
    "init started after all, Never": Case(Stage.LIVE, closed_with("NodesRefused", recovery="Never"), INITIALIZING),
    "not bound": Case(Stage.GIVEN_UP, UNSCHEDULABLE, PINNED),
    "bound after all": Case(Stage.LIVE, UNSCHEDULABLE, STARTING),
    "end is recorded": Case(Stage.CLOSED, LOST, FAILED),
    "suspended, Pod ended": Case(Stage.SUSPENDED, SUSPENDED, FAILED),
    "suspended, Pod gone": Case(Stage.SUSPENDED, SUSPENDED, history=FAILED),
}


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_stage_follows_from_the_status_the_pod_and_the_notes(case):
    attempts = Attempts(0.0, case.request, last_number=case.last_number)

    attempt = observe(case.sandbox, case.cached, case.history, attempts)

    assert attempt.stage is case.stage
    assert attempt.pod_exists is (case.cached is not None)


def test_table_has_a_case_for_every_stage():
    assert {case.stage for case in CASES.values()} == set(Stage)


@pytest.mark.parametrize(
    ("sandbox", "is_behind"), [(NEW, False), (PLACED, False), (LOST, True), (closed_with("PodLost", attempt=2), True)]
)
def test_running_pod_is_behind_a_status_that_has_closed_its_attempt(sandbox, is_behind):
    assert observe(sandbox, RUNNING, None, Attempts(0.0)).is_behind_status is is_behind


@pytest.mark.parametrize(
    ("sandbox", "history", "ran"),
    [
        (PLACED, None, False),
        (PLACED, RUNNING, True),
        (PLACED, a_running_pod(uid="another"), False),
        (a_sandbox(ON_NODE | {"placement": {"attempt": 1, "ran": True}}), None, True),
    ],
)
def test_run_that_the_kubelet_forgot_is_restored_from_the_history_or_the_status(sandbox, history, ran):
    assert observe(sandbox, STARTING, history, Attempts(0.0)).pod.ran is ran
