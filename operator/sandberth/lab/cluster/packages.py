"""Downloads prebuilt Kubernetes programs from conda-forge. Each package is pinned by its hash."""

import asyncio
import importlib.util
import os
import platform
import shutil
import sys
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

lazy from rattler import Channel
lazy from rattler.networking import Client, RetryMiddleware
lazy from rattler.package_streaming import download_and_extract

from sandberth.lab.cluster.errors import ClusterError
from sandberth.lab.cluster.places import locked, programs_directory
from sandberth.lab.cluster.progress import Progress

CHANNEL = "conda-forge"
KUBERNETES_VERSION = "v1.34.3"
_SECONDS = 600
_OTHER_WAY = "SANDBERTH_BUILD=all builds the programs with Go instead"


@dataclass(frozen=True, slots=True)
class Package:
    """A conda-forge package for linux-64, with its expected hash."""

    file: str
    sha256: str

    @property
    def directory(self) -> Path:
        """The cache folder of the unpacked package, which exists only once it is complete."""
        return programs_directory() / self.file.removesuffix(".conda").removesuffix(".tar.bz2")


_SERVER = Package(
    "kubernetes-server-1.34.3-h6950dcc_0.conda", "631a0431adb3dde7c9599b4dc0f8b8b2c53d2c7bb3b1dc558f66adef0024c907"
)
_NODE = Package(
    "kubernetes-node-1.34.3-h6950dcc_0.conda", "d1f62e267993e810823d9feecd9937b0295115d285a703e345630a9df4131c16"
)
_CLIENT = Package(
    "kubernetes-client-1.34.3-h6950dcc_0.conda", "1d64241b9bc5bd6513094543b98e19ce80918b9df392cee6e001aebaafadcc8e"
)
_ETCD = Package("etcd-3.4.16-ha8f183a_0.tar.bz2", "0ecaf7feef2caa0eb0d9f7fb5054c40a54d269167020ec870f8697617361e8a4")
_HELM = Package(
    "kubernetes-helm-4.2.0-h519d9b9_0.conda", "3ffe57d53a8e727ac8c896efad0c2cd334bda2aa9d79332a0b63beccbbff693b"
)
# runc needs a newer libseccomp than Debian has.
_RUNC_FILES = {
    "bin/runc": Package(
        "runc-1.4.1-hc050d84_0.conda", "6966bf948a415cb97c4858720245dfe7083d9ecbd3a5260671bb65f92c891250"
    ),
    "lib/libseccomp.so.2": Package(
        "libseccomp-2.6.0-hb03c661_0.conda", "5702c323cc6e1b9327f4f2aad32269301a4189944cdc847ee3ac9d6f96694d24"
    ),
}
PACKAGES = {
    "etcd": _ETCD,
    "kube-apiserver": _SERVER,
    "kube-controller-manager": _SERVER,
    "kube-scheduler": _SERVER,
    "kubectl": _CLIENT,
    "kubelet": _NODE,
    "kube-proxy": _NODE,
    "kubeadm": _NODE,
    "helm": _HELM,
}
# Disable WatchList, because its initial list would never end: the downloaded etcd sends no progress notifications.
_API_SERVER_FLAGS = ("--feature-gates=WatchList=false",)
# A new leader of a large cluster needs one too, and a current etcd would send it on request. Sending them all the time
# takes a sixth of a core, so smaller clusters go without.
_LARGE_ETCD_FLAGS = ("--experimental-watch-progress-notify-interval=250ms",)
_MIN_NODES_OF_A_LARGE_CLUSTER = 500


def package_flags(program: str, nodes: int) -> tuple[str, ...]:
    if program == "kube-apiserver":
        return _API_SERVER_FLAGS
    if program == "etcd" and nodes >= _MIN_NODES_OF_A_LARGE_CLUSTER:
        return _LARGE_ETCD_FLAGS
    return ()


def packages_fit() -> bool:
    """Return whether the packages run on this machine: they need an x86-64 Linux with glibc."""
    return sys.platform == "linux" and platform.machine() == "x86_64" and platform.libc_ver()[0] == "glibc"


def packaged(name: str) -> Path:
    """Return the path of a prebuilt program in the cache, whether or not it has been downloaded yet."""
    return PACKAGES[name].directory / "bin" / name


def is_packaged(program: Path) -> bool:
    """Return whether an executable, or the target of a symbolic link, comes from a conda-forge package."""
    return program.resolve() == packaged(program.name).resolve() if program.name in PACKAGES else False


def ensure_downloaded(names: Iterable[str], progress: Progress) -> dict[str, Path]:
    """Return the path of each named prebuilt program, downloading missing packages in parallel.

    Raises ClusterError, with advice for the user, if a download fails.
    """
    found = {name: packaged(name) for name in names}
    _ensure_unpacked([PACKAGES[name] for name in found], progress)
    return found


def runc_files() -> dict[str, Path]:
    """Return the files of a current runc in the cache, by their path in /usr/local. Not every machine has any."""
    if not packages_fit():
        return {}
    return {path: package.directory / path for path, package in _RUNC_FILES.items()}


def ensure_runc(progress: Progress) -> dict[str, Path]:
    """Return `runc_files`, after downloading them if they are missing. Raises ClusterError."""
    files = runc_files()
    _ensure_unpacked([_RUNC_FILES[path] for path in files], progress)
    return files


def _ensure_unpacked(packages: list[Package], progress: Progress) -> None:
    if all(package.directory.exists() for package in packages):
        return
    if importlib.util.find_spec("rattler") is None:
        raise ClusterError(f"downloading Kubernetes needs py-rattler: pip install 'sandberth[cluster]'; {_OTHER_WAY}")
    # Take a lock, because another `sandberth` command may be downloading the same packages.
    with locked(programs_directory() / f"{CHANNEL}.lock"):
        missing = [package for package in dict.fromkeys(packages) if not package.directory.exists()]
        if missing:
            with progress.step(f"downloading {', '.join(_title(package) for package in missing)}"):
                asyncio.run(_download_all(missing))


async def _download_all(packages: list[Package]) -> None:
    await asyncio.gather(*map(_download, packages))


async def _download(package: Package) -> None:
    url = f"{Channel(CHANNEL).base_url}linux-64/{package.file}"
    unfinished = package.directory.with_name(f".{package.directory.name}.{os.getpid()}")
    try:
        async with asyncio.timeout(_SECONDS):
            digest, _ = await download_and_extract(Client([RetryMiddleware()]), url, unfinished)
        if digest.hex() != package.sha256:
            raise ClusterError(f"{package.file} from {CHANNEL} has the wrong SHA-256 {digest.hex()}; {_OTHER_WAY}")
        unfinished.rename(package.directory)
    except TimeoutError as error:
        raise ClusterError(f"downloading {package.file} took over {_SECONDS} s; {_OTHER_WAY}") from error
    except OSError as error:
        raise ClusterError(
            f"{package.file} cannot be downloaded from {CHANNEL}: check the network, HTTPS_PROXY and SSL_CERT_FILE "
            f"({error}); {_OTHER_WAY}"
        ) from error
    finally:
        shutil.rmtree(unfinished, ignore_errors=True)


def _title(package: Package) -> str:
    name, version, _ = package.file.rsplit("-", 2)
    return f"{name} {version}"
