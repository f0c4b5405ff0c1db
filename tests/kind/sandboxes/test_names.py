"""Tests Sandbox names near the length limit, because kubelets derive folder names and host names from them."""

import pytest

from sandberth.kube import names
from tests.kind.driver import ClusterDriver, a_sandbox
from tests.kind.resources import condition_of


def long_name(length: int) -> str:
    """Return a name of this length whose DNS labels are as long as allowed."""
    return ".".join("x" * 63 for _ in range(4))[: length - 1] + "x"


@pytest.mark.parametrize("length", [63, 150])
def test_a_sandbox_with_a_long_name_runs(cluster: ClusterDriver, namespace: str, length: int) -> None:
    name = long_name(length)

    cluster.apply(a_sandbox(name), namespace)

    assert cluster.wait_for_phase(name, namespace=namespace)["status"]["podName"] == name
    assert cluster.exec(name, "cat", "/etc/hostname", namespace=namespace).strip() == name[:63]


def test_sandbox_fails_at_the_start_deadline_if_its_name_is_too_long_for_the_kubelets_log_folder(
    cluster: ClusterDriver, namespace: str
) -> None:
    # The kubelet cannot create this Pod's log folder, because the name NAMESPACE_POD_UID exceeds 255 bytes.
    name = long_name(253)

    cluster.apply(a_sandbox(name, lifetime={"startDeadlineSeconds": 15}), namespace)

    failed = cluster.wait_for_phase(name, names.Phase.FAILED, namespace, 90)
    assert condition_of(failed, "Finished")["reason"] == "StartDeadlineExceeded"
    cluster.wait(lambda: cluster.get("Pod", name, namespace) is None, "its Pod is gone", namespace=namespace)
