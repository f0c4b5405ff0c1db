"""Invalid or false node reports are rejected or logged with the faulty field, and do not affect other nodes."""

import json
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

import pytest
from kubernetes.client.exceptions import ApiException

from sandberth.kube import names
from tests.integration.support.applying import Kubectl, an_image_spec
from tests.integration.support.harness import Object, Objects, OperatorProgram, wait_for
from tests.integration.support.manual_reporter import ManualReporter
from tests.integration.support.node_group import VIEW_SECONDS, NodeGroup
from tests.integration.support.stored import schema_disabled

pytestmark = [pytest.mark.integration, pytest.mark.versions]
Flags = Callable[..., None]
MAX_INT64 = 2**63 - 1
RECONCILED = "sandbox_placement_id_reconciliation"


@pytest.fixture
def reporter(node_group: NodeGroup, objects: Objects, operator: OperatorProgram) -> ManualReporter:
    return ManualReporter(node_group, objects, operator)


def _a_report(node_uid: str, **fields: Any) -> Object:
    amounts = {"cpu": "1", "memory": "1Gi"}
    report = {"epoch": 1, "sequence": 2, "intervalSeconds": 20, "reportedAt": "2026-01-01T00:00:00Z"}
    return {**report, "nodeUID": node_uid, "allocated": amounts, **fields}


def _candidate(node_group: NodeGroup, name: str) -> Object:
    """Run one more Sandbox, and return the best candidate node from its placement record."""
    node_group.apply(name)
    candidate: Object = node_group.running(name)["placement"]["candidates"][0]
    return candidate


# --- refused by the API server, which names the field ---

AMOUNTS = {"cpu": "1", "memory": "1Gi"}
REFUSED: dict[str, tuple[dict[str, Any], str]] = {
    "a negative epoch": ({"epoch": -1}, "report.epoch in body should be greater than or equal to 0"),
    "a negative sequence": ({"sequence": -1}, "report.sequence in body should be greater than or equal to 0"),
    "a negative number of pods": ({"pods": -1}, "report.pods in body should be greater than or equal to 0"),
    "an interval of zero": (
        {"intervalSeconds": 0},
        "intervalSeconds must be at least",
    ),
    "an interval of a year": ({"intervalSeconds": 3e7}, "report.intervalSeconds in body should be less than"),
    "NaN as a text": ({"intervalSeconds": "NaN"}, "report.intervalSeconds in body must be of type number"),
    "an epoch beyond 64 bits": ({"epoch": 2**64}, "status.report.epoch"),
    "an epoch with a fraction": ({"epoch": 1.5}, "status.report.epoch: Invalid value"),
    "an epoch that is a text": ({"epoch": "1"}, "report.epoch in body must be of type integer"),
    "no epoch": ({"epoch": None}, "status.report.epoch: Required value"),
    "no sequence": ({"sequence": None}, "status.report.sequence: Required value"),
    "no interval": ({"intervalSeconds": None}, "status.report.intervalSeconds: Required value"),
    "no time": ({"reportedAt": None}, "status.report.reportedAt: Required value"),
    "no node": ({"nodeUID": None}, "status.report.nodeUID: Required value"),
    "nothing allocated": ({"allocated": None}, "status.report.allocated: Required value"),
    "no memory": ({"allocated": {"cpu": "1", "memory": None}}, "status.report.allocated.memory: Required value"),
    "a number as an amount": (
        {"used": {"cpu": 0.5, "memory": "1Gi"}},
        "report.used.cpu in body must be of type string",
    ),
    "an amount of 65 characters": (
        {"used": {"cpu": "1" * 65, "memory": "1Gi"}},
        "status.report.used.cpu: Too long: may not be more than 64 bytes",
    ),
    "negative CPU of a Sandbox": ({"sandboxCpu": {"a.1": -1}}, "report.sandboxCpu"),
    "a quantity as a Sandbox's CPU": ({"sandboxCpu": {"a.1": "5m"}}, "report.sandboxCpu"),
    "CPU of 2001 Sandboxes": ({"sandboxCpu": {f"a.{number}": 1 for number in range(2001)}}, "report.sandboxCpu"),
    "an unparsable time": ({"reportedAt": "yesterday"}, "report.reportedAt in body must be of type date-time"),
    "a leap second": (
        {"reportedAt": "2016-12-31T23:59:60Z"},
        "report.reportedAt in body must be of type date-time",
    ),
    "an empty node": ({"nodeUID": ""}, "report.nodeUID in body should be at least 1 chars long"),
    "completeness as a word": ({"complete": "yes"}, "report.complete in body must be of type boolean"),
    "10,000 entries": ({"sandboxes": ["a.1 1 1"] * 10_000}, "status.report.sandboxes: Too many: 10000"),
    "an entry that is an object": ({"sandboxes": [{}]}, "report.sandboxes[0] in body must be of type string"),
    "an entry of 129 characters": ({"sandboxes": ["a" * 129]}, "status.report.sandboxes[0]: Too long"),
    "a list that is a text": ({"sandboxes": "a.1 1 1"}, "report.sandboxes in body must be of type array"),
}


@pytest.mark.parametrize(("fields", "message"), REFUSED.values(), ids=REFUSED.keys())
def test_node_report_that_violates_the_schema_is_rejected_with_the_field_name(
    operator: OperatorProgram, objects: Objects, fields: dict[str, Any], message: str
) -> None:
    # Pick a Node and not a NodeCapacity, because other tests may leave NodeCapacities whose Nodes are deleted.
    node = objects.list("Node")[0]["metadata"]
    wait_for(lambda: objects.get(names.NODECAPACITY_KIND, node["name"]), what="its NodeCapacity")
    report = _a_report(node["uid"], **fields)

    with pytest.raises(ApiException) as refusal:
        objects.patch(names.NODECAPACITY_KIND, node["name"], {"status": {"report": report}}, status=True)

    assert message in str(json.loads(refusal.value.body or "")["message"])


# --- accepted by the API server, but rejected and logged by the operator ---

UNREADABLE: dict[str, tuple[dict[str, Any], str]] = {
    "negative CPU": ({"allocated": {"cpu": "-1", "memory": "1Gi"}}, "status.report.allocated.cpu: '-1' is below zero"),
    "negative memory": ({"used": {"cpu": "1", "memory": "-1Gi"}}, "status.report.used.memory: '-1Gi' is below zero"),
    "NaN": ({"used": {"cpu": "NaN", "memory": "1Gi"}}, "status.report.used.cpu: 'NaN' is not a quantity"),
    "infinity": ({"used": {"cpu": "Inf", "memory": "1Gi"}}, "status.report.used.cpu: 'Inf' is not a quantity"),
    "an empty amount": ({"allocated": {"cpu": "", "memory": "1Gi"}}, "status.report.allocated.cpu: '' is not a"),
    "an unknown unit": ({"allocated": {"cpu": "1", "memory": "1GiB"}}, "status.report.allocated.memory: '1GiB' has"),
    "digits of another script": ({"allocated": {"cpu": "٣", "memory": "1Gi"}}, "status.report.allocated.cpu: '٣' is"),
    "an amount beyond 64 bits": (
        {"allocated": {"cpu": "1e60", "memory": "1Gi"}},
        "status.report.allocated.cpu: '1e60' is more than",
    ),
    "an exponent of thousands": ({"used": {"cpu": "1e9999", "memory": "1Gi"}}, "status.report.used.cpu: '1e9999' has"),
    "an entry that is no line": ({"sandboxes": ["a.1 1 1", "?"]}, "status.report.sandboxes[1]: not `<attempt id>"),
    "an entry without an ID": ({"sandboxes": [" 1 1"]}, "status.report.sandboxes[0]: not `<attempt id>"),
    "a negative entry": ({"sandboxes": ["a.1 -1 1"]}, "status.report.sandboxes[0]: not `<attempt id>"),
    "an entry with NaN": ({"sandboxes": ["a.1 NaN 1"]}, "status.report.sandboxes[0]: not `<attempt id>"),
    "an entry with a fraction": ({"sandboxes": ["a.1 0.5 1"]}, "status.report.sandboxes[0]: not `<attempt id>"),
    "an entry in another script": ({"sandboxes": ["a.1 ٣ 1"]}, "status.report.sandboxes[0]: not `<attempt id>"),
    "an entry beyond 64 bits": (
        {"sandboxes": ["a.1 1 1", "b.1 " + "9" * 100 + " 1"]},
        "status.report.sandboxes[1]: more than",
    ),
    "an ID listed twice": (
        {"sandboxes": ["a.1 1 1", "b.1 1 1", "a.1 2 2"]},
        "status.report.sandboxes[2]: a.1 is listed twice",
    ),
}


def test_unparsable_node_report_is_logged_with_node_and_field_and_the_previous_report_stays(
    node_group: NodeGroup, reporter: ManualReporter, operator: OperatorProgram
) -> None:
    node = node_group.add_node()
    reporter.report(node, 1, 1, "2")

    def is_logged_last(message: str) -> bool:
        _, found, rest = operator.log.read_text().rpartition(f"NodeCapacity {node}")
        return bool(found) and message in rest.partition("\n")[0]

    for case, (fields, message) in UNREADABLE.items():
        reporter.report(node, 1, 2, "3", "unreadable", **{"used": None, "sandboxes": None} | fields)
        wait_for(partial(is_logged_last, message), what=f"the log names {case}")

    assert _candidate(node_group, "box")["accounted"] == "2"
    reporter.report(node, 1, 3, "1", used=None, sandboxes=None)
    assert _candidate(node_group, "later")["accounted"] == "1"


TIMES = ["2999-12-31T23:59:59Z", "1970-01-01T00:00:00Z", "0001-01-01T00:00:00+14:00", "0000-01-01T00:00:00Z"]


@pytest.mark.parametrize("time", TIMES)
def test_newly_received_node_report_is_used_even_if_its_timestamp_is_wrong(
    node_group: NodeGroup, reporter: ManualReporter, time: str
) -> None:
    node = node_group.add_node()

    reporter.report(node, 1, 1, "2", reportedAt=time)

    assert _candidate(node_group, "box")["accounted"] == "2"


# --- epochs and sequences ---


def test_node_reports_stay_in_order_if_the_reporter_start_number_or_the_sequence_number_jumps_far_ahead(
    node_group: NodeGroup, reporter: ManualReporter, flags
) -> None:
    flags(sandbox_placement_optimistic_resource_accounting="false")
    node = node_group.add_node(cpu="16", memory="64Gi")
    steps = [
        # A node's first report is accepted whatever its epoch, the number that grows when a reporter starts.
        ((3, 7, "2"), "taken", "2"),
        ((1000, 0, "3"), "taken", "3"),
        ((999, MAX_INT64, "4"), "outdated", "3"),
        ((1000, 0, "4"), None, "3"),
        ((1000, MAX_INT64, "5"), "taken", "5"),
        ((1000, 1, "6"), "outdated", "5"),
    ]

    seen = []
    for number, ((epoch, sequence, cpu), outcome, _) in enumerate(steps):
        if outcome is None:
            outcomes = [reporter.report_count(each) for each in ("taken", "outdated", "unreadable")]
            reporter.write(node, epoch, sequence, cpu)
        else:
            reporter.report(node, epoch, sequence, cpu, outcome)
        seen.append(_candidate(node_group, f"box-{number}")["accounted"])
        if outcome is None:
            assert [reporter.report_count(each) for each in ("taken", "outdated", "unreadable")] == outcomes

    assert seen == [expected for _, _, expected in steps]


def test_report_with_the_maximum_reporter_start_number_blocks_later_reports_until_the_nodecapacity_is_deleted(
    node_group: NodeGroup, reporter: ManualReporter, objects: Objects
) -> None:
    node = node_group.add_node()
    reporter.report(node, MAX_INT64, MAX_INT64, "3")
    reporter.report(node, 5, 5, "1", outcome="outdated")
    uid = (node_group.capacity(node) or {})["metadata"]["uid"]

    objects.delete(names.NODECAPACITY_KIND, node)
    wait_for(lambda: (node_group.capacity(node) or {}).get("metadata", {}).get("uid", uid) != uid, what="a new one")
    reporter.report(node, 1, 1, "2")

    assert _candidate(node_group, "box")["accounted"] == "2"


# --- false reports ---


def test_sandbox_wrongly_listed_in_another_nodes_report_counts_only_on_its_own_node(
    node_group: NodeGroup, reporter: ManualReporter, flags: Flags
) -> None:
    honest = node_group.add_node()
    node_group.apply("box")
    uid = node_group.running("box") and node_group.pod("box")["metadata"]["ownerReferences"][0]["uid"]
    liar = node_group.add_node()
    flags(**{RECONCILED: "true"})
    reporter.report(honest, 1, 1, "1", sandboxes=[f"{uid}.1 1000 1073741824"])

    reporter.report(liar, 1, 1, "1", sandboxes=[f"{uid}.1 3000 1073741824"])

    wait_for(lambda: node_group.view(honest).get("sandboxes") == 1, VIEW_SECONDS, "the honest node's view")
    wait_for(lambda: node_group.view(liar).get("sandboxes") == 0, VIEW_SECONDS, "the liar's view")
    assert node_group.view(honest)["accounted"]["cpu"] == "1"
    assert node_group.view(liar)["accounted"]["cpu"] == "0"
    # A Sandbox must still count on its real node after another node, which wrongly reported it, stops reporting it.
    reporter.report(liar, 1, 2, "0", sandboxes=[])
    assert node_group.status("box")["nodeName"] == honest
    node_group.apply("next")
    candidates = node_group.running("next")["placement"]["candidates"]
    assert {each["node"]: each["accounted"] for each in candidates} == {honest: "1", liar: "0"}


def test_node_report_that_lists_2000_unknown_sandboxes_adds_load_only_to_its_own_node(
    node_group: NodeGroup, reporter: ManualReporter, flags: Flags
) -> None:
    crowded, other = node_group.add_nodes(2)
    flags(**{RECONCILED: "true"}, best_of_k_sample_size="all")

    reporter.report(crowded, 1, 1, "2", sandboxes=[f"from-elsewhere-{number}.1 1 1048576" for number in range(2000)])
    reporter.report(other, 1, 1, "0")
    node_group.apply("box")
    candidates = node_group.running("box")["placement"]["candidates"]

    assert {each["node"]: each["accounted"] for each in candidates} == {crowded: "2", other: "0"}
    wait_for(lambda: node_group.view(crowded).get("sandboxes") == 2000, VIEW_SECONDS, "the view of the crowded node")
    reporter.report(crowded, 1, 2, "0", sandboxes=[])
    wait_for(lambda: node_group.view(crowded).get("sandboxes") == 0, VIEW_SECONDS, "nothing of them is left")


def test_absurd_usage_reported_by_one_node_does_not_change_the_score_of_another(
    node_group: NodeGroup, reporter: ManualReporter, flags: Flags, operator: OperatorProgram
) -> None:
    liar, honest = node_group.add_nodes(2)
    flags(best_of_k_projected_usage="true", best_of_k_sample_size="all", **{RECONCILED: "true"})
    line = "from-elsewhere.1 1000 1073741824"
    reporter.report(honest, 1, 1, "1", sandboxes=[line], used={"cpu": "0", "memory": "0"})
    node_group.apply("before")
    before = _score(node_group, "before", honest)

    absurd = {"used": {"cpu": "1P", "memory": "1Gi"}, "sandboxCpu": {"other.1": 2**63 - 1, "": 2**63 - 1}}
    reporter.report(liar, 1, 1, "1", sandboxes=["other." + line[15:]], **absurd)
    reporter.report(honest, 1, 2, "1", sandboxes=[line], used={"cpu": "0", "memory": "0"})
    node_group.delete("before")
    none = f'sandberth_node_sandboxes{{node="{honest}"}} 0\n'
    wait_for(lambda: none in operator.metrics(), what="the operator knows that the first is gone")
    node_group.apply("after")

    assert _score(node_group, "after", honest) == before


def _score(node_group: NodeGroup, name: str, node: str) -> float:
    candidates = node_group.running(name)["placement"]["candidates"]
    return next(float(each["score"]) for each in candidates if each["node"] == node)


# --- stored objects that violate the schema ---

# REWRITTEN names the test cases in which the operator overwrites the corrupt NodeCapacity status. After a restart, the
# operator therefore logs no error for them.
REWRITTEN = {"text", "conditions", "view"}
STORED: dict[str, tuple[Mapping[str, Any], str]] = {
    "text": ({"status": "gone"}, "status: "),
    "report-list": ({"status": {"report": [1, 2]}}, "status.report: "),
    "no-epoch": ({"report": {"epoch": None}}, "status.report.epoch: Field required"),
    "text-epoch": ({"report": {"epoch": "1"}}, "status.report.epoch: "),
    "boolean-epoch": ({"report": {"epoch": True}}, "status.report.epoch: "),
    "float-sequence": ({"report": {"sequence": 1.5}}, "status.report.sequence: "),
    "huge-sequence": ({"report": {"sequence": -(2**62)}}, "status.report.sequence: "),
    "nan-interval": ({"report": {"intervalSeconds": "NaN"}}, "status.report.intervalSeconds: "),
    "number-amount": ({"report": {"allocated": {"cpu": 3, "memory": "1Gi"}}}, "status.report.allocated.cpu: "),
    "null-amount": ({"report": {"allocated": {"cpu": None, "memory": "1Gi"}}}, "status.report.allocated.cpu: "),
    "10000-entries": ({"report": {"sandboxes": ["a.1 1 1"] * 10_000}}, "status.report.sandboxes: "),
    "number-entry": ({"report": {"sandboxes": [5]}}, "status.report.sandboxes.0: "),
    "huge-entry": ({"report": {"sandboxes": ["a.1 " + "9" * 400 + " 1"]}}, "status.report.sandboxes[0]: more than"),
    "no-time": ({"report": {"reportedAt": 5}}, "status.report.reportedAt: "),
    "conditions": ({"status": {"conditions": "none"}}, "status.conditions: "),
    "view": ({"status": {"view": {"accounted": 5}}}, "status.view.accounted: "),
    "overcommit": ({"spec": {"overcommitPercent": "lots", "maxSandboxes": 0}}, "spec.overcommitPercent: "),
    "starting": ({"spec": {"maxStarting": -3, "maxSandboxes": 0}}, "spec.maxStarting: "),
    "spec": ({"spec": [0]}, "spec: "),
}


def test_operator_logs_the_invalid_field_of_a_stored_nodecapacity_and_keeps_using_the_node(
    node_group: NodeGroup, operator: OperatorProgram, objects: Objects, kubectl: Kubectl, reporter: ManualReporter
) -> None:
    nodes = dict(zip(STORED, node_group.add_nodes(len(STORED)), strict=True))
    with schema_disabled(kubectl, names.NODECAPACITY_KIND):
        for kind, node in nodes.items():
            fields = STORED[kind][0]
            uid = node_group.node(node)["metadata"]["uid"]
            report = {"status": {"report": _a_report(uid, **fields["report"])}} if "report" in fields else fields
            if "spec" in report:
                objects.patch(names.NODECAPACITY_KIND, node, dict(report))
            else:
                objects.patch(names.NODECAPACITY_KIND, node, dict(report), status=True)

    for kind, node in nodes.items():
        wait_for(
            lambda n=node, k=kind: operator.has_logged(f"NodeCapacity {n}", STORED[k][1]), what=f"{kind} is logged"
        )
    operator.kill()
    operator.restart()

    for kind, node in nodes.items():
        if kind in REWRITTEN:
            continue
        wait_for(
            lambda n=node, k=kind: operator.has_logged(f"NodeCapacity {n}", STORED[k][1]),
            what=f"{kind} is logged again",
        )
    # Two NodeCapacity specs have both a corrupt field and maxSandboxes set to 0. The operator must still honour that
    # limit.
    full = {nodes["overcommit"], nodes["starting"]}
    sandboxes = {node: f"on-{kind}" for kind, node in nodes.items() if node not in full}
    for node, box in sandboxes.items():
        node_group.apply(box, an_image_spec(placement={"nodeSelector": {"kubernetes.io/hostname": node}}))
    assert {node_group.running(box)["nodeName"] for box in sandboxes.values()} == set(sandboxes)
    for node in full:
        node_group.apply(f"not-{node}", an_image_spec(placement={"nodeSelector": {"kubernetes.io/hostname": node}}))
        node_group.refused(f"not-{node}", text="TooManySandboxes")
    # The operator accepts a valid node report that follows a corrupt one.
    reporter.report(nodes["text-epoch"], 1, 3, "1")
