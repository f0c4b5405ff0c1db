"""Chooses the node image of a kind cluster: the official one if it can be pulled, or else a self-built one."""

from sandberth.lab.cluster.kind.docker import Docker
from sandberth.lab.cluster.kind.pulling import pull, pull_or_build
from sandberth.lab.cluster.progress import Progress

AUTO, OWN = "auto", "own"
# The default node image of the pinned kind version.
REGISTRY_IMAGE = "kindest/node:v1.37.0@sha256:a1ed56cfb0e7b93589bdf97c8cd566405a265939e3620fc4f5de89adff580ae5"


def ensure_node_image(docker: Docker, wanted: str, progress: Progress) -> str:
    """Return the name of the image for the nodes, pulled or built now if it is missing.

    `wanted` is AUTO, OWN, or the name of an image. Raises ClusterError.
    """
    # Import `nodebuilder` only when it is needed, because Sandberth's container image does not include that module.
    from sandberth.lab.cluster.kind.nodebuilder import ensure_own_image  # noqa: PLC0415

    if wanted == AUTO:
        return pull_or_build(docker, REGISTRY_IMAGE, lambda: ensure_own_image(docker, progress), progress)
    if wanted == OWN:
        return ensure_own_image(docker, progress)
    return pull(docker, wanted, progress)


def is_official(image: str) -> bool:
    """Return whether the name refers to kind's official node image, in any version."""
    return image.removeprefix("docker.io/").startswith(("kindest/node:", "kindest/node@"))
