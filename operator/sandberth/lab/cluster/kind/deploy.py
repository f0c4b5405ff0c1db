"""Deploys Sandberth to a kind cluster as users do: loads the image and applies the manifests."""

from dataclasses import dataclass
from typing import Any

import yaml

from sandberth.kube import names
from sandberth.kube.assets import assets_directory
from sandberth.lab.cluster.errors import ClusterError
from sandberth.lab.cluster.kind.cluster import KindCluster
from sandberth.lab.cluster.kind.image import DEFAULT_TAG, build_image
from sandberth.lab.cluster.kubectl import ensure_flags_configmap, run_kubectl
from sandberth.lab.cluster.polling import wait_until
from sandberth.lab.cluster.progress import Progress
from sandberth.lab.cluster.reported import unreported_nodes

OVERLAY = "manifests/overlays/kind"
GATEWAY_OVERLAY = "manifests/overlays/kind-gateway"
SAMPLES = "manifests/examples/kind/samples.yaml"
_IMAGE_ANNOTATION = f"{names.PREFIX}image-id"
_PROGRAMS = ("Deployment", "DaemonSet")
_READY_SECONDS = 120.0


@dataclass(frozen=True, slots=True)
class Sample:
    name: str
    phase: str
    node: str


def deploy(cluster: KindCluster, progress: Progress, *, build: bool = True, gateway: bool = False) -> None:
    """Build and load Sandberth's image, apply the kind overlay, and wait until every node has a report.

    A gateway that is already installed gets the new image too, even without `gateway`. Raises ClusterError.
    """
    if build:
        build_image(cluster.docker, progress)
    elif not cluster.docker.has_image(DEFAULT_TAG):
        raise ClusterError(f"Docker has no image {DEFAULT_TAG}; leave out --no-build, or build it first")
    cluster.load([DEFAULT_TAG], progress)
    identity = cluster.docker.run("image", "inspect", "--format", "{{.Id}}", DEFAULT_TAG).strip()
    with progress.step("installing Sandberth"):
        overlay = GATEWAY_OVERLAY if gateway or _has_gateway(cluster) else OVERLAY
        programs = apply_overlay(cluster, overlay, identity)
        ensure_flags_configmap(cluster)
        for program in programs:
            timeout = f"--timeout={_READY_SECONDS:.0f}s"
            run_kubectl(cluster, "--namespace", names.NAMESPACE, "rollout", "status", program, timeout)
        wait_until_reported(cluster)


def _has_gateway(cluster: KindCluster) -> bool:
    query = ("get", "deployment", names.GATEWAY, "--ignore-not-found", "--output=name")
    return bool(run_kubectl(cluster, "--namespace", names.NAMESPACE, *query).strip())


def apply_overlay(cluster: KindCluster, overlay: str, image_identity: str) -> list[str]:
    """Apply an overlay and return its workloads, such as "deployment/sandberth-operator".

    The image's tag never changes, so an annotation with the image ID triggers the rollout of a new build.
    """
    objects = list(yaml.safe_load_all(run_kubectl(cluster, "kustomize", str(assets_directory() / overlay))))
    programs = [each for each in objects if each["kind"] in _PROGRAMS]
    for program in programs:
        metadata = program["spec"]["template"].setdefault("metadata", {})
        metadata.setdefault("annotations", {})[_IMAGE_ANNOTATION] = image_identity
    definitions = [each for each in objects if each["kind"] == "CustomResourceDefinition"]
    run_kubectl(cluster, "apply", "--filename=-", text=yaml.safe_dump_all(definitions))
    established = [f"customresourcedefinition/{each['metadata']['name']}" for each in definitions]
    run_kubectl(cluster, "wait", "--for=condition=Established", "--timeout=30s", *established)
    run_kubectl(cluster, "apply", "--filename=-", text=yaml.safe_dump_all(objects))
    return [f"{each['kind'].lower()}/{each['metadata']['name']}" for each in programs]


def wait_until_reported(cluster: KindCluster) -> None:
    """Return when each Node has a NodeCapacity with a report of the current Node. Raises ClusterError on timeout."""
    with cluster.api() as api:
        if not wait_until(lambda: not unreported_nodes(api), _READY_SECONDS):
            late = ", ".join(unreported_nodes(api)[:3])
            raise ClusterError(f"no report for {late}; see the pods in {names.NAMESPACE}")


def apply_samples(cluster: KindCluster, progress: Progress) -> list[Sample]:
    """Apply the sample Sandboxes and return them once they all run. Raises ClusterError."""
    file = assets_directory() / SAMPLES
    wanted = [each["metadata"]["name"] for each in yaml.safe_load_all(file.read_text())]
    with progress.step(f"starting {len(wanted)} sample Sandboxes"), cluster.api() as api:
        run_kubectl(cluster, "apply", "--namespace=default", "--filename", str(file))

        def samples() -> list[Sample]:
            items = api.get(f"/apis/{names.API_VERSION}/namespaces/default/{names.SANDBOXES}")["items"]
            return [_sample(each) for each in items if each["metadata"]["name"] in wanted]

        if not wait_until(lambda: all(each.phase == names.Phase.RUNNING for each in samples()), _READY_SECONDS):
            late = ", ".join(f"{each.name} is {each.phase}" for each in samples() if each.phase != names.Phase.RUNNING)
            raise ClusterError(f"not all sample Sandboxes run: {late}; see kubectl describe sandbox")
        return samples()


def _sample(sandbox: dict[str, Any]) -> Sample:
    status = sandbox.get("status", {})
    return Sample(sandbox["metadata"]["name"], status.get("phase", "new"), status.get("nodeName", ""))
