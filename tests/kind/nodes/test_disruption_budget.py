"""Tests the manual's PodDisruptionBudget, which makes a drain wait for running Sandboxes."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from sandberth.kube import names
from tests.kind.driver import IMAGE, ClusterDriver, Object, a_sandbox
from tests.kind.installation import condition, is_ready
from tests.support import documents

pytestmark = [pytest.mark.alone, pytest.mark.soak]

PAGE = Path(__file__).parents[3] / "docs/nodes.md"
UNTIL_DONE = ["sh", "-c", "trap 'exit 1' TERM; until [ -e /tmp/done ]; do sleep 0.2; done"]
LABELS = {"test": "disruption-budget"}
# The selector spares the operator and CoreDNS, whose restarts would only slow the test down.
DRAIN_OPTIONS = ("--pod-selector=test=disruption-budget", "--delete-emptydir-data")


def wait_for_schedulable(cluster: ClusterDriver, node: str, status: str) -> None:
    cluster.wait(lambda: condition(cluster, node, "Schedulable")[0] == status, f"{node} has Schedulable={status}")


@pytest.fixture
def workers(cluster: ClusterDriver) -> Iterator[list[str]]:
    """The two workers. They are uncordoned after the test."""
    yield cluster.workers
    cluster.kubectl("uncordon", *cluster.workers)
    for worker in cluster.workers:
        wait_for_schedulable(cluster, worker, "True")


def a_job(name: str) -> Object:
    return a_sandbox(command=UNTIL_DONE, recovery="Never") | {"metadata": {"name": name, "labels": LABELS}}


def a_pool() -> Object:
    template = {"metadata": {"labels": LABELS}, "spec": {"image": IMAGE, "resources": a_sandbox()["spec"]["resources"]}}
    spec = {"ready": 1, "start": "OnClaim", "template": template}
    return {"apiVersion": names.API_VERSION, "kind": names.SANDBOXPOOL_KIND, "metadata": {"name": "pool"}, "spec": spec}


def wait_for_warm_pod(cluster: ClusterDriver, namespace: str, node: str) -> None:
    def is_only_there() -> bool:
        warm = [pod for pod in cluster.list("Pod", namespace) if names.WARM_LABEL in pod["metadata"]["labels"]]
        return [(pod["spec"].get("nodeName"), is_ready(pod)) for pod in warm] == [(node, True)]

    cluster.wait(is_only_there, f"the warm Pod is ready on {node}", 120, namespace)


def test_documented_budget_makes_a_drain_wait_for_sandboxes_but_not_for_warm_pods(
    cluster: ClusterDriver, namespace: str, workers: list[str]
) -> None:
    old, new = workers
    [budget] = [each for each in documents.objects(PAGE) if each["kind"] == "PodDisruptionBudget"]
    cluster.kubectl("cordon", new)
    wait_for_schedulable(cluster, new, "False")
    cluster.apply([budget, a_job("cold")], namespace)
    cold = cluster.wait_for_phase("cold", namespace=namespace, seconds=120)["status"]
    cluster.apply(a_pool(), namespace)
    cluster.kubectl("wait", "sandboxpool/pool", "--for=jsonpath={.status.ready}=1", "--timeout=90s", "-n", namespace)
    cluster.apply(a_job("claimed"), namespace)
    claimed = cluster.wait_for_phase("claimed", namespace=namespace)["status"]
    assert claimed["placement"]["pool"] == "pool"
    wait_for_warm_pod(cluster, namespace, old)
    cluster.kubectl("uncordon", new)
    pod_names = [cold["podName"], claimed["podName"]]

    blocked = cluster.kubectl("drain", old, *DRAIN_OPTIONS, "--timeout=4s", check=False)

    assert blocked.returncode != 0
    refusals = [line for line in blocked.stderr.splitlines() if "disruption budget" in line]
    assert {line.split('"')[1] for line in refusals} == set(pod_names)

    with ThreadPoolExecutor() as threads:
        drain = threads.submit(cluster.kubectl, "drain", old, *DRAIN_OPTIONS, "--timeout=100s")
        wait_for_warm_pod(cluster, namespace, new)
        for pod_name in pod_names:
            assert not drain.done()
            # The container's end may cut off this command.
            cluster.exec(pod_name, "sh", "-c", ": > /tmp/done", namespace=namespace, check=False)
        drain.result()

    for name in ("cold", "claimed"):
        cluster.wait_for_phase(name, names.Phase.SUCCEEDED, namespace)
