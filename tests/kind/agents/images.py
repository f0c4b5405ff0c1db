"""Builds the images for the key proxy's tests: nginx, and Python with the official SDKs."""

import re
import shutil
import subprocess
import tempfile
from importlib.metadata import Distribution
from pathlib import Path

from sandberth.lab.cluster.kind.loading import load_images
from sandberth.lab.cluster.kind.pulling import pull_or_build
from sandberth.lab.cluster.places import cache_directory, locked
from sandberth.lab.cluster.progress import Progress
from tests.kind.busybox import BUSYBOX, load_busybox_images
from tests.kind.driver import IMAGE
from tests.support.frameworks import frameworks_python

SDKS = "sandberth-test-sdks:1"
_SELF_BUILT_NGINX = "sandberth-bed/nginx:1"
_ENVIRONMENTS = {"anthropic": "frameworks", "openai": "harbor"}  # These have pinned versions of the SDKs.


def load_nginx(cluster, official):
    """Give the workers the official image, or Debian's nginx on BusyBox if that is unreachable. Return its name."""
    with locked(cache_directory() / "nginx.lock"):
        name = pull_or_build(cluster.docker, official, lambda: _build_nginx(cluster), Progress(quiet=True))
        load_images(cluster.docker, cluster.workers, [name], Progress(quiet=True))
    return name


def _build_nginx(cluster):
    if cluster.docker.has_image(_SELF_BUILT_NGINX):
        return _SELF_BUILT_NGINX
    load_busybox_images(cluster)
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(["apt-get", "download", "nginx"], cwd=folder, check=True, capture_output=True)
        subprocess.run(["dpkg", "--extract", *Path(folder).glob("*.deb"), folder], check=True)
        program = Path(folder, "usr/sbin/nginx")
        libraries = re.findall(r"/\S+", subprocess.check_output(["ldd", program], text=True))
        for path in (*libraries, "/etc/ssl/certs/ca-certificates.crt"):
            _copy(path, Path(folder, f"root{path}"))
        _copy(program, Path(folder, "root/bin/nginx"))
        _build(cluster, _SELF_BUILT_NGINX, f"FROM {BUSYBOX}\nCOPY root /\nSTOPSIGNAL SIGQUIT\n", folder)
    return _SELF_BUILT_NGINX


def load_sdks(cluster):
    with locked(cache_directory() / "sdks.lock"), tempfile.TemporaryDirectory() as folder:
        for package, environment in _ENVIRONMENTS.items():
            (site,) = frameworks_python(environment).parents[1].glob("lib/python*/site-packages")
            _copy_with_requirements(package, site, Path(folder, package), set())
        copies = "".join(f"COPY {package} /sdks/{package}\n" for package in _ENVIRONMENTS)
        search_path = ":".join(f"/sdks/{package}" for package in _ENVIRONMENTS)
        _build(cluster, SDKS, f"FROM {IMAGE}\n{copies}ENV PYTHONPATH={search_path}\n", folder)
        load_images(cluster.docker, cluster.workers, [SDKS], Progress(quiet=True))


def _copy_with_requirements(package, site, target, copied):
    """Copy an installed package. One that is missing is required only on other platforms."""
    copied.add(package)
    for distribution in Distribution.discover(name=package, path=[str(site)]):
        for file in distribution.files:
            if ".." not in file.parts:
                _copy(site / file, target / file)
        for requirement in distribution.requires or ():
            name = re.match(r"[\w.-]+", requirement)[0]
            if "extra" not in requirement.partition(";")[2] and name not in copied:
                _copy_with_requirements(name, site, target, copied)


def _copy(source, target):
    target.parent.mkdir(parents=True, exist_ok=True)
    shutil.copy2(source, target)


def _build(cluster, name, dockerfile, folder):
    Path(folder, "Dockerfile").write_text(dockerfile)
    cluster.docker.run("build", "--network=none", "--tag", name, folder)
