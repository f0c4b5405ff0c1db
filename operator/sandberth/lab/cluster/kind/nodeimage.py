"""Chooses the node image of a kind cluster: the official one if it can be pulled and run, or else our own."""

import re

from sandberth.lab.cluster.errors import ClusterError
from sandberth.lab.cluster.kind.docker import Docker
from sandberth.lab.cluster.kind.pulling import pull, pull_or_build
from sandberth.lab.cluster.progress import Progress
lazy from sandberth.lab.cluster.kind.nodebuilder import ensure_own_image  # Sandberth's own image lacks it.

AUTO = "auto"
OWN = "own"
# The default node image of the pinned kind version.
REGISTRY_IMAGE = "kindest/node:v1.37.0@sha256:a1ed56cfb0e7b93589bdf97c8cd566405a265939e3620fc4f5de89adff580ae5"
_LAST_MINOR_WITH_CGROUP_V1 = 34
_CGROUP_V1 = f"Docker uses cgroup v1, which kind's node images after Kubernetes 1.{_LAST_MINOR_WITH_CGROUP_V1} refuse"
_CGROUP_ADVICE = (
    f"switch Docker's host to cgroup v2, or use --node-image kindest/node:v1.{_LAST_MINOR_WITH_CGROUP_V1}.0"
)


def ensure_node_image(docker: Docker, wanted: str, progress: Progress) -> str:
    """Return the name of the image for the nodes, pulled or built now if it is missing.

    `wanted` is AUTO, OWN, or the name of an image. Raises ClusterError.
    """
    if _needs_cgroup_v2(REGISTRY_IMAGE if wanted == AUTO else wanted) and docker.info("CgroupVersion") == "1":
        if wanted != AUTO:
            raise ClusterError(f"{_CGROUP_V1}; {_CGROUP_ADVICE}")
        progress.say(f"{_CGROUP_V1}; using a self-built image instead")
        try:
            return ensure_own_image(docker, progress)
        except ClusterError as error:
            raise ClusterError(f"{_CGROUP_V1}, and building a substitute failed: {error}; {_CGROUP_ADVICE}") from error
    if wanted == AUTO:
        return pull_or_build(docker, REGISTRY_IMAGE, lambda: ensure_own_image(docker, progress), progress)
    if wanted == OWN:
        return ensure_own_image(docker, progress)
    return pull(docker, wanted, progress)


def _needs_cgroup_v2(image: str) -> bool:
    version = re.search(r":v1\.(\d+)", image)
    return is_official(image) and version is not None and int(version[1]) > _LAST_MINOR_WITH_CGROUP_V1


def is_official(image: str) -> bool:
    """Return whether the name refers to kind's official node image, in any version."""
    return image.removeprefix("docker.io/").startswith(("kindest/node:", "kindest/node@"))
