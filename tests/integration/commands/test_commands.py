"""Tests the CLI on a real API server, as an administrator, as an unprivileged user and as a kubectl plugin."""

import json
import os
import re
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from sandberth.kube import names
from sandberth.lab.cluster.local import LocalCluster, service_account_kubeconfig
from tests.integration.conftest import Kubectl
from tests.integration.support.applying import an_image_spec
from tests.integration.support.cli import Command, command_of
from tests.integration.support.harness import Objects, OperatorProgram, wait_for
from tests.integration.support.sandboxes import Sandboxes, simulate

pytestmark = pytest.mark.integration


@pytest.fixture
def sandberth(cluster: LocalCluster, operator: OperatorProgram) -> Command:
    """Run `sandberth` as the cluster administrator, while the operator is running."""
    return command_of(cluster.kubeconfig)


@pytest.fixture
def nobody(cluster: LocalCluster, namespace: str, tmp_path: Path) -> Command:
    """Run `sandberth` as a service account that has no permissions."""
    kubeconfig = tmp_path / "nobody.kubeconfig"
    service_account_kubeconfig(cluster, namespace, "default", kubeconfig)
    return command_of(kubeconfig)


@pytest.fixture
def sandboxes(objects: Objects, operator: OperatorProgram, namespace: str) -> Sandboxes:
    """Three Sandboxes: one is running, one has failed, and one fits on no node."""
    sandboxes = Sandboxes(objects, namespace)
    sandboxes.apply("runs", metadata={"name": "runs", "namespace": namespace, "labels": {"app": "agent"}})
    sandboxes.apply("fails", annotations=simulate(exit="3"))
    sandboxes.apply("waits", an_image_spec("1", "900Gi"))
    sandboxes.has_phase("Running", "runs")
    sandboxes.has_phase("Failed", "fails")
    sandboxes.has_reason("Placed", "NoEligibleNode", "waits")
    return sandboxes


@pytest.mark.smoke
def test_list_command_shows_sandboxes_with_reasons_and_filters_by_phase_label_and_node(
    sandberth: Command, sandboxes: Sandboxes, namespace: str
) -> None:
    table = sandberth("list", "-n", namespace)
    document = json.loads(sandberth("list", "-n", namespace, "-o", "json", "--phase", "failed").stdout)
    by_label = sandberth("list", "-A", "-l", "app=agent", "-o", "name")
    on_node = sandberth("list", "-n", namespace, "--node", sandboxes.status("runs")["nodeName"], "-o", "name")

    rows = {line.split()[0]: line.split() for line in table.stdout.splitlines()}
    assert rows["NAME"] == [
        *("NAME", "PHASE", "NODE", "READY", "CPU", "MEMORY", "AGE", "REASON"),
        *("EXIT", "CODE", "OOM", "KILLED"),  # Only a finished Sandbox brings these.
    ]
    assert (rows["runs"][1], rows["runs"][3], rows["runs"][7]) == ("Running", "True", "PodReady")
    assert (rows["fails"][1], rows["fails"][7], rows["fails"][8].isdigit()) == ("Failed", "Failed", True)
    assert (rows["waits"][1], rows["waits"][2], rows["waits"][7]) == ("Pending", "-", "NoEligibleNode")
    assert (document["kind"], [item["metadata"]["name"] for item in document["items"]]) == ("List", ["fails"])
    assert by_label.stdout == "sandbox.sandberth.dev/runs\n"
    assert "sandbox.sandberth.dev/runs" in on_node.stdout
    assert "waits" not in on_node.stdout


def test_list_command_names_the_namespace_when_no_sandbox_matches(
    sandberth: Command, sandboxes: Sandboxes, namespace: str
) -> None:
    result = sandberth("list", "-n", namespace, "--phase", "Terminating")

    assert (result.returncode, result.stdout) == (0, "")
    assert f"there are no Sandboxes that match in namespace {namespace}" in result.stderr


@pytest.mark.smoke
def test_wait_command_succeeds_for_a_ready_sandbox_and_otherwise_says_why_it_failed(
    sandberth: Command, sandboxes: Sandboxes, namespace: str
) -> None:
    ready = sandberth("wait", "runs", "sandbox.sandberth.dev/runs", "-n", namespace)
    failed = sandberth("wait", "runs", "fails", "--for", "finished", "-n", namespace, "--timeout", "24h")
    late = sandberth("wait", "waits", "-n", namespace, "--timeout", "3s")
    missing = sandberth("wait", "nowhere", "-n", namespace)

    assert (ready.returncode, ready.stdout) == (0, "sandbox.sandberth.dev/runs is ready\n")
    assert failed.returncode == late.returncode == missing.returncode == 1
    assert "fails is finished, without success: Failed: exit code 3" in failed.stderr
    assert "not ready within 3 s: sandbox.sandberth.dev/waits is Pending, NoEligibleNode: 0 of" in late.stderr
    assert "sandbox.sandberth.dev/nowhere does not exist" in missing.stderr
    assert {len(each.stderr.splitlines()) for each in (failed, late, missing)} == {1}


def test_wait_command_notices_sandboxes_deleted_while_it_waits(
    cluster: LocalCluster, sandboxes: Sandboxes, namespace: str
) -> None:
    command = [sys.executable, "-m", "sandberth", "wait", "--kubeconfig", str(cluster.kubeconfig), "-n", namespace]

    def waiting(*arguments: str, first_line: str) -> subprocess.Popen[str]:
        """Start `sandberth wait` and return after its first line of output, which shows that its watch has begun."""
        process = subprocess.Popen(
            [*command, *arguments], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, bufsize=1
        )
        assert process.stdout is not None
        assert process.stdout.readline() == f"sandbox.sandberth.dev/{first_line}\n"
        return process

    deleted = waiting("nowhere", "runs", "waits", "--for", "deleted", first_line="nowhere does not exist")
    running = waiting("runs", "waits", "--for", "running", first_line="runs is running")
    try:
        sandboxes.delete("waits")
        _, failure = running.communicate(timeout=30)
        assert deleted.stdout is not None
        first = deleted.stdout.readline()
        sandboxes.delete("runs")
        second, _ = deleted.communicate(timeout=30)
    finally:
        for process in (deleted, running):
            process.kill()
            process.communicate()

    assert (first, second) == tuple(f"sandbox.sandberth.dev/{name} is deleted\n" for name in ("waits", "runs"))
    assert deleted.returncode == 0
    assert failure == "sandberth: sandbox.sandberth.dev/waits was deleted meanwhile\n"
    assert running.returncode == 1


def test_cli_names_a_missing_permission_and_prints_a_kubectl_command_that_grants_it(
    nobody: Command, sandberth: Command, kubectl: Kubectl, sandboxes: Sandboxes, namespace: str
) -> None:
    refused = nobody("list", "-n", namespace)
    grant = re.search(r"`kubectl (create [^`]+)`", refused.stderr)
    assert grant is not None, refused.stderr

    kubectl(*shlex.split(grant[1]))
    granted = wait_for(lambda: [each for each in [nobody("list", "-n", namespace)] if each.returncode == 0], 60)[0]

    assert refused.returncode == 1
    assert f"may not list sandboxes.sandberth.dev in namespace {namespace}" in refused.stderr
    assert "runs" in granted.stdout
    assert "in the whole cluster" in nobody("list", "-A").stderr


@pytest.mark.usefixtures("operator")
def test_commands_that_need_a_container_say_that_simulated_nodes_run_nothing(
    cluster: LocalCluster, objects: Objects, namespace: str, tmp_path: Path
) -> None:
    sandboxes = Sandboxes(objects, namespace)
    sandboxes.apply("box")
    sandboxes.has_phase("Running", "box")
    commands = (
        ("run", "busybox", "true"),
        ("run", "--exec", "busybox", "true"),
        ("logs", "box"),
        ("logs", "--follow", "box"),
        ("exec", "box", "--", "true"),
        ("cp", "box:/etc/hosts", str(tmp_path)),
        ("port-forward", "box", ":80"),
    )

    for command, *arguments in commands:
        # These commands handle signals, so each needs a process of its own.
        argv = [sys.executable, "-m", "sandberth", command, "--kubeconfig", cluster.kubeconfig, "-n", namespace]
        result = subprocess.run([*argv, *arguments], capture_output=True, text=True, check=False, timeout=25)

        assert result.returncode != 0, command
        assert "Simulated nodes run nothing; `make kind`" in result.stderr, command


# --- doctor ---


def finding(result: subprocess.CompletedProcess[str], check: str) -> list[dict[str, Any]]:
    """Return the findings of one check from the JSON output of `sandberth doctor`."""
    return [each for each in json.loads(result.stdout)["findings"] if each["check"] == check]


def messages(result: subprocess.CompletedProcess[str], check: str) -> str:
    return "\n".join(each["message"] for each in finding(result, check))


def severities(result: subprocess.CompletedProcess[str], *checks: str) -> set[str]:
    return {each["severity"] for check in checks for each in finding(result, check)}


@pytest.mark.smoke
def test_doctor_reports_ok_for_an_unmodified_installation(sandberth: Command) -> None:
    result = sandberth("doctor", "-o", "json")

    assert severities(result, "kubernetes", "crds", "admission", "rights", "flags") == {"ok"}, result.stdout
    assert "sandberth-operator has all of its" in finding(result, "rights")[0]["message"]


def test_doctor_names_the_short_name_if_agent_sandbox_is_installed_too(sandberth: Command, kubectl: Kubectl) -> None:
    name = "sandboxes.agents.x-k8s.io"
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
    definition = {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": name},
        "spec": {
            "group": "agents.x-k8s.io",
            "names": {"kind": "Sandbox", "plural": "sandboxes"},
            "scope": "Namespaced",
            "versions": [version],
        },
    }
    kubectl("create", "-f", "-", input=json.dumps(definition))
    try:
        result = sandberth("doctor", "-o", "json")
    finally:
        kubectl("delete", "crd", name)

    (clash,) = [each for each in finding(result, "crds") if name in each["message"]]
    assert "kubectl get sb" in clash["fix"]


@pytest.mark.usefixtures("flags")
def test_doctor_reports_misconfigurations_and_suggests_a_fix(
    sandberth: Command, objects: Objects, kubectl: Kubectl, unique_name: str
) -> None:
    stray = f"{unique_name}-stray"
    objects.create({"apiVersion": names.API_VERSION, "kind": names.NODECAPACITY_KIND, "metadata": {"name": stray}})
    alpha = {"data": {"best-of-k-alpha": "lots"}}
    objects.patch("ConfigMap", names.FLAGS_CONFIGMAP, alpha, names.NAMESPACE)
    audit = {"spec": {"validationActions": ["Audit"]}}
    policy = ("patch", "validatingadmissionpolicybinding", "hostfeatures.sandberth.dev", "--type", "merge", "-p")
    kubectl(*policy, json.dumps(audit))
    try:
        result = sandberth("doctor", "-o", "json")
        table = sandberth("doctor")
    finally:
        kubectl(*policy, json.dumps({"spec": {"validationActions": ["Deny"]}}))
        objects.delete(names.NODECAPACITY_KIND, stray)

    assert result.returncode == table.returncode == 1
    flag = finding(result, "flags")[0]
    assert flag["severity"] == "error"
    assert "best-of-k-alpha=lots: must be a whole number" in flag["message"]
    assert flag["fix"].startswith("sandberth flags set best-of-k-alpha=VALUE")
    assert any(
        "policy hostfeatures.sandberth.dev does not deny" in each["message"] for each in finding(result, "admission")
    )
    assert any(re.search(rf"without a node: .*{stray}", each["message"]) for each in finding(result, "nodes"))
    assert "fix: sandberth flags set best-of-k-alpha=VALUE" in table.stdout


def test_doctor_skips_the_checks_that_a_user_may_not_run_until_the_user_gets_the_inspector_role(
    nobody: Command, kubectl: Kubectl, namespace: str, operator: OperatorProgram
) -> None:
    blind = nobody("doctor", "-o", "json")
    kubectl(
        *("create", "clusterrolebinding", namespace, "--clusterrole=sandberth-inspector"),
        f"--serviceaccount={namespace}:default",
    )
    try:
        seeing = wait_for(
            lambda: [
                each
                for each in [nobody("doctor", "-o", "json")]
                if "may not" not in each.stdout + each.stderr and '"skipped"' not in each.stdout
            ],
            60,
        )[0]
    finally:
        kubectl("delete", "clusterrolebinding", namespace)

    assert severities(blind, "crds", "admission", "rights", "nodes", "sandboxes", "flags") == {"skipped"}
    assert all("sandberth-inspector" in each["fix"] for each in finding(blind, "nodes"))
    assert severities(seeing, "crds", "admission", "rights") == {"ok"}


def test_version_command_shows_the_server_version_and_the_served_api_versions(sandberth: Command) -> None:
    versions = json.loads(sandberth("version", "-o", "json").stdout)

    assert versions["server"].startswith("v1.")
    assert versions["sandberth.dev"] == ["v1alpha1"]
    # The operator runs as a local process, so there is no Deployment to read a version from.
    assert versions["operator"] is None


# --- kubectl ---


@pytest.fixture
def plugin(cluster: LocalCluster, tmp_path: Path) -> Command:
    """Run kubectl with the Sandberth plugin on its PATH, as after an installation."""
    scripts = {
        "kubectl-sandberth": "from sandberth.cli import main as run",
        "kubectl_complete-sandberth": "from sandberth.cli.root import complete_for_kubectl as run",
    }
    for name, line in scripts.items():
        (tmp_path / name).write_text(f"#!{sys.executable}\n{line}\nrun()\n")
        (tmp_path / name).chmod(0o755)
    path = f"{tmp_path}{os.pathsep}{os.environ['PATH']}"

    def run(*arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [str(cluster.kubectl), *arguments],
            env={**os.environ, "PATH": path, "KUBECONFIG": str(cluster.kubeconfig)},
            capture_output=True,
            text=True,
            check=False,
            timeout=60,
        )

    return run


def test_cli_calls_itself_kubectl_sandberth_when_it_runs_as_a_kubectl_plugin(
    plugin: Command, sandboxes: Sandboxes, namespace: str
) -> None:
    listed = plugin("sandberth", "list", "-n", namespace, "-o", "name")
    wrong = plugin("sandberth", "list", "--zzz")
    usage = plugin("sandberth", "wait", "--help")

    assert "sandbox.sandberth.dev/runs" in listed.stdout.splitlines()
    assert (wrong.returncode, wrong.stderr) == (
        2,
        "sandberth: No such option: --zzz. See kubectl sandberth list --help.\n",
    )
    assert "Usage: kubectl sandberth wait" in usage.stdout


def test_kubectl_tab_completion_offers_feature_flag_values_for_the_sandberth_plugin(plugin: Command) -> None:
    result = plugin("__complete", "sandberth", "flags", "set", "best-of-k-sampler=")

    assert result.stdout.splitlines()[:2] == ["best-of-k-sampler=uniform", "best-of-k-sampler=deck"], result.stderr
    assert "ShellCompDirectiveNoFileComp" in result.stderr
