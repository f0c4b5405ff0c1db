import pytest

from sandberth.core.nodes.facts import Taint
from sandberth.core.placement.spread import Spread, cpu_spread
from sandberth.flags import Flags
from tests.support.builders import a_fleet, a_node, a_pod, a_size, hold, settings_of, some_requests

PLAIN = {}
CONTROL_PLANE = {"taints": (Taint("node-role.kubernetes.io/control-plane", "", "NoSchedule"),)}
DEDICATED = {"taints": (Taint("dedicated", "sandboxes", "NoSchedule"),)}
WINDOWS = {"labels": {"kubernetes.io/os": "windows"}}


def fleet_with(*nodes):
    """Each node is given as its facts and its number of Sandboxes, and is named after its position."""
    fleet = a_fleet(*(a_node(str(index), **facts) for index, (facts, _) in enumerate(nodes)))
    for index, (_, sandboxes) in enumerate(nodes):
        for number in range(sandboxes):
            uid = f"{index}-{number}"
            fleet.ledger.pod_observed(a_pod(f"{uid}.1", pod_uid=uid, node_name=str(index)))
    return fleet


def spread(fleet, **flags):
    return cpu_spread(fleet.nodes.values(), Flags(**flags).parameters)


@pytest.mark.parametrize("other", [CONTROL_PLANE, DEDICATED, WINDOWS, {"cordoned": True}, {"ready": False}])
def test_empty_node_that_ordinary_sandboxes_cannot_use_is_no_imbalance(other):
    assert spread(fleet_with((other, 0), (PLAIN, 20), (PLAIN, 20))) == Spread(cv=0, max_over_mean=1, pods=40)


def test_imbalance_within_a_dedicated_pool_counts_in_full():
    assert spread(fleet_with((PLAIN, 0), (DEDICATED, 44), (DEDICATED, 0))) == Spread(cv=1, max_over_mean=2, pods=44)


def test_stray_sandbox_outside_a_dedicated_pool_hardly_counts():
    fleet = fleet_with((PLAIN, 1), (PLAIN, 0), (DEDICATED, 22), (DEDICATED, 22))

    assert spread(fleet).cv == pytest.approx(1 / 45)


@pytest.mark.parametrize("target_load", [0, 50])
@pytest.mark.parametrize("sandboxes", [0, 2])
def test_create_in_progress_does_not_change_the_spread(sandboxes, target_load):
    fleet = fleet_with((PLAIN, sandboxes), (PLAIN, 0))
    before = spread(fleet, best_of_k_target_load=target_load)

    fleet.ledger.reserve("box.1", "uid-of-1", a_size(), some_requests(a_size()))

    assert spread(fleet, best_of_k_target_load=target_load) == before


def test_other_pods_alone_are_no_imbalance():
    fleet = fleet_with((PLAIN, 0), (PLAIN, 0))
    hold(fleet, "0", pod_uid="other", nominal=a_size())

    assert spread(fleet) == Spread()


def test_empty_node_counts_only_without_a_target_load():
    fleet = fleet_with((PLAIN, 4), (PLAIN, 0))

    assert spread(fleet).cv == 1
    assert spread(fleet, best_of_k_target_load=75).cv == 0


def test_settings_of_a_node_decide_what_is_even():
    fleet = fleet_with((PLAIN, 4), (PLAIN, 2), (PLAIN, 0))
    fleet.set_settings("uid-of-1", settings_of(overcommit_percent=200))
    fleet.set_settings("uid-of-2", settings_of(max_sandboxes=0))

    assert spread(fleet).cv == 0
