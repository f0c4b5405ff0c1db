"""Runs a test cluster's kubectl with the administrator's credentials."""

import json
import subprocess

from sandberth.kube import names
from sandberth.kube.effectiveflags import empty_flags_configmap
from sandberth.lab.cluster.base import Cluster
from sandberth.lab.cluster.errors import ClusterError


def run_kubectl(cluster: Cluster, *arguments: str, text: str = "") -> str:
    """Run kubectl with `text` as standard input and return its output. Raises ClusterError if kubectl fails."""
    command = [str(cluster.kubectl), "--kubeconfig", str(cluster.kubeconfig), *arguments]
    answer = subprocess.run(command, capture_output=True, text=True, check=False, input=text)
    if answer.returncode != 0:
        problem = (answer.stderr.strip().splitlines() or ["no error message"])[0]
        raise ClusterError(f"kubectl {arguments[0]} failed: {problem}")
    return answer.stdout


def ensure_flags_configmap(cluster: Cluster) -> None:
    """Create `sandberth-flags` unless it exists, so that `kubectl patch` works at once. Raises ClusterError.

    Waiting for the operator would not do: one that already leads does not replace a deleted ConfigMap.
    """
    try:
        run_kubectl(cluster, "create", "--filename=-", text=json.dumps(empty_flags_configmap(names.NAMESPACE)))
    except ClusterError as error:
        if "AlreadyExists" not in str(error):
            raise
