"""A cluster's own kubectl, run as the administrator."""

import subprocess
from pathlib import Path
from typing import Protocol

from sandberth.cluster.errors import ClusterError


class KubectlCluster(Protocol):
    """What kubectl needs to know of a cluster."""

    @property
    def kubectl(self) -> Path:
        """The program."""

    @property
    def kubeconfig(self) -> Path:
        """The administrator's kubeconfig, which alone decides which server kubectl uses."""


def run_kubectl(cluster: KubectlCluster, *arguments: str, text: str = "") -> str:
    """Return what kubectl prints, `text` being its standard input. Raises ClusterError with its first error message."""
    command = [str(cluster.kubectl), "--kubeconfig", str(cluster.kubeconfig), *arguments]
    answer = subprocess.run(command, capture_output=True, text=True, check=False, input=text)
    if answer.returncode != 0:
        problem = (answer.stderr.strip().splitlines() or ["no error message"])[0]
        raise ClusterError(f"kubectl {arguments[0]} failed: {problem}")
    return answer.stdout
