"""The operator is killed in the middle of a burst, and each Sandbox still ends up with exactly one Pod."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from sandberth.kube import names
from tests.kind.driver import ClusterDriver, a_sandbox
from tests.kind.installation import (
    OPERATOR,
    pods_of,
    report_now,
    report_of,
    roll_out,
    signal_processes,
    wait_for_correct_totals,
)

pytestmark = [pytest.mark.alone, pytest.mark.soak]

COUNT = 20


def delete_pods(cluster: ClusterDriver) -> None:
    for pod in pods_of(cluster, OPERATOR):
        where = ("--namespace", names.NAMESPACE, pod["metadata"]["name"])
        cluster.kubectl("delete", "pod", *where, "--grace-period=0", "--force")


def kill_processes(cluster: ClusterDriver) -> None:
    for pod in pods_of(cluster, OPERATOR):
        signal_processes(cluster, pod, "KILL")


@pytest.mark.parametrize("kill", [delete_pods, kill_processes])
def test_each_sandbox_gets_one_pod_if_the_operator_is_killed_during_a_burst(
    cluster: ClusterDriver, namespace: str, kill: Callable[[ClusterDriver], None]
) -> None:
    sandbox_names = [f"box-{number}" for number in range(COUNT)]
    with ThreadPoolExecutor(1) as user:
        applying = user.submit(cluster.apply, [a_sandbox(name) for name in sandbox_names], namespace)
        cluster.wait(lambda: len(cluster.list("Pod", namespace)) >= 3, "the first Pods", 60, namespace)
        kill(cluster)
        applying.result()

    for name in sandbox_names:
        cluster.wait_for_phase(name, namespace=namespace, seconds=240)
    roll_out(cluster, f"deployment/{OPERATOR}")
    pods = cluster.list("Pod", namespace)
    sandboxes = {
        each["metadata"]["uid"]: each["metadata"]["name"] for each in cluster.list(names.SANDBOX_KIND, namespace)
    }
    assert sorted(pod["metadata"]["name"] for pod in pods) == sorted(sandbox_names)
    # Every Pod is the first one created for its Sandbox, so none was lost and recreated.
    assert {pod["metadata"]["labels"][names.ATTEMPT_LABEL] for pod in pods} == {f"{uid}.1" for uid in sandboxes}
    report_now(cluster, *cluster.workers)
    reported = [line.split()[0] for worker in cluster.workers for line in report_of(cluster, worker).sandboxes]
    assert len(reported) == len(set(reported))
    assert {f"{uid}.1" for uid in sandboxes} <= set(reported)
    wait_for_correct_totals(cluster)
