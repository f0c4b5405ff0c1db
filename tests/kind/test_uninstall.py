"""Uninstalling Sandberth as documented, installing the Helm chart, and installing again from the manual.

Each test continues with the cluster that the previous one left, but also runs on its own.
"""

import os
import re
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from sandberth.cluster.kind.deploy import deploy
from sandberth.cluster.kind.loading import full_name, holds
from sandberth.cluster.kind.privileges import kind_environment
from sandberth.cluster.kind.state import KindState
from sandberth.cluster.places import KIND_STATE_FILE
from sandberth.cluster.programs import ensure_programs
from sandberth.cluster.progress import QuietProgress
from sandberth.kube import names
from tests.helm import CHART, RELEASE, Helm
from tests.kind.bed import IMAGE, KindBed, Object, a_sandbox, new_namespace
from tests.kind.installation import PROGRAMS, REPORTER, flags_in_force, is_ready, pods_of, report_of, roll_out
from tests.kind.plainbuild import BUILDKIT, client_with_buildkit, copy_checkout, options_for_this_machine

pytestmark = pytest.mark.alone

ROOT = Path(__file__).parents[2]
OVERLAY = ROOT / "manifests/overlays/kind"
SECONDS = 360
BOXES = [f"box-{number}" for number in range(4)]
VALUES: dict[str, Any] = {
    "image": {"tag": "dev", "pullPolicy": "Never"},
    "reporter": {"kubelet": {"tls": "certificate"}},
}
WAIT = ("--wait", "--timeout=4m")
ACCOUNTING = "sandbox-placement-optimistic-resource-accounting"


def documented_commands(heading: str) -> list[list[str]]:
    """Return the commands under a heading of docs/install.md, with the kind overlay in place of the reader's."""
    text = (ROOT / "docs/install.md").read_text()
    _, _, section = text.partition(f"\n## {heading}\n")
    lines = re.findall(r"^    (kubectl .*)$", section.partition("\n## ")[0], re.MULTILINE)
    paths = {"sandberth": str(OVERLAY), "crds": str(ROOT / "crds")}
    return [[paths.get(word, word) for word in shlex.split(line, comments=True)[1:]] for line in lines]


def objects(bed: KindBed, *options: str) -> list[str] | None:
    """Return the kind and name of every object, except Events and objects that are named after a node.

    Returns None if kubectl fails, which happens when a resource type has just been removed.
    """
    known = bed.kubectl("api-resources", "--verbs=list", "--output=name", check=False)
    listed = ",".join(kind for kind in known.stdout.split() if not kind.startswith("events"))
    found = bed.kubectl("get", listed, "--all-namespaces", "--output=name", *options, check=False)
    if known.returncode or found.returncode:
        return None
    return [each for each in found.stdout.split() if bed.cluster.cluster not in each]


def left(bed: KindBed) -> list[str]:
    """Return the remaining objects that have Sandberth's name or label."""
    everything, marked = objects(bed), objects(bed, "--selector=app.kubernetes.io/part-of=sandberth")
    if everything is None or marked is None:
        return ["unknown"]
    return [each for each in everything if "sandberth" in each] + marked


def aggregated(bed: KindBed, role: str) -> list[Object]:
    """Return the rules for Sandberth's resources that were aggregated into a built-in ClusterRole."""
    with bed.api() as api:
        rules: list[Object] = api.get(f"/apis/rbac.authorization.k8s.io/v1/clusterroles/{role}")["rules"]
    return [rule for rule in rules if names.GROUP in rule.get("apiGroups", ())]


@pytest.fixture(scope="module")
def removed(bed: KindBed) -> Iterator[str]:
    """A cluster from which Sandberth was removed while Sandboxes ran; returns their namespace."""
    commands = documented_commands("Remove")
    assert len(commands) == 3
    with new_namespace(bed) as namespace:
        run(bed, namespace, *BOXES)
        assert left(bed) != []
        try:
            for command in commands:
                bed.kubectl(*command, timeout_seconds=SECONDS)
            yield namespace
        finally:
            deploy(bed.cluster, QuietProgress(), build=False)


def run(bed: KindBed, namespace: str, *boxes: str) -> None:
    """Apply Sandboxes and wait until they run."""
    bed.apply([a_sandbox(box, memory="16Mi") for box in boxes], namespace)
    for box in boxes:
        bed.wait_for_phase(box, namespace=namespace, seconds=120)


def test_documented_uninstall_removes_everything(bed: KindBed, removed: str) -> None:
    bed.wait(lambda: bed.get("Namespace", names.NAMESPACE) is None, "the namespace is gone", SECONDS)
    bed.wait(lambda: not left(bed), "nothing of it is left")
    assert bed.kubectl("api-resources", f"--api-group={names.GROUP}", "--output=name").stdout == ""
    bed.wait(lambda: not bed.list("Pod", removed), "the Pods are gone")
    for role in ("view", "edit", "admin"):
        bed.wait(lambda role=role: not aggregated(bed, role), f"{role} is as it was")


def test_helm_release_places_sandboxes_survives_an_upgrade_and_uninstalls_cleanly(
    bed: KindBed, namespace: str, removed: str, tmp_path: Path
) -> None:
    helm = Helm(tmp_path, bed.cluster.kubeconfig)
    upgrade = ("upgrade", RELEASE, str(CHART))

    helm.with_values(("install", *upgrade[1:]), VALUES, "--create-namespace", *WAIT)
    roll_out(bed, *PROGRAMS)
    bed.apply(a_sandbox(), namespace)
    bed.wait_for_phase("box", namespace=namespace, seconds=120)
    bed.wait(lambda: is_ready(bed.get(names.SANDBOX_KIND, "box", namespace) or {}), "it is Ready", 60, namespace)
    placed = (bed.get(names.SANDBOX_KIND, "box", namespace) or {})["status"]
    bed.wait(lambda: all(report_of(bed, node).sequence for node in bed.workers), "every node is reported")

    reporters = {pod["metadata"]["uid"] for pod in pods_of(bed, REPORTER)}
    helm.with_values(upgrade, {**VALUES, "flags": {"best-of-k-alpha": 35}, "crds": {"keep": False}}, *WAIT)
    now = bed.get(names.SANDBOX_KIND, "box", namespace)
    assert now is not None
    assert now["status"] == placed
    assert {pod["metadata"]["uid"] for pod in pods_of(bed, REPORTER)} == reporters
    bed.apply(a_sandbox("next"), namespace)
    placement = bed.wait_for_phase("next", namespace=namespace, seconds=120)["status"]["placement"]
    assert placement["flags"]["alpha"] == 35

    bed.kubectl("delete", "sandboxes.sandberth.dev", "--all", "--namespace", namespace)
    bed.wait(lambda: not bed.list("Pod", namespace), "the Pods go with their Sandboxes", SECONDS)
    helm("uninstall", RELEASE, "--namespace", names.NAMESPACE, *WAIT)
    bed.kubectl("delete", "namespace", names.NAMESPACE, timeout_seconds=SECONDS)
    bed.wait(lambda: not left(bed), "nothing of the release is left")


@pytest.fixture
def clone(bed: KindBed, tmp_path: Path) -> Iterator[Path]:
    """A clean copy of the checkout. Afterwards the image tag is restored for the other tests."""
    copy_checkout(tmp_path / "clone")
    saved = f"{IMAGE}-saved"
    bed.docker.run("tag", IMAGE, saved)
    yield tmp_path / "clone"
    bed.docker.succeeds("rmi", IMAGE)
    bed.docker.run("tag", saved, IMAGE)
    bed.docker.run("rmi", saved)


def commands_for_your_own_cluster(cluster: str) -> list[list[str]]:
    """Return the three commands with which docs/install.md installs Sandberth in a kind cluster."""
    pattern = r"^    (docker build .*)\n    (kind load .*)\n    (kubectl apply .*)$"
    (lines,) = re.findall(pattern, (ROOT / "docs/install.md").read_text(), re.MULTILINE)
    return [shlex.split(line.replace("YOURS", cluster), comments=True) for line in lines]


def output_of(argv: list[str], folder: Path, environment: dict[str, str]) -> str:
    """Run a command that must succeed, and return everything that it prints."""
    done = subprocess.run(argv, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.mark.timeout(900)  # The build downloads and installs every dependency.
def test_documented_install_commands_run_sandboxes_and_a_patch_toggles_a_flag(
    bed: KindBed, removed: str, clone: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    build, load, apply = commands_for_your_own_cluster(bed.cluster.cluster)
    patch = re.findall(rf"^kubectl .* patch .*{ACCOUNTING}.*$", (ROOT / "README.md").read_text(), re.MULTILINE)[0]
    options = options_for_this_machine(bed.docker, tmp_path_factory.mktemp("base"))
    kind = ensure_programs(["kind"], QuietProgress())["kind"]
    state = KindState.read(bed.cluster.directory / KIND_STATE_FILE)
    for_kind = kind_environment(bed.docker, state, bed.cluster.cluster, tmp_path_factory.mktemp("kind-path"))
    bed.wait(lambda: not left(bed), "the cluster is without Sandberth", SECONDS)

    log = output_of([client_with_buildkit(), *build[1:], "--no-cache", *options], clone, os.environ | BUILDKIT)
    output_of([str(kind), *load[1:]], clone, for_kind)
    output_of([str(bed.cluster.kubectl), *apply[1:]], clone, os.environ | {"KUBECONFIG": str(bed.cluster.kubeconfig)})

    for package in ("kopf", "ziglang"):
        assert re.search(rf"^#\d+ .*Successfully installed .*\b{package}-", log, re.MULTILINE), log
    built = bed.docker.run("image", "inspect", "--format", "{{.Id}}", IMAGE).strip()
    for node in (bed.control_plane, *bed.workers):
        assert holds(bed.on_node(node, "ctr", "--namespace=k8s.io", "images", "list").stdout, full_name(IMAGE), built)
    roll_out(bed)
    run(bed, removed, *BOXES)
    assert flags_in_force(bed)[ACCOUNTING] == {"true"}
    for value in ("false", "true"):
        bed.kubectl(*shlex.split(patch.replace('"false"', f'"{value}"'), comments=True)[1:])
        bed.wait(lambda value=value: flags_in_force(bed).get(ACCOUNTING) == {value}, f"accounting is {value}")
