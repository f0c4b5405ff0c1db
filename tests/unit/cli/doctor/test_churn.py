"""Objects that come and go between the requests of `sandberth doctor` cause no finding, but lasting faults do."""

import json
from types import SimpleNamespace

import pytest

from sandberth.cli.doctor.checks import reading
from sandberth.kube import names
from sandberth.kube.api.paths import capacity_path, network_policy_path, node_path, pod_path
from sandberth.kube.resources.network import build_policy, policy_specs
from tests.support.doctor import FORBIDDEN, a_capacity, a_node, a_waiting_sandbox, a_zombie_event, findings

POLICIES = [build_policy("team", name, spec) for name, spec in policy_specs((4,)).items()]


def a_client(lists_by_path):
    """Return a client that answers each request for a path with the next of its lists."""

    async def next_list(path, *_, **__):
        return json.dumps({"metadata": {}, "items": lists_by_path[path].pop(0)}).encode()

    return SimpleNamespace(list=next_list)


def severities(**changes):
    return [each.severity for each in findings(**changes)]


@pytest.mark.parametrize(("before", "after", "expected"), [([], POLICIES, []), (POLICIES, [], []), ([], [], ["error"])])
async def test_network_policy_is_missing_only_if_it_is_both_before_and_after_the_pod_list(before, after, expected):
    pod = {"metadata": {"name": "box", "namespace": "team", "labels": {names.NETWORK_LABEL: "Isolated"}}}
    client = a_client({network_policy_path(): [before, after], pod_path(): [[pod]]})

    pods, policies = await reading._closed_pods_and_policies(client)

    assert severities(closed_pods=pods, network_policies=policies) == expected


@pytest.mark.parametrize(
    ("node_names", "capacity_names", "expected"),
    [
        pytest.param(["ab", "abc"], ["a", "ab"], [], id="nodes join"),
        pytest.param(["ab", "a"], ["abc", "ab"], [], id="nodes leave"),
        pytest.param(["ab", "ab"], ["a", "a"], ["error"], id="stays missing"),
        pytest.param(["a", "a"], ["ab", "ab"], ["warning"], id="stays left over"),
    ],
)
async def test_mismatch_of_nodes_and_capacities_counts_only_if_it_lasts(
    monkeypatch, node_names, capacity_names, expected
):
    monkeypatch.setattr(reading, "_SETTLE_SECONDS", 0)
    lists = {
        node_path(): [list(map(a_node, each)) for each in node_names],
        capacity_path(): [list(map(a_capacity, each)) for each in capacity_names],
    }

    nodes, capacities = await reading._settled_nodes_and_capacities(a_client(lists))

    assert severities(nodes=nodes, capacities=capacities) == expected


@pytest.mark.parametrize(
    ("events", "expected"),
    [
        ([], []),
        ([a_zombie_event("b")], []),
        ([a_zombie_event(at="2030-01-01T11:30:00Z")], []),
        ([a_zombie_event()], ["warning"]),
        (FORBIDDEN, ["skipped"]),
    ],
)
def test_deleted_sandbox_in_a_report_is_a_zombie_only_if_the_operator_confirms_it(events, expected):
    capacities = [a_capacity("a", sandboxes=["uid-gone.1 1000 1024"]), a_capacity("b")]

    assert severities(capacities=capacities, zombie_events=events) == expected


def test_sandbox_that_was_just_resumed_has_not_waited_since_its_suspension():
    sandbox = a_waiting_sandbox(reason="Suspended")
    sandbox["metadata"]["generation"] = 3
    sandbox["status"]["observedGeneration"] = 2

    assert findings(sandboxes=[sandbox]) == []
