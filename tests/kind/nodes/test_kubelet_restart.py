"""A restarted kubelet checks its Pods again, and rejects those that no longer match their node."""

import pytest

from tests.kind.driver import a_sandbox

LABEL = "sandberth.test/restart"


@pytest.mark.alone
@pytest.mark.timeout(300)
def test_running_pod_that_a_restarted_kubelet_rejects_counts_as_lost(cluster, namespace):
    first, second = cluster.workers
    placement = {"nodeSelector": {LABEL: "yes"}, "preferredNode": first}
    cases = {f"{recovery.lower()}-{code}": (recovery, code) for recovery in ("Never", "Recreate") for code in (0, 1)}
    cluster.kubectl("label", "node", first, second, f"{LABEL}=yes")
    try:
        for name, (recovery, code) in cases.items():
            command = ("sh", "-c", f"trap 'exit {code}' TERM; sleep 86400 & wait")
            cluster.apply(a_sandbox(name, command=command, recovery=recovery, placement=placement), namespace)
        before = {name: cluster.wait_for_phase(name, namespace=namespace)["status"] for name in cases}
        assert {status["nodeName"] for status in before.values()} == {first}

        cluster.kubectl("label", "node", first, f"{LABEL}-")
        cluster.on_node(first, "systemctl", "restart", "kubelet")

        for name, (recovery, _) in cases.items():
            if recovery == "Never":
                status = cluster.wait_for_phase(name, "Failed", namespace, 120)["status"]
                assert status["placement"]["attempt"] == before[name]["placement"]["attempt"]
                assert "recovery is Never" in str(status)
            else:
                cluster.wait(
                    lambda name=name: cluster.node_of(name, namespace) == second, f"{name} moves", 120, namespace
                )
                cluster.wait_for_phase(name, namespace=namespace)
    finally:
        cluster.kubectl("label", "node", first, second, f"{LABEL}-")
        cluster.kubectl("wait", "--for=condition=Ready", f"node/{first}", "--timeout=90s")
