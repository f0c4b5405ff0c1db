"""Builds a substitute for the official Python image: Debian with conda-forge's Python, as Debian's own is too old."""

import asyncio
import hashlib
import importlib.util
import shutil
import tempfile
from pathlib import Path

lazy from rattler import VirtualPackage, exceptions, install, solve

from sandberth.lab.cluster.errors import ClusterError
from sandberth.lab.cluster.kind.debian import ensure_debian, image_name
from sandberth.lab.cluster.kind.docker import Docker
from sandberth.lab.cluster.packages import CHANNEL
from sandberth.lab.cluster.places import cache_directory
from sandberth.lab.cluster.progress import Progress

PYTHON_VERSION = "3.15"
_DEBIAN_PACKAGES = ("ca-certificates",)
# In /usr/local, Python's own libraries would replace Debian's for every program.
_PREFIX = "/opt/python"
# COPY keeps the modes, and under a strict umask only root could run Python.
# Docker stores each file that chmod touches a second time, even if its mode stays.
_DOCKERFILE = f"""\
ARG BASE
FROM ${{BASE}}
COPY python {_PREFIX}
RUN find {_PREFIX} ! -type l ! -perm -o+r -exec chmod a+rX {{}} + \\
 && for program in python python3 pip pip3; do ln -s {_PREFIX}/bin/$program /usr/local/bin/; done
"""
_UNNEEDED = ("conda-meta", "include", "share")  # conda-meta also records this machine's paths and mirror.
_SECONDS = 600


def ensure_python_base(docker: Docker, progress: Progress) -> str:
    """Return the name of a Debian image with Python and pip, building it if it is missing. Raises ClusterError."""
    inputs = "\n".join([image_name("debian", _DEBIAN_PACKAGES), PYTHON_VERSION, _DOCKERFILE, *_UNNEEDED])
    name = f"sandberth-bed/python:{hashlib.sha256(inputs.encode()).hexdigest()[:16]}"
    if docker.has_image(name):
        return name
    if importlib.util.find_spec("rattler") is None:
        raise ClusterError("downloading Python needs py-rattler: pip install '.[cluster]'")
    debian = ensure_debian(docker, "debian", _DEBIAN_PACKAGES, progress)
    with (
        progress.step(f"adding Python {PYTHON_VERSION} from {CHANNEL} (once)"),
        tempfile.TemporaryDirectory(dir=cache_directory(), prefix=".python-") as folder,
    ):
        context = Path(folder)
        _download_python(context / "python")
        (context / "Dockerfile").write_text(_DOCKERFILE)
        docker.run("build", "--tag", name, "--build-arg", f"BASE={debian}", folder)
    return name


def _download_python(folder: Path) -> None:
    try:
        asyncio.run(_install(folder))
    except TimeoutError as error:
        raise ClusterError(f"downloading Python from {CHANNEL} took over {_SECONDS} s") from error
    except (exceptions.GatewayError, exceptions.SolverError, exceptions.InstallerError) as error:
        raise ClusterError(
            f"Python cannot be downloaded from {CHANNEL}: check the network, HTTPS_PROXY and SSL_CERT_FILE ({error})"
        ) from error
    for each in _UNNEEDED:
        shutil.rmtree(folder / each)


async def _install(folder: Path) -> None:
    async with asyncio.timeout(_SECONDS):
        wanted = [f"python {PYTHON_VERSION}.*", "pip"]
        records = await solve([CHANNEL], wanted, virtual_packages=VirtualPackage.detect())
        await install(records, folder, alternative_target_prefix=_PREFIX, show_progress=False)
