"""A cluster like the tutorial's, on which an administrator and the members of teams follow docs/teams.md."""

import json
import os
import re
import shutil
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

import yaml

from sandberth.lab.cluster import controlplane, running, services
from sandberth.lab.cluster.local import LocalCluster
from sandberth.lab.cluster.state import Kubelets
from tests.integration.support.harness import Objects
from tests.support import documents

ROOT = Path(__file__).parents[3]
PAGE = ROOT / documents.TEAMS_PAGE
EXAMPLE = "manifests/examples/teams"

WARM_PODS = 10
TOLERATION = {"key": "dedicated", "operator": "Exists"}
SELECTOR = {"dedicated": "sandboxes"}
PLACEMENT = {"nodeSelector": SELECTOR, "tolerations": [TOLERATION]}
IMAGE = "python:3.12-slim"
SIZE = {"cpu": "1", "memory": "512Mi", "memoryLimit": "4Gi", "ephemeralStorage": "5Gi"}

BETA_VERSIONS = (34, 35)
BETA_FLAGS = [
    "--feature-gates=MutatingAdmissionPolicy=true",
    "--runtime-config=admissionregistration.k8s.io/v1beta1=true",
]


def minor_version(cluster_directory):
    program = controlplane.ClusterFolder(cluster_directory).programs / "kube-apiserver"
    output = subprocess.check_output([program, "--version"], text=True, timeout=60)
    return int(re.search(r"v1\.(\d+)", output)[1])


def arguments_with_mutating_policies(program, folder, ports, *, audit):
    flags = controlplane.arguments(program, folder, ports, audit=audit)
    if program == "kube-apiserver" and minor_version(folder.directory) in BETA_VERSIONS:
        return flags + BETA_FLAGS
    return flags


class User:
    """Runs commands with a kubeconfig, in a folder."""

    def __init__(self, cluster, folder, kubeconfig):
        self.cluster = cluster
        self.folder = folder
        self.kubeconfig = kubeconfig

    def run(self, script, body=None, *, check=True):
        path = f"{self.cluster.kubectl.parent}:{sys.prefix}/bin:{os.environ['PATH']}"
        result = subprocess.run(
            ["bash", "-eo", "pipefail", "-c", script],
            cwd=self.folder,
            env=os.environ | {"PATH": path, "KUBECONFIG": str(self.kubeconfig)},
            input=json.dumps(body),
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        assert not check or result.returncode == 0, f"{script}\n{result.stderr}"
        return result

    def dry_run(self, body):
        return self.run("kubectl create --dry-run=server -o json -f -", body, check=False)


class Administrator(User):
    """Its folder has a copy of the example."""

    def __init__(self, cluster, folder):
        super().__init__(cluster, folder, cluster.kubeconfig)
        shutil.copytree(ROOT / EXAMPLE, folder / EXAMPLE)
        self.objects = Objects(cluster, folder / "discovery.json")

    def member(self, name, team="team-a"):
        """Return a user who has only the rights of the team's group, and has not chosen a namespace."""
        config = yaml.safe_load(self.kubeconfig.read_text())
        config["users"][0]["user"] |= {"as": name, "as-groups": [team]}
        kubeconfig = self.folder / f"{name}.kubeconfig"
        kubeconfig.write_text(json.dumps(config))
        return User(self.cluster, self.folder, kubeconfig)

    def start(self, sandbox):
        """Create a Sandbox, and return the name of its Pod once it is ready."""
        namespace = sandbox["metadata"]["namespace"]
        name = sandbox["metadata"]["name"]
        self.run(f"kubectl apply -f - && kubectl wait --for=condition=Ready sandbox/{name} -n {namespace}", sandbox)
        return self.objects.get("Sandbox", name, namespace)["status"]["podName"]

    def running(self, team):
        return self.objects.list("Sandbox", team, field_selector="status.phase=Running")

    def warm_pods(self, team):
        pods = self.objects.list("Pod", team, label_selector="sandberth.dev/warm")
        return {pod["metadata"]["name"] for pod in pods}

    def pool_is_full(self, team):
        pool = self.objects.get("SandboxPool", "agents", team)
        reasons = {each["reason"] for each in pool["status"]["conditions"]}
        return "Full" in reasons and len(self.warm_pods(team)) == WARM_PODS


def a_sandbox(name, team="team-a", **fields):
    return {
        "apiVersion": "sandberth.dev/v1alpha1",
        "kind": "Sandbox",
        "metadata": {"name": name, "namespace": team},
        "spec": {"image": IMAGE, "command": ["sleep", "3600"], "resources": SIZE, **fields},
    }


def a_pod(namespace, resources=None, **fields):
    container = {"name": "main", "image": IMAGE, "resources": resources}
    metadata = {"name": "pod", "namespace": namespace}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"containers": [container], **fields}}


@contextmanager
def administrator_of_a_new_cluster(folder):
    name = f"teams-{os.getpid()}"
    try:
        with mock.patch.object(running, "arguments", arguments_with_mutating_policies):
            cluster = LocalCluster.up(name, kubelets=Kubelets.BUILTIN, audit=False)
        services.install(cluster)
        # A restart discovers the CRDs at once. Otherwise the page may wait five minutes for its quota.
        cluster.stop_program("kube-controller-manager")
        cluster.start_program("kube-controller-manager")
        services.start_all(cluster, interval="20s", usage="requests")
        yield Administrator(cluster, folder)
    finally:
        LocalCluster(name).down()
