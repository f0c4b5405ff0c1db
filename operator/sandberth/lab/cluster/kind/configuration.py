"""Builds the configuration file for `kind create cluster`."""

import yaml

_MIN_NODE_BYTES = 2 * 2**30  # kubeadm asks for this much, and the control plane's Pods are limited to it too.


def kind_configuration(workers: int, host_memory_bytes: int) -> str:
    """Return the YAML for a control plane and workers that divide the host's memory among them.

    Each kubelet sees all of it, so Pods could otherwise exhaust the host while every node looks half empty.
    """
    share = max(host_memory_bytes // (workers + 1), _MIN_NODE_BYTES)
    reserved = {"memory": f"{max(0, host_memory_bytes - share) // 2**20}Mi"}
    # On cgroup v1 the first is the default already.
    kubelet = {"singleProcessOOMKill": True, "podPidsLimit": 4096, "systemReserved": reserved}
    cluster = {
        "kind": "Cluster",
        "apiVersion": "kind.x-k8s.io/v1alpha4",
        "nodes": [{"role": "control-plane"}, *({"role": "worker"} for _ in range(workers))],
        "kubeadmConfigPatches": [yaml.safe_dump({"kind": "KubeletConfiguration", **kubelet})],
    }
    return yaml.safe_dump(cluster, sort_keys=False)
