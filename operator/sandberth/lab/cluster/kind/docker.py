"""Finds and runs the Docker CLI, with one-line errors."""

import os
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import IO, Any

from sandberth.lab.cluster.errors import ClusterError

_ANSWER_SECONDS = 10.0


class DockerError(ClusterError):
    """Docker rejected a command."""


class Docker:
    """A Docker CLI with a reachable daemon; see `find_docker`."""

    def __init__(self, program: Path) -> None:
        self.program = program

    def run(
        self,
        *arguments: str,
        text: str | None = None,
        stdin: IO[bytes] | int = subprocess.DEVNULL,
        timeout_seconds: float | None = None,
    ) -> str:
        """Run a docker command and return its output. Raises DockerError with the last line of its error message."""
        argv = [str(self.program), *arguments]
        source: dict[str, Any] = {"stdin": stdin} if text is None else {"input": text.encode()}
        try:
            answer = subprocess.run(argv, **source, capture_output=True, check=False, timeout=timeout_seconds)
        except subprocess.TimeoutExpired as error:
            raise DockerError(f"docker {arguments[0]} did not respond within {timeout_seconds:.0f} s") from error
        output: str = answer.stdout.decode(errors="replace")
        if answer.returncode != 0:
            raise DockerError(
                f"docker {' '.join(arguments[:2])} failed: {_error_line(answer.stderr) or output.strip()}"
            )
        return output

    def succeeds(self, *arguments: str) -> bool:
        try:
            self.run(*arguments)
        except DockerError:
            return False
        return True

    def has_image(self, name: str) -> bool:
        """Return whether Docker has this image locally, without pulling it."""
        return self.succeeds("image", "inspect", name)

    def info(self, field: str) -> str:
        """Return a field of `docker info`. It describes the daemon's host, which may be a virtual machine."""
        return self.run("info", "--format", "{{." + field + "}}").strip()

    def lines(self, *arguments: str) -> list[str]:
        return self.run(*arguments).split("\n")[:-1]


def find_docker(environment: Mapping[str, str] = os.environ) -> Docker:
    """Return a working Docker. Raises ClusterError that says what to install or to start."""
    found = shutil.which("docker", path=environment.get("PATH"))
    if found is None:
        raise ClusterError(
            "--provider kind needs Docker, and there is no docker on PATH: install it (on Debian and Ubuntu: "
            "apt-get install docker.io) and start it, or use --provider local"
        )
    docker = Docker(Path(found))
    try:
        docker.run("version", "--format", "{{.Server.Version}}", timeout_seconds=_ANSWER_SECONDS)
    except DockerError as error:
        raise ClusterError(
            f"Docker is installed but its daemon does not respond ({error}): start it (systemctl start docker, or "
            "service docker start) and check your permissions, or use --provider local"
        ) from error
    if docker.run("--version").startswith("podman"):
        raise ClusterError("--provider kind needs Docker, and this docker is Podman: use --provider local")
    return docker


def _error_line(stderr: bytes) -> str:
    """Return the last line of Docker's error output, ignoring hints to run `docker --help`."""
    lines = [line.strip() for line in stderr.decode(errors="replace").splitlines()]
    errors = [line for line in lines if line and not line.startswith(("See 'docker", "Run 'docker"))]
    return errors[-1] if errors else ""
