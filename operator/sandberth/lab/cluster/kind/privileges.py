"""Makes kind call the wrapper script host/docker on machines that do not allow privileged containers."""

import os
from collections.abc import Mapping
from pathlib import Path

from sandberth.lab.cluster.kind.docker import Docker, DockerError
from sandberth.lab.cluster.kind.state import KindState

_WRAPPER = Path(__file__).parent / "host" / "docker"
_PROXIES = ("http_proxy", "https_proxy", "no_proxy", "ftp_proxy", "all_proxy")


def kind_environment(
    docker: Docker, state: KindState, network: str, commands: Path, environment: Mapping[str, str] = os.environ
) -> dict[str, str]:
    """Return kind's environment. If the docker wrapper is needed, it is copied to `commands` and put on PATH."""
    # kind passes the host's proxy variables to its nodes. Remove them if the nodes must not connect outside.
    wanted = {key: value for key, value in environment.items() if not (state.closed and key.lower() in _PROXIES)}
    wanted |= {"KIND_EXPERIMENTAL_PROVIDER": "docker", "KIND_EXPERIMENTAL_DOCKER_NETWORK": network}
    if privileged_works(docker, state.image):
        return wanted
    commands.mkdir(parents=True, exist_ok=True)
    wrapper = commands / "docker"
    wrapper.write_bytes(_WRAPPER.read_bytes())
    wrapper.chmod(0o755)
    return wanted | {"PATH": f"{commands}:{environment.get('PATH', '')}", "REAL_DOCKER": str(docker.program)}


def privileged_works(docker: Docker, image: str) -> bool:
    """Return whether Docker can start a privileged container, by starting one."""
    try:
        docker.run("run", "--rm", "--privileged", "--network=none", "--entrypoint=true", image)
    except DockerError as error:
        if "caps" in str(error):  # runc reports "unable to apply caps" if privileged containers are not allowed.
            return False
        raise
    return True
