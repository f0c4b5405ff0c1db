"""Renders the optional scheduler for a kind cluster that cannot pull images."""

import os
from pathlib import Path
from tempfile import TemporaryDirectory

import yaml

COMPONENTS = Path(__file__).parents[2] / "manifests/components"


def kube_scheduler_image(cluster):
    """Return the image of the cluster's own kube-scheduler, which only the control plane has."""
    pod = cluster.get("Pod", f"kube-scheduler-{cluster.control_plane}", "kube-system")
    return pod["spec"]["containers"][0]["image"]


def on_control_plane(cluster):
    return {"nodeSelector": {"kubernetes.io/hostname": cluster.control_plane}, "tolerations": [{"operator": "Exists"}]}


def scheduler_manifest(cluster, *further_components):
    with TemporaryDirectory() as folder:
        overlay = Path(folder).resolve()
        paths = [os.path.relpath(COMPONENTS / name, overlay) for name in ("scheduler", *further_components)]
        (overlay / "kustomization.yaml").write_text(yaml.safe_dump({"components": paths}))
        objects = list(yaml.safe_load_all(cluster.kubectl("kustomize", str(overlay)).stdout))
    (pod,) = [each["spec"]["template"]["spec"] for each in objects if each["kind"] == "Deployment"]
    pod["containers"][1]["image"] = kube_scheduler_image(cluster)
    for container in pod["containers"]:
        del container["resources"]["requests"]["cpu"]  # On a small host, the control plane's own Pods request it all.
    pod |= on_control_plane(cluster)
    return yaml.safe_dump_all(objects)
