"""Adds gVisor to a node of a kind cluster, and gives the cluster a RuntimeClass that leads there."""

import os

from sandberth.lab.cluster.progress import Progress
from tests.kind.driver import ClusterDriver
from tests.long.gvisor.programs import ensure_gvisor

RUNTIME_CLASS = "gvisor"
UNDER_GVISOR = os.environ.get("SANDBERTH_TEST_GVISOR") == "1"
# Adds the runtime class to the spec of a Sandbox with `image`, or of a Pod, if the tests run under gVisor.
RUNTIME = {"runtimeClassName": RUNTIME_CLASS} if UNDER_GVISOR else {}
_CONFIG = "/etc/containerd/config.toml"
_RUNSC_CONFIG = "/etc/containerd/runsc.toml"
_INSTALLED = "/etc/containerd/gvisor-version"
_HANDLER = f"""
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runsc]
  runtime_type = "io.containerd.runsc.v1"
  [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runsc.options]
    TypeUrl = "io.containerd.runsc.v1.options"
    ConfigPath = "{_RUNSC_CONFIG}"
"""


def add_gvisor(cluster: ClusterDriver, node: str, progress: Progress) -> None:
    """Install gVisor unless the node has this version. Its running Pods stay."""
    gvisor = ensure_gvisor(progress)

    def run(*command: str) -> str:
        return cluster.on_node(node, *command, check=False).stdout

    def write(path: str, text: str) -> None:
        cluster.docker.run("exec", "--interactive", node, "tee", path, text=text)

    if run("cat", _INSTALLED) != gvisor.name:
        cluster.docker.run("cp", f"{gvisor}/.", f"{node}:/usr/local/bin/")
        config = run("cat", _CONFIG)
        # runsc must use the same cgroup driver as runc and the kubelet.
        uses_systemd = "true" if "SystemdCgroup = true" in config else "false"
        write(_RUNSC_CONFIG, f'[runsc_config]\n  systemd-cgroup = "{uses_systemd}"\n')
        if "runtimes.runsc" not in config:
            write(_CONFIG, config + _HANDLER)
        cluster.on_node(node, "systemctl", "restart", "containerd")
        cluster.wait(lambda: "Server:" in run("ctr", "version"), f"containerd runs again on {node}")
        write(_INSTALLED, gvisor.name)
    cluster.kubectl("label", "node", node, f"runtime={RUNTIME_CLASS}", "--overwrite")
    cluster.apply(
        {
            "apiVersion": "node.k8s.io/v1",
            "kind": "RuntimeClass",
            "metadata": {"name": RUNTIME_CLASS},
            "handler": "runsc",
            "scheduling": {"nodeSelector": {"runtime": RUNTIME_CLASS}},
        }
    )
