"""When a kubelet rejects a Pod, the Pod is deleted, its capacity is released, and the Sandbox runs elsewhere.

The tests cause the rejection with a static Pod in a namespace that does not exist. The kubelet runs and counts that
Pod, but the API server rejects its mirror Pod. The API therefore shows free capacity that the kubelet does not have.
"""

import json
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress

import pytest

from sandberth.kube import names
from tests.kind.driver import ClusterDriver, Object
from tests.kind.installation import counted_on
from tests.kind.resources import (
    a_container,
    a_templated_sandbox,
    condition_of,
    pods_of_kubelet,
    settled,
    wait_until_quiet,
)
from tests.kind.watching import Recording

pytestmark = pytest.mark.alone

MANIFEST = "/etc/kubernetes/manifests/{name}.json"
HIDDEN = "hidden"
LEFT_MILLICORES = 100
ASKED_MILLICORES = 400

Hide = Callable[[str], None]


def runs_on(cluster: ClusterDriver, node: str, name: str) -> bool:
    return any(pod["metadata"]["name"] == f"{name}-{node}" for pod in pods_of_kubelet(cluster, node))


def unhide(cluster: ClusterDriver, node: str, name: str) -> None:
    cluster.on_node(node, "rm", "-f", MANIFEST.format(name=name))
    cluster.wait(lambda: not runs_on(cluster, node, name), f"the static Pod on {node} is gone", 120)


@pytest.fixture
def hide(cluster: ClusterDriver, namespace: str) -> Iterator[Hide]:
    """A function that uses up most of a node's CPU with a Pod that only its kubelet knows about."""
    wait_until_quiet(cluster, namespace)
    with ExitStack() as stack:

        def take(node: str) -> None:
            millicores = settled(cluster, node).cpu_millicores - LEFT_MILLICORES
            pod = {
                "apiVersion": "v1",
                "kind": "Pod",
                "metadata": {"name": HIDDEN, "namespace": f"{namespace}-nowhere"},
                "spec": {
                    "terminationGracePeriodSeconds": 0,
                    "containers": [a_container(requests={"cpu": f"{millicores}m"})],
                },
            }
            stack.callback(unhide, cluster, node, HIDDEN)
            script = f"cat > {MANIFEST.format(name=HIDDEN)} <<'END'\n{json.dumps(pod)}\nEND"
            cluster.on_node(node, "sh", "-c", script)
            cluster.wait(lambda: runs_on(cluster, node, HIDDEN), f"the static Pod on {node} runs", 120)

        yield take


def asking(name: str, preferred: str) -> Object:
    container = a_container(requests={"cpu": f"{ASKED_MILLICORES}m", "memory": "16Mi"})
    return a_templated_sandbox(name, container, placement={"preferredNode": preferred})


def attempts(pods: Recording) -> set[str]:
    return {pod["metadata"]["labels"][names.ATTEMPT_LABEL].rpartition(".")[2] for pod in pods.versions}


def test_pod_rejected_by_the_kubelet_is_deleted_and_the_sandbox_runs_elsewhere(
    cluster: ClusterDriver, namespace: str, hide: Hide
) -> None:
    full, other = cluster.workers
    before = counted_on(cluster, full)[0]
    hide(full)

    with (
        Recording(cluster, "Pod", namespace) as pods,
        Recording(cluster, names.SANDBOX_KIND, namespace) as sandboxes,
    ):
        cluster.apply(asking("box", full), namespace)
        sandbox = cluster.wait_for_phase("box", namespace=namespace)
        observed = sandboxes.wait(
            lambda each: condition_of(each, "Placed").get("reason") == "NodesRefused", "the status shows the rejection"
        )
        pods.wait(lambda pod: pod["spec"]["nodeName"] == full and bool(pod.get("deleted")), "the refused Pod is gone")

    assert sandbox["status"]["nodeName"] == other
    assert sandbox["status"]["placement"]["attempt"] == 2
    assert f"rejected by {full}: OutOfcpu" in condition_of(observed, "Placed")["message"]
    first = [pod for pod in pods.versions if pod["spec"]["nodeName"] == full]
    assert next(pod["status"]["reason"] for pod in first if pod["status"]["phase"] == "Failed") == "OutOfcpu"
    assert first[-1].get("deleted")
    assert attempts(pods) == {"1", "2"}
    cluster.wait(lambda: counted_on(cluster, full)[0] <= before, "the capacity is released", 60)


def test_sandbox_rejected_by_every_kubelet_backs_off_and_runs_once_capacity_is_free(
    cluster: ClusterDriver, namespace: str, hide: Hide
) -> None:
    for node in cluster.workers:
        hide(node)

    with Recording(cluster, "Pod", namespace) as pods:
        cluster.apply(asking("box", cluster.workers[0]), namespace)
        what = "every node was tried, and the Sandbox waits"
        waiting = cluster.wait(lambda: _waiting_after(cluster, namespace, 2), what, 90, namespace) or {}
        assert "OutOfcpu" in condition_of(waiting, "Placed")["message"]
        with suppress(AssertionError):
            cluster.wait(lambda: len(attempts(pods)) > 6, "many tries", 10)
        assert len(attempts(pods)) <= 6

        unhide(cluster, cluster.workers[1], HIDDEN)

        sandbox = cluster.wait_for_phase("box", namespace=namespace, seconds=240)
    assert sandbox["status"]["nodeName"] == cluster.workers[1]


def _waiting_after(cluster: ClusterDriver, namespace: str, tries: int) -> Object | None:
    sandbox = cluster.get(names.SANDBOX_KIND, "box", namespace) or {}
    status = sandbox.get("status", {})
    is_refused = condition_of(sandbox, "Placed").get("reason") == "NodesRefused" and status.get("phase") == "Pending"
    return sandbox if is_refused and status["placement"]["attempt"] >= tries else None
