"""An operator that loses its permissions or a CRD reports this in its readiness probe, and recovers later."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from sandberth.kube import names
from sandberth.lab.cluster.local import LocalCluster
from tests.integration.conftest import ROOT, Kubectl
from tests.integration.support.applying import refusal
from tests.integration.support.cli import run_command
from tests.integration.support.harness import Object, Objects, OperatorProgram, operator_program, wait_for
from tests.integration.support.pools import Pool
from tests.integration.support.sandboxes import Sandboxes

pytestmark = pytest.mark.integration

ACCOUNT = "locked-out"
DEFINITION = str(ROOT / "crds/sandboxes.sandberth.dev.yaml")
POOL_DEFINITION = str(ROOT / "crds/sandboxpools.sandberth.dev.yaml")

# This script runs the operator with a resync every second instead of every minute.
FAST_RESYNC = """
import sys
from pathlib import Path
from sandberth.control.process import run_process
from sandberth.control.settings import Settings
run_process(Settings(Path(sys.argv[1]), metrics_host="127.0.0.1", metrics_port=0, resync_interval_seconds=1.0))
"""


def binding(kind: str, role: str) -> Object:
    metadata = {"name": ACCOUNT} | ({"namespace": names.NAMESPACE} if kind == "Role" else {})
    return {
        "apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": f"{kind}Binding",
        "metadata": metadata,
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": kind, "name": role},
        "subjects": [{"kind": "ServiceAccount", "name": ACCOUNT, "namespace": names.NAMESPACE}],
    }


def a_lease_of_somebody_else() -> Object:
    spec = {"holderIdentity": "somebody else", "leaseDurationSeconds": 3600}
    metadata = {"name": names.OPERATOR_LEASE, "namespace": names.NAMESPACE}
    return {"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": metadata, "spec": spec}


@pytest.fixture
def standby(
    cluster: LocalCluster, operator: OperatorProgram, objects: Objects, tmp_path: Path
) -> Iterator[OperatorProgram]:
    """A standby operator with its own service account, whose permissions a test can revoke."""
    account = {
        "apiVersion": "v1",
        "kind": "ServiceAccount",
        "metadata": {"name": ACCOUNT, "namespace": names.NAMESPACE},
    }
    made = [account, binding("ClusterRole", "sandberth-operator"), binding("Role", "sandberth-operator")]
    for item in [*made, a_lease_of_somebody_else()]:
        objects.create(item)
    program = operator_program(cluster, tmp_path, account=ACCOUNT)
    program.command[1:] = ["-c", FAST_RESYNC, str(tmp_path / "operator.kubeconfig")]
    try:
        program.restart()
        yield program
    finally:
        program.kill()
        objects.delete("Lease", names.OPERATOR_LEASE, names.NAMESPACE)
        for item in made:
            objects.delete(item["kind"], item["metadata"]["name"], item["metadata"].get("namespace"))


def not_ready(program: OperatorProgram, text: str) -> str:
    """Return the body of /readyz if the probe fails and contains this text, and "" otherwise."""
    code, answer = program.ask("readyz")
    return answer if code == 503 and text in answer else ""


def install(kubectl, definition):
    kubectl("apply", "-f", definition)
    # kubectl fails at once if a new CRD has no conditions yet.
    wait = ("wait", "--for=condition=Established", "--timeout=30s", "-f", definition)
    wait_for(lambda: kubectl(*wait, check=False).returncode == 0, what="the CRD is established")


def test_standby_that_loses_access_to_the_lease_is_not_ready_and_says_why(
    standby: OperatorProgram, objects: Objects
) -> None:
    objects.delete("RoleBinding", ACCOUNT, names.NAMESPACE)

    text = wait_for(lambda: not_ready(standby, "Lease"), 60, "not ready")

    assert "403 Forbidden" in text
    assert 'cannot get resource "leases"' in text
    assert standby.probe("livez") == 200, "a restart would not help"

    objects.create(binding("Role", "sandberth-operator"))
    wait_for(lambda: standby.probe("readyz") == 200, 60, "ready again")


def test_an_operator_without_rights_to_the_lease_never_becomes_ready_and_says_why(
    standby: OperatorProgram, objects: Objects
) -> None:
    standby.kill()
    role = objects.get("Role", "sandberth-operator", names.NAMESPACE)
    rules = [rule for rule in role["rules"] if rule["resources"] != ["leases"]]
    objects.create(role | {"metadata": {"name": "no-lease", "namespace": names.NAMESPACE}, "rules": rules})
    objects.delete("RoleBinding", ACCOUNT, names.NAMESPACE)
    objects.create(binding("Role", "no-lease"))
    standby.start()

    wait_for(lambda: not_ready(standby, 'cannot get resource "leases"'), 60, "not ready")


def test_operator_that_loses_its_cluster_role_is_not_ready_and_says_why(
    standby: OperatorProgram, objects: Objects
) -> None:
    objects.delete("ClusterRoleBinding", ACCOUNT)

    text = wait_for(lambda: not_ready(standby, "is rejected"), 60, "not ready")

    assert "403 Forbidden" in text
    assert standby.probe("livez") == 200, "a restart would not help"

    objects.create(binding("ClusterRole", "sandberth-operator"))
    wait_for(lambda: standby.probe("readyz") == 200, 60, "ready again")


def test_an_operator_whose_token_is_refused_after_its_start_is_not_ready_and_says_why(
    standby: OperatorProgram, objects: Objects
) -> None:
    objects.delete("ServiceAccount", ACCOUNT, names.NAMESPACE)

    assert "401 Unauthorized" in wait_for(lambda: not_ready(standby, "401"), 60, "not ready")
    assert standby.probe("livez") == 200


def test_operator_is_not_ready_while_the_sandbox_crd_is_deleted_and_recovers_when_it_returns(
    operator: OperatorProgram, objects: Objects, namespace: str, kubectl: Kubectl
) -> None:
    sandboxes = Sandboxes(objects, namespace)
    sandboxes.apply("before")
    sandboxes.has_phase("Running", "before")
    process = operator.process

    try:
        kubectl("delete", "-f", DEFINITION)
        wait_for(lambda: not objects.list("Pod", namespace), 90, "the Pods of the deleted Sandboxes are gone")
        assert "are the CRDs installed" in wait_for(
            lambda: not_ready(operator, "sandboxes"), 60, "/readyz names the missing CRD"
        )
        assert operator.probe("livez") == 200, "a restart would not help"
    finally:
        install(kubectl, DEFINITION)
    operator.wait_ready()

    sandboxes.apply("after")
    sandboxes.has_phase("Running", "after")
    assert operator.process is process


def test_operator_and_doctor_name_the_missing_crd_of_pools_and_pools_work_when_it_returns(
    cluster, operator, objects, namespace, kubectl
):
    sandboxes = Sandboxes(objects, namespace)
    sandboxes.apply("before")
    sandboxes.has_phase("Running", "before")
    pod = sandboxes.pod("before")

    try:
        kubectl("delete", "-f", POOL_DEFINITION)
        wait_for(lambda: not_ready(operator, "sandboxpools is not served"), 60, "/readyz names the missing CRD")
        assert operator.has_logged("sandboxpools is not served: are the CRDs installed?")
        assert "sandboxpools.sandberth.dev is not installed" in run_command(cluster.kubeconfig, "doctor").stdout
    finally:
        install(kubectl, POOL_DEFINITION)
    operator.wait_ready()

    Pool(objects, namespace).full()
    assert sandboxes.pod("before") == pod


def test_closed_sandbox_waits_while_the_operator_may_not_list_namespaces_and_starts_closed_afterwards(
    cluster, operator, objects, namespace
):
    sandboxes = Sandboxes(objects, namespace)
    rules = objects.get("ClusterRole", names.OPERATOR_SERVICE_ACCOUNT)["rules"]
    fewer = [rule | {"verbs": ["get", "watch"]} if rule["resources"] == ["namespaces"] else rule for rule in rules]
    as_operator = objects.impersonating(f"system:serviceaccount:{names.NAMESPACE}:{names.OPERATOR_SERVICE_ACCOUNT}")
    operator.stop()

    try:
        objects.patch("ClusterRole", names.OPERATOR_SERVICE_ACCOUNT, {"rules": fewer})
        wait_for(lambda: refusal(lambda: as_operator.list("Namespace")), what="the permission is gone")
        sandboxes.apply(network="Isolated")
        operator.start()
        wait_for(lambda: operator.has_logged('cannot list resource "namespaces"'), 60, "the log names it")
        assert "may not list namespaces" in run_command(cluster.kubeconfig, "doctor").stdout
        assert sandboxes.pod() is None
    finally:
        objects.patch("ClusterRole", names.OPERATOR_SERVICE_ACCOUNT, {"rules": rules})
    operator.wait_ready()

    sandboxes.has_phase("Running")
    assert sandboxes.pod()["metadata"]["labels"][names.NETWORK_LABEL] == "Isolated"
