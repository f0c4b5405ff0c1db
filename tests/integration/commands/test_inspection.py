"""`top`, `explain` and `what-if` on a real API server: their predictions match what the operator then does."""

import json
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from math import hypot
from pathlib import Path
from typing import Any

import pytest

from sandberth.kube import names
from sandberth.lab.cluster.local import LocalCluster, service_account_kubeconfig
from tests.integration.support.applying import an_image_spec
from tests.integration.support.cli import run_command
from tests.integration.support.harness import Object, Objects, OperatorProgram, wait_for
from tests.integration.support.manual_reporter import ManualReporter
from tests.integration.support.node_group import PENDING, VIEW_SECONDS, NodeGroup, a_sized_template, condition

pytestmark = pytest.mark.integration
RBAC = "rbac.authorization.k8s.io/v1"
Flags = Callable[..., None]
Ask = Callable[..., Any]


@pytest.fixture
def inspector(cluster: LocalCluster, objects: Objects, namespace: str, tmp_path: Path) -> Iterator[Path]:
    """The kubeconfig of a user who may read what the ClusterRole sandberth-inspector allows, and write nothing."""
    account = {"kind": "ServiceAccount", "name": "inspector", "namespace": namespace}
    role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "sandberth-inspector"}
    objects.create(
        {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "inspector", "namespace": namespace}}
    )
    binding = {"kind": "ClusterRoleBinding", "metadata": {"name": f"inspector-{namespace}"}}
    objects.create({**binding, "apiVersion": RBAC, "roleRef": role, "subjects": [account]})
    yield service_account_kubeconfig(cluster, namespace, "inspector", tmp_path / "inspector.kubeconfig")
    objects.delete("ClusterRoleBinding", f"inspector-{namespace}")


@pytest.fixture
def ask(inspector: Path) -> Ask:
    """Run a Sandberth command as a read-only user, and return its parsed JSON output."""

    def run(*arguments: str, input: str | None = None, codes: tuple[int, ...] = (0,)) -> Any:  # noqa: A002
        result = run_command(inspector, *arguments, "-o", "json", text=input)
        assert result.returncode in codes, result.stderr
        return json.loads(result.stdout)

    return run


def _selector(node_group: NodeGroup, **more: str) -> str:
    return ",".join(f"{key}={value}" for key, value in (node_group.selector | more).items())


def _what_if(ask: Ask, node_group: NodeGroup, cpu: str, memory: str, count: int, **labels: str) -> Object:
    size = ("--cpu", cpu, "--memory", memory, "--count", str(count))
    selectors = (f"--node-selector={label}" for label in _selector(node_group, **labels).split(","))
    answer: Object = ask("what-if", *size, *selectors, codes=(0, 1))
    assert answer["asked"] == count
    return answer


def _apply(node_group: NodeGroup, prefix: str, count: int, cpu: str, memory: str, **labels: str) -> None:
    spec = an_image_spec(cpu, memory, placement={"nodeSelector": labels})
    for number in range(count):
        node_group.apply(f"{prefix}-{number}", spec)


def _settled(node_group: NodeGroup, prefix: str, count: int) -> int:
    """Wait until each Sandbox is running or reports NoEligibleNode, and return how many are running."""

    def states() -> list[str]:
        found = []
        for number in range(count):
            status = node_group.status(f"{prefix}-{number}")
            waits = condition(status, "Placed").get("reason") == "NoEligibleNode"
            found.append("waits" if waits else status.get("phase", ""))
        return found if set(found) <= {"waits", "Running"} else []

    return wait_for(states, 60, f"{prefix}: all run or wait").count("Running")


def _mixed_nodes(node_group: NodeGroup, objects: Objects, operator: OperatorProgram) -> None:
    """Add nodes that cover everything that restricts placement: limits, other Pods, taints, reports and a cordon."""
    pods = node_group.add_node(cpu="4", memory="16Gi", pods=3, labels={"zone": "a"})
    sandboxes = node_group.add_node(cpu="4", memory="16Gi", labels={"zone": "a"})
    generous = node_group.add_node(cpu="2", memory="16Gi", labels={"zone": "b"})
    foreign = node_group.add_node(cpu="2", memory="8Gi", labels={"zone": "a"})
    tainted = node_group.add_node(taints=[{"key": "team", "value": "a", "effect": "NoSchedule"}])
    cordoned = node_group.add_node()
    stale = node_group.add_node(cpu="1", memory="4Gi", labels={"zone": "b"})
    reporter = ManualReporter(node_group, objects, operator)
    reporter.report(pods, 1, 1, "1")
    reporter.report(stale, 1, 1, "1")  # The node report has an old timestamp, so it counts as stale.
    node_group.limit(sandboxes, maxSandboxes=4)
    node_group.limit(generous, overcommitPercent=800)
    node_group.foreign_pod("foreign", foreign, {"cpu": "1500m", "memory": "5Gi"})
    wait_for(
        lambda: node_group.view(foreign).get("accounted", {}).get("cpu") == "1500m",
        VIEW_SECONDS,
        "the other's Pod counts",
    )
    node_group.set_node(cordoned, unschedulable=True)
    node_group.wait_unschedulable(cordoned)
    node_group.wait_unschedulable(tainted)


def test_what_if_command_predicts_exactly_how_many_sandboxes_are_placed(
    node_group: NodeGroup, objects: Objects, operator: OperatorProgram, ask: Ask
) -> None:
    _mixed_nodes(node_group, objects, operator)
    zone_a = {"zone": "a"}
    no_zone: dict[str, str] = {}
    sizes = (("big", "3", "3Gi", 20, no_zone), ("mid", "1", "1Gi", 40, zone_a), ("small", "250m", "512Mi", 60, no_zone))
    predicted: dict[str, int] = {}
    placed: dict[str, int] = {}

    # Each batch of Sandboxes is placed on the capacity that the previous batches left.
    for prefix, cpu, memory, count, labels in sizes:
        predicted[prefix] = _what_if(ask, node_group, cpu, memory, count, **labels)["fit"]
        _apply(node_group, prefix, count, cpu, memory, **labels)
        placed[prefix] = _settled(node_group, prefix, count)
        # After 20 s a node would keep room for those that wait, and the next batch could not use it.
        for sandbox in objects.list(names.SANDBOX_KIND, node_group.namespace):
            if sandbox["status"]["phase"] == "Pending":
                node_group.delete(sandbox["metadata"]["name"])

    assert placed == predicted
    assert all(0 < predicted[prefix] < count for prefix, _, _, count, _ in sizes), predicted


def test_what_if_command_predicts_how_many_sandboxes_start_at_once_if_nodes_limit_concurrent_starts(
    node_group: NodeGroup, objects: Objects, flags: Flags, ask: Ask
) -> None:
    flags(best_of_k_too_many_starting="true", max_starting_instances_per_node="2")
    own_cap = node_group.add_node(cpu="1")
    node_group.add_node(cpu="1")  # Four Sandboxes of 1 CPU fit on each node.
    node_group.limit(own_cap, maxStarting=1)

    answer = _what_if(ask, node_group, "1", "1Gi", 10)
    assert node_group.phases() == {}, "nothing was created"
    for number in range(10):
        node_group.apply(f"box-{number}", annotations=PENDING)
    wait_for(lambda: node_group.phases() == {"Starting": 3, "Pending": 7}, what="three start, the others wait")
    at_once = node_group.phases()["Starting"]
    wait_for(lambda: _all_start(node_group, objects) == {"Running": 8, "Pending": 2}, 60, "eight run in the end")

    assert (answer["fit"], answer["atOnce"], at_once) == (8, 3, 3)
    assert {each["reason"]: each["count"] for each in answer["stopped"]}["OvercommitLimit"] == 2


def _all_start(node_group: NodeGroup, objects: Objects) -> Counter[str]:
    """Start every Pod that an annotation keeps Pending, and return the phases of the Sandboxes."""
    for pod in objects.list("Pod", node_group.namespace):
        if PENDING.keys() & (pod["metadata"].get("annotations") or {}).keys():
            body = {"metadata": {"annotations": dict.fromkeys(PENDING)}}
            objects.patch("Pod", pod["metadata"]["name"], body, node_group.namespace)
    return node_group.phases()


@pytest.mark.smoke
def test_what_if_command_predicts_how_many_copies_of_a_manifest_fit(
    node_group: NodeGroup, objects: Objects, ask: Ask
) -> None:
    node_group.add_node(cpu="4", memory="8Gi")
    node_group.add_node(taints=[{"key": "team", "value": "a", "effect": "NoSchedule"}])
    tolerant: dict[str, Any] = {
        "tolerations": [{"key": "team", "operator": "Exists"}],
        "nodeSelector": node_group.selector,
    }
    spec = a_sized_template({"cpu": "1", "memory": "1Gi"}, **tolerant)
    manifest = {"apiVersion": names.API_VERSION, "kind": "Sandbox", "metadata": {"name": "box"}, "spec": spec}

    quota = {"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "q", "namespace": node_group.namespace}}
    objects.create({**quota, "spec": {"hard": {"pods": "100"}}})

    answer = ask(
        "what-if", "-f", "-", "--count", "20", "-n", node_group.namespace, input=json.dumps(manifest), codes=(1,)
    )
    for number in range(20):
        node_group.apply(f"box-{number}", spec)

    assert answer["notes"] == [f"Namespace {node_group.namespace} has a ResourceQuota that is not counted here: q."]
    assert answer["fit"] == _settled(node_group, "box", 20) == 8, (
        "4 CPU each by requests, which a template does not divide"
    )


@pytest.mark.smoke
def test_top_command_shows_the_accounted_resources_and_score_of_each_node(
    node_group: NodeGroup, objects: Objects, operator: OperatorProgram, ask: Ask, flags
) -> None:
    flags(best_of_k_projected_usage="false")
    busy, idle = node_group.add_nodes(2, cpu="16")
    node_group.set_node(idle, unschedulable=True)
    node_group.wait_unschedulable(idle)
    node_group.apply("reported", an_image_spec("2", "1Gi"))
    node_group.apply("new", an_image_spec("3", "1Gi"))
    node_group.running("reported", "new")
    listed = [f"{node_group.pod('reported')['metadata']['labels'][names.ATTEMPT_LABEL]} 2000 1073741824"]
    used = {"cpu": "500m", "memory": "1Gi"}
    ManualReporter(node_group, objects, operator).report(busy, 1, 1, "2", sandboxes=listed, used=used)

    answer = ask("top", "--cpu", "1", "--selector", _selector(node_group), "--sort", "sandboxes")

    assert [row["name"] for row in answer["nodes"]] == [busy, idle]
    row = answer["nodes"][0]
    assert (row["reported"]["cpu"], row["accounted"]["cpu"], row["used"]["cpu"]) == ("2", "5", "500m")
    assert row["unconfirmed"] == {"cpu": "3", "memory": "1Gi", "count": 1}
    assert (row["sandboxes"], row["freshness"], row["schedulable"]) == (2, "Stale", True)
    assert row["score"] == round(hypot((1 + 5) / (4 * 16), 3 / 16), 6), "its report is old, so no usage counts"
    assert (answer["nodes"][1]["score"], answer["nodes"][1]["rejection"]) == (None, "Cordoned")
    assert answer["summary"]["sandboxes"] == 2


def test_explain_command_shows_the_recorded_decision_to_a_user_who_cannot_read_nodes(
    node_group: NodeGroup, cluster: LocalCluster, objects: Objects, tmp_path: Path
) -> None:
    node_group.apply("waits")
    node_group.refused("waits")
    account = {"name": "viewer", "namespace": node_group.namespace}
    objects.create({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": account})
    role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"}
    subjects = [{"kind": "ServiceAccount", **account}]
    binding = {"apiVersion": RBAC, "kind": "RoleBinding", "metadata": account}
    objects.create({**binding, "roleRef": role, "subjects": subjects})
    kubeconfig = service_account_kubeconfig(cluster, node_group.namespace, "viewer", tmp_path / "viewer.kubeconfig")
    command = [sys.executable, "-m", "sandberth", "explain", "waits", "-o", "wide", "--kubeconfig", str(kubeconfig)]

    result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)

    assert result.returncode == 0, result.stderr
    assert "NoEligibleNode" in result.stdout
    assert "NodeSelectorMismatch" in result.stdout
    assert "More details of nodes need an administrator" in result.stdout
    assert "the ClusterRole sandberth-inspector allows it" in result.stdout


@pytest.mark.smoke
def test_explain_command_shows_the_placement_decision_and_why_nodes_were_rejected(
    node_group: NodeGroup, ask: Ask
) -> None:
    small = node_group.add_node(memory="4Gi")
    tainted = node_group.add_node()
    node_group.set_node(tainted, taints=[{"key": "team", "value": "a", "effect": "NoSchedule"}])
    node_group.wait_unschedulable(tainted)
    node_group.apply("runs", an_image_spec("1", "3Gi"))
    node_group.running("runs")
    node_group.apply("waits", an_image_spec("1", "2Gi"))
    node_group.refused("waits", text="1 InsufficientMemory")

    runs = ask("explain", "sandbox/runs", "-n", node_group.namespace)
    waits = ask("explain", "sandbox", "waits", "-n", node_group.namespace)

    assert (runs["node"], runs["recorded"]["node"], runs["waits"]) == (small, small, False)
    assert [each["node"] for each in runs["recorded"]["candidates"]] == [small]
    assert (waits["phase"], waits["waits"], waits["now"]["candidates"]) == ("Pending", True, [])
    passed_over = {each["reason"]: each for each in waits["now"]["passedOver"]}
    assert passed_over["InsufficientMemory"]["lacking"] == f"{small} needs 1Gi more memory: 3Gi of 4Gi are taken"
    assert passed_over["Tainted"]["nodes"] == [tainted]
    assert waits["recorded"]["rejected"] == {why: each["count"] for why, each in passed_over.items()}
    node_group.delete("runs")
    node_group.running("waits")


def test_top_watch_prints_updates_until_ctrl_c(node_group: NodeGroup, inspector: Path) -> None:
    node_group.add_node()
    command = [sys.executable, "-m", "sandberth", "top", "--watch", "--interval", "0.2"]
    command += ["--kubeconfig", str(inspector), "--selector", _selector(node_group)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        assert any("1 node, 1 schedulable; 0 Sandboxes" in line for line in process.stdout)

        node_group.apply("box")

        assert any("1 node, 1 schedulable; 1 Sandbox," in line for line in process.stdout)
        process.send_signal(signal.SIGINT)
        assert process.wait(timeout=20) == 0


def test_explain_shows_why_an_autoscaler_adds_no_node_for_the_unbound_pod_of_a_sandbox(
    ask: Ask, node_group: NodeGroup, objects: Objects, operator: OperatorProgram, namespace: str
) -> None:
    def marked_pod() -> Object | None:
        pod = objects.get("Pod", "box", namespace)
        return pod if pod and condition(pod["status"], "PodScheduled") else None

    def karpenter_says(name: str, uid: str, minute: int) -> None:
        about = {"kind": "Pod", "namespace": namespace, "name": "box", "uid": uid}
        event = {"involvedObject": about, "source": {"component": "karpenter"}, "reason": "FailedScheduling"}
        event |= {"message": name, "lastTimestamp": f"2030-01-01T00:0{minute}:00Z"}
        objects.create(
            {"apiVersion": "v1", "kind": "Event", "metadata": {"name": name, "namespace": namespace}, **event}
        )

    with operator.with_options("--scheduler-after", "1"):
        node_group.apply("box", an_image_spec())
        karpenter_says("too-large", wait_for(marked_pod)["metadata"]["uid"], 0)
        karpenter_says("about-an-earlier-pod", "another-uid", 1)

        sandbox, pod = (ask("explain", f"{kind}/box", "-n", namespace) for kind in ("sandbox", "pod"))

    answer = {
        "reason": "NoNodeAdded",
        "message": "Karpenter adds no node for it (as of 2030-01-01T00:00:00Z): too-large",
    }
    assert sandbox["unboundPod"] == {"schedulerName": names.UNBOUND_SCHEDULER_NAME, "autoscaler": answer}
    assert pod["message"] == f"It has no node, and waits for the operator to bind it. {answer['message']}"


def test_doctor_names_a_node_that_keeps_reporting_a_deleted_sandbox(ask, node_group, objects, operator) -> None:
    node = node_group.add_node()
    reporter = ManualReporter(node_group, objects, operator)

    for number in range(1, 4):
        reporter.report(node, 1, number, "1", sandboxes=["deleted.1 1000 1073741824"])

    def finding() -> str:
        findings = ask("doctor", codes=(0, 1))["findings"]
        return next(each["message"] for each in findings if each["check"] == "left running")

    wait_for(lambda: f"{node} (1)" in finding(), 40, finding)
