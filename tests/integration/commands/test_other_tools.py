"""Tests pruning, and the manual's kustomizations and backup, with the real kubectl."""

import json
import os
import shlex
from itertools import pairwise
from pathlib import Path

import pytest

from sandberth.kube import names
from sandberth.kube.podbuilding import launcher
from sandberth.lab.cluster.local import service_account_kubeconfig
from tests.integration.conftest import temporary_namespace
from tests.integration.support.applying import CONTAINERS, a_sandbox, an_image_spec
from tests.integration.support.cli import run_command
from tests.integration.support.harness import wait_for
from tests.integration.support.pools import SMALL, Pool, settled_pod
from tests.integration.support.sandboxes import Sandboxes
from tests.support.documents import FENCE, commands
from tests.support.helm import ROOT, by_name, kustomize, labels

pytestmark = pytest.mark.integration

PAGE = ROOT / "docs/other-tools.md"
FLAG = "best-of-k-sample-size"


@pytest.fixture
def sandboxes(objects, operator, namespace):
    return Sandboxes(objects, namespace)


def write_example(page: Path, folder: Path) -> Path:
    """Write the blocks of a page that begin with `# FOLDER/FILE` into that folder, and return it."""
    folder.mkdir()
    checkout = os.path.relpath(ROOT, folder)
    for block in FENCE.finditer(page.read_text()):
        title, _, text = block["text"].partition("\n")
        if title.startswith(f"# {folder.name}/"):
            (folder / Path(title).name).write_text(text.replace("../path/to", checkout))
    return folder


@pytest.mark.parametrize("scope", ["--applyset=app", "--all"])
def test_unchanged_apply_prunes_no_cold_or_claimed_pod(sandboxes, kubectl, namespace, monkeypatch, scope):
    monkeypatch.setenv("KUBECTL_APPLYSET", "true")
    Pool(sandboxes.objects, namespace).full()
    # An ApplySet prunes only the kinds that it contains.
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "plain"}, "spec": {"containers": CONTAINERS}}
    manifests = json.dumps(pod) + a_sandbox(namespace, SMALL, "warm") + a_sandbox(namespace, an_image_spec(), "cold")
    apply = ["apply", "-n", namespace, "--prune", scope, "-f", "-"]
    if scope == "--all":
        apply.append("--prune-allowlist=core/v1/Pod")
    kubectl(*apply, input=manifests)
    sandboxes.has_phase("Running", "warm")
    sandboxes.has_phase("Running", "cold")

    output = kubectl(*apply, input=manifests).stdout
    sandboxes.objects.delete("Pod", "plain", namespace)

    assert "pruned" not in output
    assert sandboxes.message("Placed", "warm").startswith("warm start")


def test_documented_kustomization_starts_warm_with_its_tag_and_secret(sandboxes, kubectl, tmp_path, monkeypatch):
    write_example(PAGE, tmp_path / "agent")
    monkeypatch.chdir(tmp_path)

    for command in commands(PAGE, "Kustomize"):
        kubectl("-n", sandboxes.namespace, *shlex.split(command)[1:])

    status = sandboxes.has_phase("Running", "agent")
    (container,) = sandboxes.pod(status["podName"])["spec"]["containers"]
    (secret,) = sandboxes.objects.list("Secret", sandboxes.namespace)
    assert container["image"] == "python:3.12-slim"
    assert container["env"][0]["valueFrom"]["secretKeyRef"]["name"] == secret["metadata"]["name"]
    assert sandboxes.message("Placed", "agent").startswith("warm start")


@pytest.mark.smoke
@pytest.mark.parametrize("installed_in", [names.NAMESPACE, "elsewhere"])
def test_documented_overlay_sets_a_flag_in_the_configmap_that_the_operator_reads(tmp_path, installed_in):
    folder = write_example(ROOT / "docs/configuration.md", tmp_path / "sandberth")
    with (folder / "kustomization.yaml").open("a") as file:
        file.write(f"namespace: {installed_in}\n")

    built = kustomize(folder)

    configmap = by_name(built)[f"ConfigMap/{names.FLAGS_CONFIGMAP}"]
    assert configmap["metadata"]["namespace"] == installed_in
    assert configmap["data"] == {FLAG: "5"}
    assert labels(built)[f"ConfigMap/{names.FLAGS_CONFIGMAP}"] == {"app.kubernetes.io/part-of": "sandberth"}


@pytest.mark.parametrize("command", ["flags", "doctor"])
def test_command_names_a_generated_configmap_that_holds_a_flag(cluster, kubectl, tmp_path, command):
    generator = {"name": names.FLAGS_CONFIGMAP, "namespace": names.NAMESPACE, "literals": [f"{FLAG}=7"]}
    (tmp_path / "kustomization.yaml").write_text(json.dumps({"configMapGenerator": [generator]}))
    name = kubectl("apply", "-k", str(tmp_path), "-o", "jsonpath={.metadata.name}").stdout
    try:
        result = run_command(cluster.kubeconfig, command, "-o", "json")
    finally:
        kubectl("delete", "-k", str(tmp_path))

    assert f"ConfigMap {name} holds {FLAG}" in result.stdout + result.stderr
    assert "all values are valid" not in result.stdout


def test_flags_are_shown_and_checked_if_the_user_may_not_list_configmaps(cluster, kubectl, namespace, tmp_path):
    kubeconfig = tmp_path / "kubeconfig"
    service_account_kubeconfig(cluster, namespace, "default", kubeconfig)
    binding = ("rolebinding", namespace, "-n", names.NAMESPACE)
    kubectl("create", *binding, "--clusterrole=sandberth-inspector", f"--serviceaccount={namespace}:default")
    try:
        wait_for(lambda: run_command(kubeconfig, "flags").returncode == 0, what="the flags are shown")
        result = run_command(kubeconfig, "doctor", "-o", "json")
    finally:
        kubectl("delete", *binding)

    assert f"other ConfigMaps in {names.NAMESPACE} could not be listed" in result.stdout


def backed_up(kubectl, namespace):
    """Return the objects of a namespace that the manual's Velero commands select."""
    kinds = f"configmaps,networkpolicies,pods,sandboxpools,{names.SANDBOXES}.{names.GROUP}"
    found = []
    for command in commands(PAGE, "Backup and restore", "velero"):
        word_after = dict(pairwise(shlex.split(command)))
        if word_after.get("--include-namespaces", namespace) == namespace:
            listed = kubectl("get", kinds, "-n", namespace, "--selector", word_after["--selector"], "-o", "json")
            found += json.loads(listed.stdout)["items"]
    return found


@pytest.mark.smoke
def test_documented_backup_includes_the_flags(kubectl):
    assert f"ConfigMap/{names.FLAGS_CONFIGMAP}" in by_name(backed_up(kubectl, names.NAMESPACE))


def test_documented_backup_restores_a_pool_that_needs_the_launcher(sandboxes, objects, kubectl, namespace):
    Pool(objects, namespace, start="OnClaim").full()
    sandboxes.apply(command=["run"])
    settled_pod(sandboxes)
    # An existing launcher is never updated, so the backup can rely only on the label that every release sets.
    its_labels = objects.get("ConfigMap", launcher.CONFIGMAP, namespace)["metadata"]["labels"]
    assert its_labels == {"app.kubernetes.io/part-of": "sandberth"}

    with temporary_namespace(f"{namespace}-restored", objects) as restored:
        for body in backed_up(kubectl, namespace):
            metadata = {key: body["metadata"].get(key) for key in ("name", "labels", "annotations")}
            kubectl("apply", "-n", restored, "-f", "-", input=json.dumps(body | {"metadata": metadata}))

        kubectl("wait", "-n", restored, "--for=condition=Ready", "sandboxpool/pool", "sandbox/box")
        assert objects.get("ConfigMap", launcher.CONFIGMAP, restored)
