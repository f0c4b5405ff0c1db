"""Tests nodes that stop reporting, because a reporter is killed or paused, or a worker is stopped and restarted.

These tests use a report interval of a few seconds, to reach the thresholds of three and ten intervals quickly.
"""

import json
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from sandberth.core.quantity import cpu_millicores
from sandberth.kube import names
from tests.kind.driver import BUSY_LOOP, IMAGE, SLEEPING, ClusterDriver, Object, a_sandbox
from tests.kind.installation import (
    REPORTER,
    FlagsMap,
    condition,
    is_ready,
    operator_nodes,
    report_of,
    reporter_on,
    roll_out,
    signal_processes,
    wait_for_correct_totals,
)
from tests.support.recovery import recreating

pytestmark = pytest.mark.alone

# Placement ignores a report's CPU usage after three intervals, and avoids the node after ten. One test must place a
# Sandbox between those two moments. An interval below 4 s would leave a busy machine too little time for that.
INTERVAL_SECONDS = 4
ALPHA_PERCENT = 100
OVERCOMMIT_PERCENT = 400


@pytest.fixture(scope="module", autouse=True)
def _short_interval(cluster: ClusterDriver) -> Iterator[None]:
    """Shorten the report interval for this module, and restore it afterwards."""
    try:
        _set_interval(cluster, f"{INTERVAL_SECONDS}s", "100%")
        yield
    finally:
        _set_interval(cluster, None, "10%")


def _set_interval(cluster: ClusterDriver, interval: str | None, at_once: str) -> None:
    variable = {"name": "SANDBERTH_INTERVAL"} | ({"$patch": "delete"} if interval is None else {"value": interval})
    # The liveness probe must not restart a reporter that the test has paused.
    alive = {"failureThreshold": 3 if interval is None else 100}
    template = {"spec": {"containers": [{"name": "reporter", "env": [variable], "livenessProbe": alive}]}}
    update = {"updateStrategy": {"rollingUpdate": {"maxUnavailable": at_once}}}
    for spec in ({"template": template}, update) if interval is None else (update, {"template": template}):
        patch = json.dumps({"spec": spec})
        cluster.kubectl("patch", "daemonset", REPORTER, "--namespace", names.NAMESPACE, f"--patch={patch}")
        roll_out(cluster, f"daemonset/{REPORTER}")
    seconds = float(interval.removesuffix("s")) if interval else 20.0
    nodes = (cluster.control_plane, *cluster.workers)
    cluster.wait(
        lambda: {report_of(cluster, node).interval_seconds for node in nodes} == {seconds},
        "the new report interval",
        120,
    )


@pytest.fixture
def worker(cluster: ClusterDriver) -> Iterator[str]:
    """A worker without an operator Pod. After the test, it is Ready and reporting again."""
    worker = min(cluster.workers, key=lambda each: each in operator_nodes(cluster))
    yield worker
    cluster.wait(
        lambda: is_ready(_node(cluster, worker)) and is_ready(reporter_on(cluster, worker)), f"{worker} is back", 180
    )
    cluster.wait(lambda: condition(cluster, worker, "Fresh")[0] == "True", f"{worker} is reported", 120)


def _node(cluster: ClusterDriver, name: str) -> Object:
    node = cluster.get("Node", name)
    assert node is not None
    return node


def place(cluster: ClusterDriver, namespace: str, **fields: object) -> Object:
    """Create a Sandbox with a new name, and return its status once it runs."""
    name = f"probe-{len(cluster.list(names.SANDBOX_KIND, namespace))}"
    cluster.apply(a_sandbox(name, **fields), namespace)
    status: Object = cluster.wait_for_phase(name, namespace=namespace, seconds=120)["status"]
    return status


def usage_in_the_score(cluster: ClusterDriver, placement: Object, node: str) -> float | None:
    """Return the usage in millicores that a placement counted for a node, or None if the node was not compared.

    score = (asked + accounted + alpha x used) / (R x allocatable), see docs/placement.md
    """
    found = [each for each in placement["candidates"] if each["node"] == node]
    if not found:
        return None
    allocatable = cpu_millicores(_node(cluster, node)["status"]["allocatable"]["cpu"])
    numerator = found[0]["score"] * allocatable * OVERCOMMIT_PERCENT / 100
    return float(numerator - cpu_millicores(found[0]["accounted"]) - 50) / (ALPHA_PERCENT / 100)


@pytest.mark.soak
def test_placement_penalizes_a_node_that_stops_reporting_and_keeps_its_last_usage(
    cluster: ClusterDriver, namespace: str, flags: FlagsMap, worker: str
) -> None:
    (other,) = set(cluster.workers) - {worker}
    flags.set(
        {
            "sandbox-placement-id-reconciliation": "true",
            "best-of-k-projected-usage": "false",
            "best-of-k-memory-score": "false",
            "best-of-k-alpha": str(ALPHA_PERCENT),
            "best-of-k-max-overcommit": str(OVERCOMMIT_PERCENT),
        }
    )
    place(cluster, namespace, cpu="500m", command=BUSY_LOOP, placement={"preferredNode": worker})
    # Load the other worker heavily, so that `worker` has the lower score regardless of its measured CPU usage.
    place(cluster, namespace, cpu="6", placement={"preferredNode": other})
    is_busy = lambda: (used := report_of(cluster, worker).used) is not None and cpu_millicores(used.cpu) >= 200  # noqa: E731
    cluster.wait(is_busy, "a report of the CPU usage", 120)

    fresh = place(cluster, namespace)
    signal_processes(cluster, reporter_on(cluster, worker), "STOP")
    try:
        cluster.wait(lambda: condition(cluster, worker, "Fresh") == ("False", "Stale"), "a stale report", 120)
        silent = place(cluster, namespace)
        paused_at = report_of(cluster, worker).version
        cluster.wait(lambda: condition(cluster, worker, "Schedulable") == ("True", "Stale"), "a fallback node", 120)
        stale = place(cluster, namespace)
        wait_for_correct_totals(cluster)
        assert report_of(cluster, worker).version == paused_at
        cluster.kubectl("cordon", other)
        cluster.wait(
            lambda: condition(cluster, other, "Schedulable") == ("False", "Cordoned"), f"{other} counts as cordoned"
        )
        last_resort = place(cluster, namespace)
        cluster.kubectl("uncordon", other)
    finally:
        cluster.kubectl("uncordon", other)
        signal_processes(cluster, reporter_on(cluster, worker), "CONT")
    cluster.wait(lambda: condition(cluster, worker, "Fresh") == ("True", "Reported"), "a fresh report", 60)
    back = place(cluster, namespace)

    assert fresh["nodeName"] == worker
    assert (usage_in_the_score(cluster, fresh["placement"], worker) or 0) >= 100
    assert usage_in_the_score(cluster, last_resort["placement"], worker) >= 100
    for status in (silent, stale):
        assert f"the score of {worker} includes a penalty" in str(status["conditions"])
    assert last_resort["nodeName"] == worker
    placed = next(each for each in last_resort["conditions"] if each["type"] == "Placed")
    assert "it has no fresh report" in placed["message"]
    assert back["nodeName"] == worker
    assert report_of(cluster, worker).version > paused_at
    wait_for_correct_totals(cluster)


def delete_pod(cluster: ClusterDriver, pod: Object) -> None:
    name: str = pod["metadata"]["name"]
    cluster.kubectl("delete", "pod", name, "--namespace", names.NAMESPACE, "--grace-period=0", "--force")


def kill_process(cluster: ClusterDriver, pod: Object) -> None:
    signal_processes(cluster, pod, "KILL")


@pytest.mark.parametrize("kill", [delete_pod, kill_process])
def test_killed_reporter_restarts_with_a_new_series_of_reports_and_node_totals_stay_correct(
    cluster: ClusterDriver, namespace: str, worker: str, kill: Callable[[ClusterDriver, Object], None]
) -> None:
    sandbox_names = [f"box-{number}" for number in range(4)]
    cluster.apply([a_sandbox(name, placement={"preferredNode": worker}) for name in sandbox_names[:2]], namespace)
    before = report_of(cluster, worker)

    kill(cluster, reporter_on(cluster, worker))
    cluster.apply([a_sandbox(name, placement={"preferredNode": worker}) for name in sandbox_names[2:]], namespace)
    cluster.kubectl("delete", "sandbox", sandbox_names[0], "--namespace", namespace)

    cluster.wait(lambda: report_of(cluster, worker).epoch > before.epoch, "a new epoch", 120)
    for name in sandbox_names[1:]:
        cluster.wait_for_phase(name, namespace=namespace, seconds=120)
    assert report_of(cluster, worker).epoch == before.epoch + 1
    wait_for_correct_totals(cluster)


@pytest.fixture
def pod_uids(cluster: ClusterDriver, namespace: str, worker: str) -> Iterator[dict[str, str]]:
    """Ready Sandboxes on the worker that will be stopped, and one elsewhere. Maps their names to Pod UIDs."""
    (other,) = set(cluster.workers) - {worker}
    there: dict[str, Any] = {"placement": {"preferredNode": worker}}
    cluster.apply(
        [
            a_sandbox("made-again", **there),
            a_restarting_sandbox("restarted", **there),
            a_sandbox("elsewhere", placement={"preferredNode": other}),
        ],
        namespace,
    )
    for name in ("made-again", "restarted", "elsewhere"):
        cluster.wait(lambda name=name: ready(cluster, namespace, name) == ("True", "PodReady"), f"{name} is ready", 120)
    yield uids(cluster, namespace)
    cluster.docker.run("start", worker)


def all_run_again(cluster: ClusterDriver, namespace: str, worker: str, pod_uids: dict[str, str]) -> None:
    """Check that all Sandboxes are Ready again after their worker has restarted, and that only one has a new Pod."""
    cluster.wait(
        lambda: uids(cluster, namespace).get("made-again") not in (None, pod_uids["made-again"]), "a new Pod", 180
    )
    for name in pod_uids:
        cluster.wait(
            lambda name=name: ready(cluster, namespace, name) == ("True", "PodReady"), f"{name} is ready again", 180
        )
    after = uids(cluster, namespace)
    status = {name: cluster.wait_for_phase(name, namespace=namespace)["status"] for name in pod_uids}
    assert {name for name in pod_uids if after[name] == pod_uids[name]} == {"restarted", "elsewhere"}
    assert {name: each["placement"]["attempt"] for name, each in status.items()} == {
        "made-again": 2,  # The node restart fails a Pod with restartPolicy Never, so the operator replaces it.
        "restarted": 1,
        "elsewhere": 1,
    }
    assert {name: each.get("restarts", 0) for name, each in status.items()} == {
        "made-again": 0,
        "restarted": 1,
        "elsewhere": 0,
    }
    cluster.wait(lambda: condition(cluster, worker, "Fresh") == ("True", "Reported"), "a fresh report", 120)
    wait_for_correct_totals(cluster)


def test_each_sandbox_is_ready_again_with_exactly_one_pod_after_a_node_restart(
    cluster: ClusterDriver, namespace: str, worker: str, pod_uids: dict[str, str]
) -> None:
    cluster.docker.run("restart", worker)

    all_run_again(cluster, namespace, worker, pod_uids)
    assert uids(cluster, namespace).keys() == pod_uids.keys()


@pytest.mark.soak  # Kubernetes takes almost a minute to notice that a node has stopped.
@pytest.mark.timeout(600)
@pytest.mark.soak
def test_stopped_node_keeps_its_sandboxes_and_gets_no_new_ones(
    cluster: ClusterDriver, namespace: str, worker: str, pod_uids: dict[str, str]
) -> None:
    (other,) = set(cluster.workers) - {worker}
    cluster.docker.run("stop", worker)
    for name in ("made-again", "restarted"):
        cluster.wait(
            lambda name=name: ready(cluster, namespace, name) == ("False", "NodeUnreachable"),
            f"{name} unreachable",
            180,
        )
    cluster.wait(lambda: condition(cluster, worker, "Schedulable") == ("False", "NodeNotReady"), "node not ready", 60)
    cluster.wait(lambda: condition(cluster, worker, "Fresh") == ("False", "Stale"), "a stale report", 60)
    meanwhile = place(cluster, namespace, placement={"preferredNode": worker})

    assert uids(cluster, namespace).items() >= pod_uids.items()
    assert {cluster.phase(name, namespace) for name in pod_uids} == {names.Phase.RUNNING}
    assert meanwhile["nodeName"] == other
    assert meanwhile["placement"]["rejected"]["NodeNotReady"] == 1

    cluster.docker.run("start", worker)
    all_run_again(cluster, namespace, worker, pod_uids)
    assert uids(cluster, namespace).keys() == {*pod_uids, meanwhile["podName"]}


def a_restarting_sandbox(name: str, **fields: object) -> Object:
    """Return a Sandbox whose containers the kubelet restarts when they exit."""
    size = {"cpu": "20m", "memory": "32Mi"}
    container = {"name": "main", "image": IMAGE, "command": list(SLEEPING), "resources": {"limits": size}}
    spec = recreating({"podTemplate": {"spec": {"restartPolicy": "Always", "containers": [container]}}, **fields})
    return {"apiVersion": names.API_VERSION, "kind": names.SANDBOX_KIND, "metadata": {"name": name}, "spec": spec}


def uids(cluster: ClusterDriver, namespace: str) -> dict[str, str]:
    return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in cluster.list("Pod", namespace)}


def ready(cluster: ClusterDriver, namespace: str, name: str) -> tuple[str, str]:
    found = cluster.get(names.SANDBOX_KIND, name, namespace)
    conditions = {} if found is None else {each["type"]: each for each in found.get("status", {}).get("conditions", [])}
    return (conditions["Ready"]["status"], conditions["Ready"]["reason"]) if "Ready" in conditions else ("", "")
