"""During an upgrade or a rollback, the operator, client, command line and manifests are of different releases."""

import json
import os
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from hack.generate.flags import installed
from sandberth import Client, InvalidSandbox, SandboxNotPlaced
from sandberth.kube import names
from sandberth.lab.cluster import services
from sandberth.lab.cluster.kubectl import run_kubectl
from tests.integration.support.faulty import faulty_operator
from tests.integration.support.harness import reporter_program, wait_for
from tests.integration.support.node_group import condition
from tests.integration.support.pools import SMALL, Pool, pods_of, settled_pod
from tests.integration.support.upgrade_cluster import UpgradeCluster
from tests.long.chaos.rules import Fault, Rule
from tests.released import objects as released

pytestmark = pytest.mark.integration

ROOT = Path(__file__).parents[3]


@pytest.fixture(scope="module")
def lasting_cluster():
    with released.cluster_of_two_nodes("shared") as cluster:
        yield cluster


@pytest.fixture
def shared_cluster(lasting_cluster, tmp_path):
    """A cluster for the tests that neither change the manifests nor count what is stored."""
    shared = UpgradeCluster(lasting_cluster, tmp_path)
    shared.objects.delete("Lease", names.OPERATOR_LEASE, names.NAMESPACE)
    return shared


@pytest.mark.parametrize("direction", ["upgrade", "rollback"])
def test_claim_that_one_release_left_halfway_is_completed_by_the_other(shared_cluster, source_of, tmp_path, direction):
    source = source_of("4260d089") / "operator"
    for program in ("sandberth/launcher/amd64", "sandberth/launcher/arm64"):  # They are built, so git lacks them.
        shutil.copy(ROOT / "operator" / program, source / program)
    old = {"PYTHONPATH": str(source)}
    sandboxes = released.a_home(shared_cluster.objects, f"halfway-{direction}")
    with faulty_operator(shared_cluster.cluster, tmp_path) as faulty:
        faulty.program.environment = old if direction == "upgrade" else {}
        faulty.program.restart()
        Pool(sandboxes.objects, sandboxes.namespace, start="OnClaim").full()
        faulty.proxy.rules = [Rule(Fault.DROP, verbs=("patch",), resources=("pods",))]
        sandboxes.apply(command=["run"], recovery="Never")
        halfway = sandboxes.has_phase("Running")
        faulty.program.kill()
        assert condition(halfway, "Ready")["status"] == ("True" if direction == "upgrade" else "False")
        assert pods_of(sandboxes) == []

        faulty.network.heal()
        faulty.program.environment = {} if direction == "upgrade" else old
        faulty.program.restart()

        metadata = settled_pod(sandboxes)["metadata"]
        assert metadata["name"] == halfway["podName"]
        assert metadata["annotations"][names.PROGRAM_ANNOTATION] == "A3:run."
        assert sandboxes.status()["placement"]["attempt"] == 1


WARM_START = """
import sys
from sandberth import Client
with Client(kubeconfig=sys.argv[1], namespace=sys.argv[2]) as client:
    client.create(name="box", image=sys.argv[3], command=["run"], cpu="100m", memory="64Mi").wait(timeout=30)
"""


def test_released_client_starts_warm_and_waits_until_the_pod_is_handed_over(shared_cluster, source_of):
    old = {"PYTHONPATH": str(source_of("4260d089") / "operator")}
    sandboxes = released.a_home(shared_cluster.objects, "released-client")
    program = shared_cluster.operator("now")
    try:
        program.restart()
        warm = Pool(sandboxes.objects, sandboxes.namespace, start="OnClaim").full().pods()
        arguments = [shared_cluster.cluster.kubeconfig, sandboxes.namespace, SMALL["image"]]

        subprocess.run([sys.executable, "-c", WARM_START, *arguments], env=os.environ | old, check=True, timeout=60)

        assert [pod["metadata"]["name"] for pod in pods_of(sandboxes)] == list(warm)
    finally:
        program.kill()


READ_AND_DELETE = """
import sys
from sandberth import Client
with Client(kubeconfig=sys.argv[1], namespace=sys.argv[2]) as client:
    client.get("box", keep_alive=3600).wait(timeout=30)
    with client.sandbox(image="busybox:1.36", cpu="100m", memory="64Mi", memory_limit="1Gi"):
        pass
"""


@pytest.mark.soak
@pytest.mark.parametrize("crds", ["old", "new"])
def test_held_memory_disturbs_neither_the_crds_nor_the_operator_nor_the_client_of_the_release_before_it(
    upgrade_cluster, source_of, tmp_path, crds
):
    cluster = upgrade_cluster.cluster
    objects = upgrade_cluster.objects
    source = source_of("5b85ea0d")
    old = {"PYTHONPATH": str(source / "operator")}
    if crds == "old":
        run_kubectl(cluster, "apply", "-k", str(source / "crds"))
    now = upgrade_cluster.operator("now")
    then = upgrade_cluster.operator("then", **old)
    reporter = reporter_program(cluster, tmp_path, "--usage", "requests")
    sandboxes = released.a_home(objects, "held")

    def status_writes_during_reports():
        since = upgrade_cluster.audit.position()
        for _ in range(6):
            released.report_usage(objects, released.NODE, millicores=10, memory_bytes=2**28)
            time.sleep(0.5)
        return upgrade_cluster.audit.count(since)["update", "sandboxes/status"]

    def assert_both_clients_work():
        for environment in (old, {}):
            command = [sys.executable, "-c", READ_AND_DELETE, cluster.kubeconfig, sandboxes.namespace]
            result = subprocess.run(command, env=os.environ | environment, capture_output=True, timeout=60, check=False)
            assert (result.returncode, result.stderr) == (0, b"")
        wait_for(lambda: sandboxes.phases() == {"Running": 1}, what="the clients' Sandboxes are gone")

    with ExitStack() as stack:
        for program in (now, then, reporter):
            stack.callback(program.kill)
        now.restart()
        sandboxes.apply(placement=released.on(released.NODE), resources=SMALL["resources"] | {"memoryLimit": "1Gi"})
        sandboxes.has_phase("Running")
        reporter.start()
        released.node_is_seen_as(objects, sandboxes=1, unconfirmed=0)
        reporter.kill()
        held = "256Mi" if crds == "new" else None

        assert status_writes_during_reports() == 1
        assert sandboxes.status().get("heldMemory") == held
        assert_both_clients_work()

        upgrade_cluster.crash(now)
        then.restart()
        assert_both_clients_work()
        assert status_writes_during_reports() == 0
        lost = sandboxes.pod()["metadata"]["uid"]
        sandboxes.delete_pod()
        sandboxes.has_new_pod(lost)
        assert sandboxes.has_phase("Running").get("heldMemory") == held
        assert "cannot be read" not in then.log.read_text()


def test_operator_runs_without_the_pool_crd_and_enables_pools_once_the_manifests_are_upgraded(
    upgrade_cluster, source_of
):
    source = source_of("02feb29")
    run_kubectl(upgrade_cluster.cluster, "delete", "crd", "sandboxpools.sandberth.dev")
    run_kubectl(upgrade_cluster.cluster, "apply", "-k", str(source / "manifests/overlays/local"))
    program = upgrade_cluster.operator("now")
    try:
        program.restart()
        sandboxes = released.a_home(upgrade_cluster.objects, "without-pools")
        sandboxes.apply("cold")
        sandboxes.has_phase("Running", "cold")
        assert program.has_logged("Warm pools are off")

        services.install(upgrade_cluster.cluster)
        pool = Pool(upgrade_cluster.objects, sandboxes.namespace).full()
        pool.patch(ready=2)
        pool.full()
        sandboxes.apply()

        assert sandboxes.has_phase("Running")["placement"]["pool"] == "pool"
    finally:
        program.kill()


CLOSED = {"image": "busybox:1.36", "cpu": "100m", "memory": "64Mi", "network": "Isolated"}
TWO_SIZES = {"image": "busybox:1.36", "cpu": "100m", "memory": "64Mi", "memory_limit": "1Gi"}
GVISOR = {"image": "busybox:1.36", "cpu": "100m", "memory": "64Mi", "runtime_class_name": "gvisor"}
SETUID = {"image": "busybox:1.36", "cpu": "100m", "memory": "64Mi", "allow_privilege_escalation": True}


def test_network_isolated_sandbox_is_refused_with_upgrade_advice_if_the_installed_manifests_are_outdated(
    upgrade_cluster, source_of
):
    cluster = upgrade_cluster.cluster
    old = source_of("77b0173")
    run_kubectl(cluster, "apply", "-k", str(old / "manifests/overlays/local"))
    sandboxes = released.a_home(upgrade_cluster.objects, "closed")
    program = upgrade_cluster.operator("now")

    def creation_error(name="box", fields=CLOSED):
        try:
            client.create(name=name, **fields)
        except InvalidSandbox as error:
            return str(error)
        return ""

    with Client(kubeconfig=cluster.kubeconfig, namespace="closed") as client, ExitStack() as stack:
        stack.callback(program.kill)
        program.restart()
        sandboxes.apply("open")
        sandboxes.has_phase("Running", "open")
        assert "spec.network: the cluster's CRDs do not know this field; upgrade" in creation_error()
        assert "spec.resources.memoryLimit: the cluster's CRDs do not" in creation_error("sized", TWO_SIZES)
        assert "spec.runtimeClassName: the cluster's CRDs do not" in creation_error("gvisor", GVISOR)
        assert "spec.allowPrivilegeEscalation: the cluster's CRDs do not" in creation_error("setuid", SETUID)
        assert not creation_error("no-setuid", SETUID | {"allow_privilege_escalation": False})

        run_kubectl(cluster, "apply", "-k", str(ROOT / "crds"))
        wait_for(lambda: "admission policies do not know this field; upgrade" in creation_error())
        assert "spec.resources.memoryLimit: the cluster's admission policies" in creation_error("sized", TWO_SIZES)
        assert "spec.runtimeClassName: the cluster's admission policies" in creation_error("gvisor", GVISOR)
        assert "spec.allowPrivilegeEscalation: the cluster's admission policies" in creation_error("setuid", SETUID)

        run_kubectl(cluster, "apply", "-f", str(ROOT / "manifests/base/admission-sandboxes.yaml"))
        wait_for(lambda: not creation_error())
        sandboxes.has_reason("Placed", "NetworkPolicyMissing")
        with pytest.raises(SandboxNotPlaced, match="apply the RBAC of this version"):
            client.get("box").wait(timeout=0.5)
        assert sandboxes.pod() is None

        # With outdated RBAC, the operator cannot see that the namespace requires isolation, and tries to create a Pod
        # without it. Sandberth's admission policy must reject that Pod.
        minimum = {"metadata": {"labels": {names.MINIMUM_NETWORK_LABEL: "Isolated"}}}
        upgrade_cluster.objects.patch("Namespace", "closed", minimum)
        sandboxes.apply("unaware")
        assert (
            "upgrade the operator and its RBAC"
            in sandboxes.has_reason("Placed", "RefusedByPolicy", "unaware")["message"]
        )

        services.install(cluster)
        for name in ("box", "unaware"):
            sandboxes.has_phase("Running", name, 40)
            assert sandboxes.pod(name)["metadata"]["labels"][names.NETWORK_LABEL] == "Isolated"


def test_client_raises_if_the_operator_is_too_old_to_isolate_the_network_of_a_sandbox(shared_cluster, source_of):
    program = shared_cluster.operator("then", PYTHONPATH=str(source_of("77b0173") / "operator"))
    sandboxes = released.a_home(shared_cluster.objects, "closed")
    with Client(kubeconfig=shared_cluster.cluster.kubeconfig, namespace="closed") as client, ExitStack() as stack:
        stack.callback(program.kill)
        program.restart()

        with pytest.raises(InvalidSandbox, match="the operator does not know this field; upgrade"):
            client.create(name="box", **CLOSED).wait(timeout=20)
        with pytest.raises(InvalidSandbox, match="memoryLimit: the operator does not know this field"):
            client.create(name="sized", **TWO_SIZES).wait(timeout=20)
        assert sandboxes.pod() is None

        sandboxes.apply("from-yaml", network="Isolated")
        sandboxes.has_phase("Running", "from-yaml")
        with pytest.raises(InvalidSandbox, match="its Pod is open"):
            client.get("from-yaml").exec(["true"])


def test_new_fields_are_never_silently_ignored_during_or_after_an_upgrade_of_the_operator(shared_cluster, source_of):
    old = shared_cluster.operator("then", PYTHONPATH=str(source_of("77b0173") / "operator"))
    new = shared_cluster.operator("now")
    objects = shared_cluster.objects
    objects.create(
        {"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": "gvisor"}, "handler": "runsc"}
    )
    sandboxes = released.a_home(objects, "runtime")
    other = released.a_home(objects, "annotated")
    template = SMALL | {"runtimeClassName": "gvisor"}
    annotations = {names.REQUIRES_RUNTIME_CLASS_ANNOTATION: "true"}
    with Client(kubeconfig=shared_cluster.cluster.kubeconfig, namespace="runtime") as client, ExitStack() as stack:
        stack.callback(old.kill)
        stack.callback(new.kill)
        old.restart()

        # The old operator refuses the annotated pool, but fills the other one with Pods that lack the runtime.
        annotated = Pool(objects, other.namespace, template, metadata={"annotations": annotations})
        wait_for(lambda: names.REQUIRES_RUNTIME_CLASS_ANNOTATION in annotated.status().get("message", ""))
        assert annotated.pods() == {}
        Pool(objects, sandboxes.namespace, template, ready=2).full()
        with pytest.raises(InvalidSandbox, match="runtimeClassName: the operator does not know this field"):
            client.create(name="box", **GVISOR).wait(timeout=20)
        with pytest.raises(InvalidSandbox, match="allowPrivilegeEscalation: the operator does not know this field"):
            client.create(name="setuid", **SETUID).wait(timeout=20)
        assert pods_of(sandboxes) == []
        sandboxes.apply("from-yaml", runtimeClassName="gvisor")
        sandboxes.has_phase("Running", "from-yaml")
        with pytest.raises(InvalidSandbox, match="its Pod has the node's default runtime"):
            client.get("from-yaml").exec(["true"])

        shared_cluster.crash(old)
        new.restart()

        assert settled_pod(sandboxes)["spec"]["runtimeClassName"] == "gvisor"
        assert settled_pod(sandboxes, "setuid")["spec"]["containers"][0]["securityContext"]["allowPrivilegeEscalation"]
        assert [pod["spec"]["runtimeClassName"] for pod in annotated.full().pods().values()] == ["gvisor"]


def test_old_and_current_cli_can_both_set_and_show_flags_with_either_operator_release(shared_cluster, source_of):
    old = {"PYTHONPATH": str(source_of("77b0173") / "operator")}
    old_configmap = (source_of("77b0173") / "manifests/base/configmaps.yaml").read_text()
    alpha = "best-of-k-alpha"
    values = iter(range(1, 100))

    def flags(environment, *arguments):
        command = [
            sys.executable,
            "-m",
            "sandberth",
            "flags",
            *arguments,
            "--kubeconfig",
            shared_cluster.cluster.kubeconfig,
        ]
        return subprocess.check_output(command, env=os.environ | environment, text=True)

    def shown(environment):
        return {flag["key"]: flag["value"] for flag in json.loads(flags(environment, "-o", "json"))["flags"]}

    for program in (shared_cluster.operator("now"), shared_cluster.operator("then", **old)):
        try:
            program.restart()
            for setter in (old, {}):
                value = str(next(values))
                flags(setter, "set", f"{alpha}={value}")
                wait_for(lambda: f'key="{alpha}",value="{value}"' in program.metrics(), 30)  # noqa: B023
            invalid = {"data": {alpha: f"not {value}"}}
            shared_cluster.objects.patch("ConfigMap", names.FLAGS_CONFIGMAP, invalid, names.NAMESPACE)
            expected = installed() | {alpha: value}
            known_to_old = {key: each for key, each in expected.items() if f" {key}: " in old_configmap}
            wait_for(lambda: (shown(old), shown({})) == (known_to_old, expected), 60, "the last good value")  # noqa: B023
            shared_cluster.crash(program)
        finally:
            program.kill()
