"""Tests the advice that `explain` gives from a Sandbox's status alone."""

import pytest

from sandberth.cli.inspection.analysis.advice import general_advice
from sandberth.cli.inspection.analysis.explanation import Explanation
from sandberth.core.nodes.constraints import Rejection
from sandberth.kube.names import EXCEEDS_ALL_NODES, EXCEEDS_WHOLE_QUOTA
from sandberth.kube.resources.sandbox import Sandbox


def advice_for(reason, message="", rejected=None, *, generation=1):
    placed = {"type": "Placed", "status": "False", "reason": reason, "message": message}
    status = {
        "observedGeneration": 1,
        "conditions": [placed | {"lastTransitionTime": "2030-01-01T00:00:00Z"}],
        "placement": {"rejected": rejected or {}},
    }
    if reason is None:
        status = {}
    metadata = {"name": "box", "namespace": "team", "uid": "1", "generation": generation}
    spec = {"image": "busybox", "resources": {"cpu": "1", "memory": "1Gi"}}
    sandbox = Sandbox.model_validate({"metadata": metadata, "spec": spec, "status": status})
    return dict(general_advice(Explanation(sandbox, waits=True, now=None)))


def test_each_known_rejection_has_advice_and_a_lack_of_room_comes_before_a_mismatch():
    rejected = dict.fromkeys(map(str, Rejection), 1) | {"NodeSelectorMismatch": 9}

    advice = advice_for("NoEligibleNode", rejected=rejected | {"FromANewerOperator": 99})

    assert advice.keys() == rejected.keys()
    assert list(advice).index("InsufficientMemory") < list(advice).index("NodeSelectorMismatch")
    assert "{" not in "".join(advice.values())


@pytest.mark.parametrize(
    ("reason", "message", "rejected", "begins"),
    [
        ("NoEligibleNode", "", {"InsufficientMemory": 2}, "wait for"),
        ("NoEligibleNode", f"0 of 2; {EXCEEDS_ALL_NODES}", {"InsufficientMemory": 2}, "request less"),
        ("NoEligibleNode", "the cluster has no nodes", {}, "wait for"),
        ("GatewayMissing", "", {}, "install the gateway"),
        ("QuotaExceeded", "exceeded quota", {"Cordoned": 1}, "raise the namespace's"),
        ("QuotaExceeded", f"{EXCEEDS_WHOLE_QUOTA} for cpu", {}, "request less"),
    ],
)
def test_advice_is_to_wait_or_to_free_room_only_if_that_can_help(reason, message, rejected, begins):
    (remedy,) = advice_for(reason, message, rejected).values()

    assert remedy.startswith(begins)


def test_edited_sandbox_gets_no_advice_for_its_former_spec():
    assert advice_for("NoEligibleNode", rejected={"InsufficientMemory": 2}, generation=2) == {}


def test_sandbox_without_a_status_points_to_the_operator():
    assert "no operator is at work" in advice_for(None)["none yet"]
