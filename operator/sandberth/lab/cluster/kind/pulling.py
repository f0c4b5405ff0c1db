"""Pulls images into this machine's Docker. A pull has no time limit, because a slow link is not an error."""

from collections.abc import Callable

from sandberth.lab.cluster.errors import ClusterError
from sandberth.lab.cluster.kind.docker import Docker, DockerError
from sandberth.lab.cluster.progress import Progress


def pull(docker: Docker, name: str, progress: Progress) -> str:
    """Pull an image unless Docker already has it, and return its name. Raises DockerError."""
    if not docker.has_image(name):
        with progress.step(f"pulling {name.partition('@')[0]}"):
            docker.run("pull", name)
    return name


def pull_or_build(docker: Docker, name: str, build: Callable[[], str], progress: Progress) -> str:
    """Return `name` if Docker has or can pull that image. If not, call `build` and return the substitute's name.

    Raises ClusterError with both causes if neither works.
    """
    try:
        return pull(docker, name, progress)
    except DockerError as pull_error:
        progress.say(f"{pull_error}; using a self-built image instead")
        try:
            return build()
        except ClusterError as build_error:
            raise ClusterError(f"{pull_error}; building a substitute failed too: {build_error}") from build_error
