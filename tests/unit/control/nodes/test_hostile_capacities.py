"""Tests partly invalid NodeCapacities and Nodes: valid fields still apply, and invalid ones are logged once."""

import logging
from typing import Any

import pytest

from sandberth.control.cache.accounting import report_of
from sandberth.control.cache.cachedsandbox import cached_sandbox
from sandberth.control.cache.eventhandlers import EventHandlers
from sandberth.control.cache.stores import Stores
from sandberth.kube.resources.nodecapacity import StoredReport
from tests.unit.fake_api import Harness

AMOUNTS = {"cpu": "1", "memory": "1Gi"}


def a_report(**fields: Any) -> dict[str, Any]:
    report = {"epoch": 1, "sequence": 1, "intervalSeconds": 20, "reportedAt": "2030-01-01T00:00:00Z"}
    return {**report, "nodeUID": "n-1", "allocated": AMOUNTS, **fields}


def a_capacity(version: int = 1, **fields: Any) -> dict[str, Any]:
    return {"metadata": {"name": "node-a", "uid": "uid", "resourceVersion": str(version)}, **fields}


@pytest.mark.parametrize("time", ["0000-01-01T00:00:00Z", "0001-01-01T00:00:00+14:00"])
def test_node_report_with_an_out_of_range_timestamp_is_still_accepted(time: str) -> None:
    stores = Stores()

    stores.observe_capacity(a_capacity(status={"report": a_report(reportedAt=time)}))

    (capacity,) = stores.capacities
    assert capacity.status.report is not None


def test_invalid_field_in_a_nodecapacity_spec_does_not_affect_its_other_fields_or_its_report(
    caplog: pytest.LogCaptureFixture,
) -> None:
    stores = Stores()
    spec = {"overcommitPercent": "lots", "maxSandboxes": 3, "unschedulable": True}

    stores.observe_capacity(a_capacity(spec=spec, status={"report": a_report()}))

    (capacity,) = stores.capacities
    assert capacity.spec.overcommit_percent is None
    assert (capacity.spec.max_sandboxes, capacity.spec.unschedulable) == (3, True)
    assert capacity.status.report is not None
    assert "NodeCapacity node-a cannot be read completely: spec.overcommitPercent: " in caplog.text


def test_nodecapacity_spec_is_still_read_if_the_report_in_its_status_is_invalid(
    caplog: pytest.LogCaptureFixture,
) -> None:
    stores = Stores()

    stores.observe_capacity(a_capacity(spec={"unschedulable": True}, status={"report": a_report(epoch=True)}))

    (capacity,) = stores.capacities
    assert capacity.spec.unschedulable
    assert capacity.status.report is None
    assert "status.report.epoch: " in caplog.text


def test_invalid_nodecapacity_is_logged_again_only_if_it_was_valid_in_between(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.WARNING)
    stores = Stores()
    wrong = {"maxStarting": -1}

    stores.observe_capacity(a_capacity(1, spec=wrong))
    stores.observe_capacity(a_capacity(1, spec=wrong))
    stores.observe_capacity(a_capacity(2, spec=wrong))
    stores.observe_capacity(a_capacity(3, spec={}))
    stores.observe_capacity(a_capacity(4, spec=wrong))

    assert len(caplog.records) == 2
    assert stores.unreadable == {"NodeCapacity": 3}


@pytest.mark.parametrize(
    ("outcome", "fault"),
    [("outdated", {"epoch": 0}), ("other-node", {"nodeUID": "other"}), ("unreadable", {"sandboxes": ["?"]})],
)
async def test_rejected_node_report_counts_once_in_the_metrics_however_often_its_nodecapacity_is_updated(
    outcome, fault
):
    state = Harness().state
    EventHandlers(state).connect()
    uid = state.fleet.by_name("node-a").facts.uid
    first = a_report(nodeUID=uid)
    corrected = a_report(nodeUID=uid, sequence=3)
    wrong = corrected | fault
    reports = [first, wrong | {"sequence": 2}, wrong, wrong, wrong, corrected]

    for version, report in enumerate(reports, start=1):
        body = a_capacity(version, status={"report": report})
        body["metadata"]["ownerReferences"] = [{"apiVersion": "v1", "kind": "Node", "name": "node-a", "uid": uid}]
        state.stores.observe_capacity(body)

    (family,) = state.metrics.reports.collect()
    totals = [sample for sample in family.samples if sample.name.endswith("_total")]
    counts = {sample.labels["outcome"]: sample.value for sample in totals if sample.value}
    assert counts == {"taken": 2, outcome: 2}


def test_unreadable_node_update_keeps_the_previous_version_in_the_cache(caplog: pytest.LogCaptureFixture) -> None:
    stores = Stores()
    stores.observe_node(a_capacity(1))

    stores.observe_node(a_capacity(2, spec={"taints": "none"}))

    (node,) = stores.nodes
    assert node.metadata.resource_version == "1"
    assert "Node node-a cannot be read completely: " in caplog.text


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"allocated": {"cpu": "-1", "memory": "1"}}, "status.report.allocated.cpu: '-1' is below zero"),
        ({"used": {"cpu": "1", "memory": "1e20"}}, "status.report.used.memory: '1e20' is more than 2^63 - 1"),
        ({"used": {"cpu": "NaN", "memory": "1"}}, "status.report.used.cpu: 'NaN' is not a quantity"),
        ({"sandboxes": ["a.1 1 1", "b.1"]}, "status.report.sandboxes[1]: not `<attempt id>"),
        ({"sandboxes": ["a.1 1 9223372036854775808"]}, "status.report.sandboxes[0]: more than 2^63 - 1"),
        ({"sandboxes": ["a.1 1 1", "a.1 1 1"]}, "status.report.sandboxes[1]: a.1 is listed twice"),
    ],
)
def test_node_report_with_an_impossible_value_is_rejected_with_the_field_name(
    fields: dict[str, Any], message: str
) -> None:
    report = StoredReport.model_validate(a_report(**fields))

    with pytest.raises(ValueError, match=r"^status\.report") as refusal:
        report_of("history", report)

    assert str(refusal.value).startswith(message)


def test_operator_cache_marks_a_sandbox_as_unreadable_if_its_status_has_an_integer_beyond_64_bits() -> None:
    metadata = {"name": "box", "namespace": "team", "uid": "u", "resourceVersion": "7"}
    spec = {"image": "busybox", "resources": {"cpu": 1, "memory": "1Gi"}}

    seen = cached_sandbox({"metadata": metadata, "spec": spec, "status": {"phase": "Failed", "x": 2**70}})

    assert seen.problem.startswith("status: ")
    # The cache drops the spec of a Sandbox with an unreadable status on purpose: the Sandbox may already have finished,
    # and must not run a second time.
    assert b"busybox" not in seen.content
