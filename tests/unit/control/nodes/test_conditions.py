import logging

import pytest

from sandberth.control.nodes.conditions import is_cpu_saturated, problem_of, schedulability_of
from sandberth.control.nodes.problemlog import NodeProblemLog
from sandberth.core.nodes.facts import Taint
from tests.support.builders import (
    GIB,
    NOW_S,
    a_fleet,
    a_node,
    a_pod,
    a_report,
    a_size,
    an_allocatable,
    hold,
    settings_of,
    some_requests,
)

DEDICATED = Taint("dedicated", "", "NoSchedule")
DISK_PRESSURE = Taint("node.kubernetes.io/disk-pressure", "", "NoSchedule")
LEAVING = Taint("ToBeDeletedByClusterAutoscaler", "", "NoSchedule")


def verdict(fleet, overcommit_percent=400):
    found = schedulability_of(fleet.by_name("a"), overcommit_percent, NOW_S)
    assert found.is_schedulable is (found.reason == "Schedulable")
    return f"{found.reason}: {found.message}"


@pytest.mark.parametrize(
    ("facts", "settings", "expected"),
    [
        ({}, {}, "Schedulable: "),
        ({"ready": False}, {}, "NodeNotReady: the Node is not ready"),
        ({"cordoned": True}, {}, "Cordoned: the Node is cordoned; to undo that: kubectl uncordon a"),
        ({"cordoned": True, "taints": (LEAVING,)}, {}, "Cordoned: the Node is being removed"),
        ({}, {"unschedulable": True}, "Disabled: spec.unschedulable of its NodeCapacity is true"),
        ({"allocatable": an_allocatable(cpu_millicores=0)}, {}, "Full: it has no allocatable CPU"),
        ({}, {"max_sandboxes": 0}, "Full: it has reached spec.maxSandboxes of its NodeCapacity, which is 0"),
        ({"taints": (DEDICATED,)}, {}, f"Tainted: it takes Sandboxes that tolerate {DEDICATED}"),
        ({"taints": (DEDICATED, DISK_PRESSURE)}, {}, f"Tainted: it is tainted with {DEDICATED}, {DISK_PRESSURE}"),
    ],
)
def test_condition_says_why_a_node_is_closed(facts, settings, expected):
    fleet = a_fleet(a_node("a", **facts))
    fleet.set_settings("uid-of-a", settings_of(**settings))

    assert verdict(fleet) == expected


@pytest.mark.parametrize(
    ("pods", "size", "requested_cpu", "expected"),
    [
        (2, a_size(15_999, 32 * GIB - 1), 7999, "Schedulable: "),
        (1, a_size(), 1000, "Full: it has run out of Pod slots"),
        (2, a_size(8000), 8000, "Full: it has run out of CPU requests"),
        (2, a_size(16_000), 1000, "Full: it has run out of overcommitted CPU"),
        (1, a_size(1000, 32 * GIB), 1000, "Full: it has run out of Pod slots, memory"),
    ],
)
def test_node_is_full_once_anything_is_used_up_unless_by_a_warm_pod(pods, size, requested_cpu, expected):
    fleet = a_fleet(a_node("a", allocatable=an_allocatable(pods=pods)))
    fleet.ledger.pod_observed(
        a_pod("box.1", node_name="a", nominal=size, requests=some_requests(a_size(requested_cpu)))
    )
    assert verdict(fleet, overcommit_percent=200) == expected

    fleet.ledger.set_warm("box.1", warm=True)

    assert verdict(fleet, overcommit_percent=200) == "Schedulable: "


@pytest.mark.parametrize(("namespaces", "who"), [(["red"], "namespace red"), (["red", "blue"], "all namespaces")])
def test_failing_node_shows_the_cause_in_its_condition_but_not_in_the_log(namespaces, who):
    fleet = a_fleet(a_node("a"))
    fleet.starts.set_failing(fleet.by_name("a").health, namespaces, "no address", NOW_S)

    assert verdict(fleet) == (
        "StartsFailing: Pods that start elsewhere fail here, "
        f"so it gets only an occasional try from {who}; last: no address"
    )
    assert problem_of(fleet.by_name("a"), NOW_S) == (
        "StartsFailing",
        "Node a: Pods that start elsewhere fail here (StartsFailing); its NodeCapacity names the last one",
    )


@pytest.mark.parametrize(
    ("has_sandbox", "used", "expected"), [(True, 7600, True), (True, 7599, False), (False, 8000, False)]
)
def test_overcommitted_node_is_saturated_from_95_percent_if_it_has_a_sandbox(has_sandbox, used, expected):
    fleet = a_fleet()
    hold(fleet, "node-a", pod_uid="other", nominal=a_size(9000))
    if has_sandbox:
        fleet.ledger.pod_observed(a_pod())
    fleet.accept_report(a_report(sequence=2, used=a_size(used)), NOW_S)

    assert is_cpu_saturated(fleet.by_name("node-a"), NOW_S) is expected


@pytest.mark.parametrize(
    ("keys", "settings", "reason", "works"),
    [
        (["dedicated"], {}, "Tainted", True),
        (["dedicated"], {"max_sandboxes": 0}, "Full", False),
        (["dedicated"], {"unschedulable": True}, "Disabled", False),
        (["dedicated", "node.kubernetes.io/disk-pressure"], {}, "Tainted", False),
        (["node.cilium.io/agent-not-ready"], {}, "Tainted", False),
        (["node-role.kubernetes.io/control-plane"], {}, "Tainted", False),
    ],
)
def test_tainted_node_counts_as_working_only_if_it_is_dedicated_and_otherwise_fine(keys, settings, reason, works):
    fleet = a_fleet(a_node("a", taints=tuple(Taint(key, "", "NoSchedule") for key in keys)))
    fleet.set_settings("uid-of-a", settings_of(**settings))

    found = schedulability_of(fleet.by_name("a"), 400, NOW_S)

    assert (found.is_schedulable, found.reason, found.needs_only_toleration) == (False, reason, works)


def test_stale_report_is_logged_once_however_old_it_gets_and_so_is_the_recovery(caplog):
    caplog.set_level(logging.INFO)
    fleet = a_fleet(a_node("a"))
    log = NodeProblemLog()

    for seconds in range(0, 600, 10):
        if seconds == 580:
            fleet.accept_report(a_report("uid-of-a", sequence=2), NOW_S + seconds)
        log.update(fleet.by_name("a"), NOW_S + seconds)

    stale, recovered = caplog.messages
    assert stale.startswith("Node a: its report is stale")
    assert recovered == "Node a has recovered (it was Stale)."


def test_node_that_is_not_ready_is_logged_only_if_it_has_sandboxes(caplog):
    fleet = a_fleet(a_node("empty", ready=False), a_node("used", ready=False))
    fleet.ledger.pod_observed(a_pod("box.1", node_name="used"))
    log = NodeProblemLog()

    for seconds in (0, 600):
        for node in fleet.nodes.values():
            log.update(node, NOW_S + seconds)

    (line,) = caplog.messages
    assert line.startswith("Node used: it is not ready, so 1 Sandbox there is unreachable")


def test_each_node_has_its_own_problem_and_recovers_only_once_it_is_ready(caplog):
    caplog.set_level(logging.INFO)
    fleet = a_fleet(a_node("a", ready=False), a_node("b"))
    for name in "ab":
        for number in range(2):
            fleet.ledger.pod_observed(a_pod(f"{name}-{number}.1", pod_uid=f"{name}-{number}", node_name=name))
    log = NodeProblemLog()

    for name in "ab":
        log.update(fleet.by_name(name), NOW_S)
    for number in range(2):
        fleet.ledger.pod_ended(f"a-{number}", f"a-{number}.1", "a")
    log.update(fleet.by_name("a"), NOW_S)

    (line,) = caplog.messages
    assert line == (
        "Node a: it is not ready, so 2 Sandboxes there are unreachable (NodeUnreachable); "
        "repair it, or make sure that it is off and declare it dead (docs/operations.md#a-dead-node)."
    )
