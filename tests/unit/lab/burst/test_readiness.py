from typing import Any

import pytest

from sandberth.lab.burst.readiness import Readiness, parse_readiness


def conditions(kind: str, status: str) -> dict[str, Any]:
    return {"conditions": [{"type": "Other", "status": "True"}, {"type": kind, "status": status}]}


@pytest.mark.parametrize(
    ("text", "status", "holds"),
    [
        ("auto", conditions("Ready", "True"), True),
        ("auto", conditions("Ready", "False"), False),
        ("auto", {"phase": "Running"}, True),
        ("auto", {"phase": "Running"} | conditions("Ready", "False"), False),
        ("auto", {"phase": "Pending"}, False),
        ("auto", None, False),
        ("auto", {"conditions": "no list", "phase": "Ready"}, True),
        ("condition:Bound", conditions("Bound", "True"), True),
        ("condition:Bound", {"phase": "Running"}, False),
        ("status.ready=1", {"ready": 1}, True),
        ("status.ready=1", {"ready": 2}, False),
        ("status.ready=1", {}, False),
        ("status.pod.up=true", {"pod": {"up": True}}, True),
        ("status.pod.up=true", {"pod": "none"}, False),
    ],
)
def test_bench_counts_an_object_as_ready_only_if_its_status_has_the_configured_condition_or_phase(
    text: str, status: Any, holds: bool
) -> None:
    rule = parse_readiness(text)

    assert rule is not None
    assert rule.holds(status) is holds


def test_bench_readiness_option_accepts_the_keywords_none_and_auto() -> None:
    assert parse_readiness("none") is None
    assert parse_readiness("auto") == Readiness()


@pytest.mark.parametrize(
    "text", ["", "Ready", "condition:", "status", "status.x", "status=1", "status..x=1", "spec.x=1"]
)
def test_bench_rejects_a_malformed_readiness_rule(text: str) -> None:
    with pytest.raises(ValueError, match="not one of auto"):
        parse_readiness(text)
