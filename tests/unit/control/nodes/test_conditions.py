import logging

import pytest

from sandberth.control.nodes.conditions import schedulability_of
from sandberth.control.nodes.problemlog import NodeProblemLog
from sandberth.core.nodes.facts import Taint
from tests.support.builders import NOW_S, a_fleet, a_node, a_pod, a_report, settings_of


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
