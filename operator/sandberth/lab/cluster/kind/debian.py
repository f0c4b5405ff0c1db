"""Builds Debian base images with debootstrap, from the mirror that this machine's apt uses.

All packages are installed in this step, so later Docker builds need no network. Images do not record the mirror.
"""

import hashlib
import os
import platform
import shutil
import subprocess
import tempfile
from pathlib import Path

from sandberth.lab.cluster.errors import ClusterError
from sandberth.lab.cluster.kind.docker import Docker
from sandberth.lab.cluster.places import cache_directory, locked
from sandberth.lab.cluster.progress import Progress

SUITE = "bookworm"
_SEARCH_PATH = "ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_UNNEEDED = ("var/cache/apt", "var/lib/apt/lists", "var/log", "usr/share/doc", "usr/share/man", "usr/share/locale")
_RECIPE = "2"  # Increase this number to force a rebuild of the Debian image when its list of packages has not changed.
_TAIL_LINES = 5


def image_name(subject: str, packages: tuple[str, ...]) -> str:
    """Return the name of the Debian image with these packages. Its tag is a hash of the build's inputs."""
    text = "\n".join([SUITE, platform.machine(), _RECIPE, *_UNNEEDED, *sorted(packages)])
    return f"sandberth-bed/{subject}:{hashlib.sha256(text.encode()).hexdigest()[:16]}"


def ensure_debian(docker: Docker, subject: str, packages: tuple[str, ...], progress: Progress) -> str:
    """Return the name of a Debian image with these packages, building it if it is missing. Raises ClusterError."""
    name = image_name(subject, packages)
    if docker.has_image(name):
        return name
    debootstrap = find_debootstrap()
    mirror = _mirror()
    with (
        progress.step(f"installing Debian with {len(packages)} packages for {subject} (debootstrap; once)"),
        # Take a lock, because concurrent image builds share one download folder.
        locked(cache_directory() / "debian.lock"),
    ):
        downloads = cache_directory() / "debian"
        downloads.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=cache_directory(), prefix=".debian-") as folder:
            root = Path(folder) / "root"
            log = cache_directory() / f"{subject}.debootstrap.log"
            argv = [debootstrap, "--variant=minbase", f"--cache-dir={downloads}", f"--include={','.join(packages)}"]
            with log.open("wb") as output:
                code = subprocess.run([*argv, SUITE, str(root), *mirror], stdout=output, stderr=output, check=False)
            if code.returncode != 0:
                for line in log.read_text(errors="replace").splitlines()[-_TAIL_LINES:]:
                    progress.say(f"  {line}")
                raise ClusterError(f"debootstrap failed; the whole output is in {log}")
            log.unlink()
            _clean(root)
            archive = ["tar", "-C", str(root), "--numeric-owner", "-c", "."]
            with subprocess.Popen(archive, stdout=subprocess.PIPE) as tar:
                assert tar.stdout is not None  # noqa: S101  (a pipe was asked for)
                docker.run("import", "--change", _SEARCH_PATH, "--change", 'CMD ["bash"]', "-", name, stdin=tar.stdout)
    return name


def find_debootstrap() -> str:
    """Return the path of debootstrap. Raises ClusterError if it is missing or the user is not root."""
    if os.geteuid() != 0:
        raise ClusterError("building a Debian image (debootstrap) needs root")
    found = shutil.which("debootstrap", path=f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin")
    if found is None:
        raise ClusterError("building a Debian image needs debootstrap: apt-get install debootstrap")
    return found


def _mirror() -> list[str]:
    """Return this machine's apt mirror for the suite, or nothing to use debootstrap's default."""
    found = subprocess.run(
        ["apt-get", "indextargets", "--format", "$(REPO_URI)", f"Codename: {SUITE}"],
        capture_output=True,
        text=True,
        check=False,
    )
    return found.stdout.split()[:1]


def _clean(root: Path) -> None:
    """Remove what a container does not need, and every trace of this machine and its mirror."""
    for each in _UNNEEDED:
        for entry in (root / each).glob("*"):
            shutil.rmtree(entry) if entry.is_dir() and not entry.is_symlink() else entry.unlink()
    for file in ("etc/apt/sources.list", "etc/resolv.conf", "etc/hostname"):
        (root / file).write_text("")
