"""Tests the lifecycle of a Sandbox on a real kubelet, from creation to deletion."""

from sandberth.kube import names
from tests.kind.driver import GREETING, ClusterDriver, a_sandbox


def test_sandbox_starts_supports_exec_and_logs_and_can_be_deleted(cluster: ClusterDriver, namespace: str) -> None:
    cluster.apply(a_sandbox("box", cpu="100m", memory="48Mi", command=GREETING), namespace)
    sandbox = cluster.wait_for_phase("box", namespace=namespace)

    assert sandbox["status"]["nodeName"] in cluster.workers
    assert cluster.exec("box", "python3", "-c", "print(6 * 7)", namespace=namespace) == "42\n"
    cluster.wait(lambda: cluster.logs("box", namespace) == "hello\n", "the greeting is in the log", namespace=namespace)

    cluster.kubectl("delete", "sandbox", "box", "--namespace", namespace, "--timeout=60s")
    cluster.wait(lambda: cluster.get("Pod", "box", namespace) is None, "the Pod is gone", namespace=namespace)
    assert cluster.get(names.SANDBOX_KIND, "box", namespace) is None


def test_sandbox_memory_becomes_the_containers_cgroup_limit(cluster: ClusterDriver, namespace: str) -> None:
    whoami = "import os; print(os.getuid())"
    cluster.apply(a_sandbox("box", memory="48Mi"), namespace)
    cluster.wait_for_phase("box", namespace=namespace)

    pod = cluster.get("Pod", "box", namespace)
    assert pod is not None
    limits = pod["spec"]["containers"][0]["resources"]
    assert limits["requests"]["memory"] == "48Mi"
    assert cluster.exec("box", "python3", "-c", whoami, namespace=namespace) == "65532\n"
    cgroup = "cat /sys/fs/cgroup/memory.max 2>/dev/null || cat /sys/fs/cgroup/memory/memory.limit_in_bytes"
    assert cluster.exec("box", "sh", "-c", cgroup, namespace=namespace) == f"{48 * 2**20}\n"


def test_sandbox_succeeds_or_fails_according_to_its_exit_code(cluster: ClusterDriver, namespace: str) -> None:
    cluster.apply(
        [
            a_sandbox(name, command=["python3", "-c", f"raise SystemExit({code})"])
            for name, code in (("good", 0), ("bad", 3))
        ],
        namespace,
    )

    cluster.wait_for_phase("good", names.Phase.SUCCEEDED, namespace)
    cluster.wait_for_phase("bad", names.Phase.FAILED, namespace)
