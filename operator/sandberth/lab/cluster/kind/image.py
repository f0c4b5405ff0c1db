"""Builds Sandberth's container image from a checkout.

Neither an image registry nor a package index has to be within reach of a container: the wheels are downloaded on this
machine, with its own pip settings, and the pip steps of the Dockerfile install from those files.
"""

import hashlib
import platform
import re
import shutil
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

from sandberth import __version__
from sandberth.lab.cluster.errors import ClusterError
from sandberth.lab.cluster.kind.docker import Docker, DockerError
from sandberth.lab.cluster.kind.pulling import pull_or_build
from sandberth.lab.cluster.kind.pythonbase import PYTHON_VERSION, ensure_python_base
from sandberth.lab.cluster.places import cache_directory, locked
from sandberth.lab.cluster.progress import Progress

DEFAULT_TAG = "sandberth:dev"
OFFICIAL_BASE = f"python:{PYTHON_VERSION}-slim"
_CHECKOUT = Path(__file__).parents[5]
# To install packages from local wheels instead of a package index, `fill_context` replaces the first of these two
# Dockerfile snippets with the second.
_FROM_INDEX = "ARG PIP_INDEX_URL\n"
_FROM_WHEELS = "COPY wheels /wheels\nENV PIP_NO_INDEX=1 PIP_FIND_LINKS=/wheels\n"
_TAIL_LINES = 15
_GLIBC_MINORS = range(36, 4, -1)  # Accept wheels built for glibc 2.36, which Debian 12 has, or for any older glibc.


def build_image(docker: Docker, progress: Progress, tag: str = DEFAULT_TAG, base: str | None = None) -> str:
    """Build Sandberth's image and return its ID (sha256:...). Raises ClusterError on failure or outside a checkout.

    If `base` is None, use the official Python image if it can be pulled, and otherwise a self-built Debian image.
    """
    if not (_CHECKOUT / "Dockerfile").is_file():
        raise ClusterError("the image is built from a checkout of Sandberth, and this is an installed package")
    base = base or ensure_base(docker, progress)
    wheels = _ensure_wheels(progress)
    before = _identity(docker, tag) if docker.has_image(tag) else None
    with (
        progress.step(f"building the image {tag}"),
        tempfile.TemporaryDirectory(dir=cache_directory(), prefix=".image-") as folder,
    ):
        context = Path(folder)
        fill_context(context, wheels)
        arguments = {"BASE": base, "VERSION": __version__, "REVISION": _revision()}
        options = [word for key, value in arguments.items() for word in ("--build-arg", f"{key}={value}")]
        docker.run("build", "--tag", tag, *options, str(context))
    identity = _identity(docker, tag)
    if before is not None:
        remove_if_untagged(docker, before)
    return identity


def remove_if_untagged(docker: Docker, identity: str) -> None:
    """Remove an image that has no tag and no container. `docker rmi` alone would also remove one with a single tag."""
    with suppress(DockerError):
        if docker.run("image", "inspect", "--format", "{{len .RepoTags}}", identity).strip() == "0":
            docker.run("rmi", identity)


def wheel_platforms(machine: str) -> list[str]:
    """Return the platforms whose wheels run on Debian 12 on this architecture, the newest first."""
    tags = [f"manylinux_2_{minor}_{machine}" for minor in _GLIBC_MINORS]
    return [*tags, f"manylinux2014_{machine}", f"manylinux2010_{machine}", f"manylinux1_{machine}", f"linux_{machine}"]


def _identity(docker: Docker, image: str) -> str:
    return docker.run("image", "inspect", "--format", "{{.Id}}", image).strip()


def ensure_base(docker: Docker, progress: Progress) -> str:
    """Return the name of the image to build on, pulled or built now if it is missing. Raises ClusterError."""
    return pull_or_build(docker, OFFICIAL_BASE, lambda: ensure_python_base(docker, progress), progress)


def _requirements() -> str:
    """Return the Dockerfile's pinned packages: Sandberth's dependencies, and Zig, which compiles `launcher/`."""
    (zig,) = re.findall(
        r"^ziglang==.*?# via", (_CHECKOUT / "hack/pins/constraints.txt").read_text(), re.MULTILINE | re.DOTALL
    )
    return f"{(_CHECKOUT / 'hack/pins/constraints-image.txt').read_text()}\n{zig}\n"


def _ensure_wheels(progress: Progress) -> Path:
    """Return the cache folder with the image's wheels, downloading them if the pinned versions have changed."""
    requirements = _requirements()
    key = hashlib.sha256(f"{PYTHON_VERSION} {platform.machine()}\n{requirements}".encode()).hexdigest()[:16]
    wheels = cache_directory() / "image-wheels" / key
    with locked(wheels.with_name(f"{key}.lock")):
        if wheels.exists():
            return wheels
        with progress.step("downloading the image's dependencies"), tempfile.NamedTemporaryFile("w") as file:
            file.write(requirements)
            file.flush()
            unfinished = wheels.with_name(f".{key}")
            shutil.rmtree(unfinished, ignore_errors=True)
            argv = [sys.executable, "-m", "pip", "download", "--quiet", "--disable-pip-version-check"]
            argv += ["--no-deps", "--require-hashes", "--only-binary=:all:", "--python-version", PYTHON_VERSION]
            argv += [f"--platform={each}" for each in wheel_platforms(platform.machine())]
            argv += ["--dest", str(unfinished), "--requirement", file.name]
            done = subprocess.run(argv, capture_output=True, text=True, check=False)
            if done.returncode != 0:
                for line in done.stderr.splitlines()[-_TAIL_LINES:]:
                    progress.say(f"  {line}")
                raise ClusterError("downloading the image's dependencies failed")
            unfinished.rename(wheels)
    return wheels


def fill_context(context: Path, wheels: Path) -> None:
    """Copy the checkout and the wheels into a build context, with a Dockerfile that needs no package index."""
    ignored = shutil.ignore_patterns("__pycache__")
    for folder in ("operator/sandberth", "crds", "manifests"):
        shutil.copytree(_CHECKOUT / folder, context / folder, ignore=ignored)
    (context / "hack/pins").mkdir(parents=True)
    for file in ("hack/pins/constraints.txt", "hack/pins/constraints-image.txt"):
        shutil.copy(_CHECKOUT / file, context / file)
    shutil.copytree(wheels, context / "wheels")
    (context / "Dockerfile").write_text((_CHECKOUT / "Dockerfile").read_text().replace(_FROM_INDEX, _FROM_WHEELS))
    (context / ".dockerignore").write_text(f"{(_CHECKOUT / '.dockerignore').read_text()}\n!wheels\n")


def _revision() -> str:
    """Return the checkout's commit, with "-dirty" if it has changes, or "unknown" without git."""
    argv = ["git", "-C", str(_CHECKOUT), "describe", "--always", "--dirty", "--abbrev=40", "--exclude=*"]
    done = subprocess.run(argv, capture_output=True, text=True, check=False) if shutil.which("git") else None
    return done.stdout.strip() if done is not None and done.returncode == 0 else "unknown"
