from typing import Any

from sandberth.kube import names
from sandberth.lab.demo.tally import tally

NODES = [
    {"metadata": {"name": name}, "status": {"allocatable": {"cpu": "10"}}} for name in ("node-0", "node-1", "node-2")
]


def a_sandbox(name: str, node: str = "node-0", phase: str = "Running") -> dict[str, Any]:
    return {"metadata": {"name": name, "uid": f"uid-{name}"}, "status": {"phase": phase, "nodeName": node}}


def a_pod(sandbox: str, node: str = "node-0", phase: str = "Running", cpu: str = "1") -> dict[str, Any]:
    return {
        "metadata": {
            "name": sandbox,
            "annotations": {names.NOMINAL_CPU_ANNOTATION: cpu},
            "ownerReferences": [{"kind": "Sandbox", "uid": f"uid-{sandbox}"}],
        },
        "spec": {"nodeName": node, "containers": [{"name": "main", "resources": {"requests": {"cpu": "250m"}}}]},
        "status": {"phase": phase},
    }


def a_foreign_pod(node: str, cpu: str) -> dict[str, Any]:
    return {
        "metadata": {"name": "other"},
        "spec": {"nodeName": node, "containers": [{"name": "main", "resources": {"requests": {"cpu": cpu}}}]},
        "status": {"phase": "Running"},
    }


def test_demo_computes_node_load_from_the_declared_size_of_sandboxes_and_the_requests_of_other_pods() -> None:
    pods = [a_pod("a"), a_pod("b", "node-1"), a_pod("c", "node-1"), a_foreign_pod("node-0", "1500m")]

    found = tally(NODES, [a_sandbox("a"), a_sandbox("b", "node-1"), a_sandbox("c", "node-1")], pods)

    assert found.counts == {"node-0": 1, "node-1": 2, "node-2": 0}
    assert found.allocated_fractions == {"node-0": 0.25, "node-1": 0.2, "node-2": 0.0}
    assert (found.running, found.faults) == (3, ())


def test_demo_reports_a_fault_if_a_sandbox_has_no_running_pod() -> None:
    found = tally(NODES, [a_sandbox("a"), a_sandbox("b")], [a_pod("b", phase="Failed")])

    assert found.faults == ("2 without a running Pod, a first",)
    assert found.counts["node-0"] == 0


def test_demo_reports_a_fault_if_a_sandbox_has_two_pods() -> None:
    found = tally(NODES, [a_sandbox("a")], [a_pod("a"), a_pod("a", "node-1")])

    assert found.faults == ("1 with more than one Pod, a first",)


def test_demo_reports_a_fault_if_a_pod_is_not_on_the_node_given_in_the_status_of_its_sandbox() -> None:
    found = tally(NODES, [a_sandbox("a", "node-1")], [a_pod("a", "node-0")])

    assert found.faults == ("1 on another node than the status names, a first",)


def test_demo_reports_a_fault_if_the_sandbox_of_a_pod_is_missing() -> None:
    found = tally(NODES, [], [a_pod("a")])

    assert found.faults == ("1 without a Sandbox, a first",)


def test_demo_does_not_count_a_starting_sandbox_as_running() -> None:
    found = tally(NODES, [a_sandbox("a", phase="Starting")], [a_pod("a", phase="Pending")])

    assert found.running == 0
