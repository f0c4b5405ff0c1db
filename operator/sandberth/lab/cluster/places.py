"""Where clusters and programs live on disk, and the locks that serialise concurrent commands."""

import os
import re
import shutil
from contextlib import AbstractContextManager
from pathlib import Path
from types import ModuleType

from sandberth.lab.cluster.errors import ClusterError

KIND_STATE_FILE = "kind.json"  # A cluster folder that contains this file belongs to a kind cluster.
_NAME = re.compile(r"[a-z0-9]([-a-z0-9]{0,38}[a-z0-9])?")


def cache_directory() -> Path:
    """Return Sandberth's cache folder: in $XDG_CACHE_HOME if that is an absolute path, or else in ~/.cache."""
    configured = Path(os.environ.get("XDG_CACHE_HOME", ""))
    return (configured if configured.is_absolute() else Path.home() / ".cache") / "sandberth"


def programs_directory() -> Path:
    """Return the folder that holds one folder for each package and for each version of a Go module."""
    return cache_directory() / "programs"


def clusters_directory() -> Path:
    return cache_directory() / "clusters"


def cluster_directory(name: str) -> Path:
    """Return the folder of one cluster, whether or not it exists. Raises ClusterError for an invalid name."""
    if not is_cluster_name(name):
        raise ClusterError(f"{name!r} is not a valid cluster name: use 1 to 40 of a-z, 0-9 and inner dashes")
    return clusters_directory() / name


def remove_cluster_directory(directory: Path, *, keep_logs: bool) -> None:
    """Delete a cluster's folder if it exists. With `keep_logs`, delete everything in it except `logs`."""
    if not keep_logs:
        shutil.rmtree(directory, ignore_errors=True)
        return
    for entry in list(directory.glob("*")):
        if entry.is_dir() and entry.name != "logs":
            shutil.rmtree(entry, ignore_errors=True)
        elif entry.is_file():
            entry.unlink()


def is_cluster_name(name: str) -> bool:
    """Return whether the name is safe as a folder and in a kubeconfig."""
    return _NAME.fullmatch(name) is not None


def locked(path: Path) -> AbstractContextManager[object]:
    """Wait for the lock file at `path`, and hold it for a `with` block or until the process dies.

    The file itself is returned, because a signal can skip an `__exit__` written in Python. The cleanup after that
    signal would then wait for this lock forever.
    """
    fcntl = _fcntl()
    path.parent.mkdir(parents=True, exist_ok=True)
    while True:
        # Child processes do not inherit the lock file's descriptor, so they cannot keep the lock.
        file = path.open("w")
        try:
            fcntl.flock(file, fcntl.LOCK_EX)
            # Lock again if the previous holder has deleted the lock file, as `sandberth cluster down` does.
            if _is_file_at(path, file.fileno()):
                return file
        except BaseException:
            file.close()
            raise
        file.close()


def is_locked(path: Path) -> bool:
    """Return whether the lock file is held. The result can be outdated at once, so use it only for messages."""
    fcntl = _fcntl()
    try:
        with path.open("r") as file:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except FileNotFoundError:
        return False
    except BlockingIOError:
        return True
    return False


def _fcntl() -> ModuleType:
    """Import fcntl on demand, because Windows lacks it and `sandberth dashboard` imports this file there."""
    try:
        import fcntl  # noqa: PLC0415
    except ImportError as error:
        raise ClusterError("Sandberth starts and manages clusters on Linux only") from error
    return fcntl


def _is_file_at(path: Path, descriptor: int) -> bool:
    try:
        return path.stat().st_ino == os.fstat(descriptor).st_ino
    except FileNotFoundError:
        return False
