"""Saves and restores the host settings that a kind cluster changes.

A kubelet sets three kernel settings that are not namespaced, and this module raises one limit. They are saved before
the first kind cluster of this cache starts. They are restored after the last one is removed, unless they were changed
meanwhile. A reboot also restores them, but restarted nodes set them again.
"""

import json
import os
from pathlib import Path
from typing import Any

from sandberth.lab.cluster.kind.docker import Docker, DockerError
from sandberth.lab.cluster.places import cache_directory
from sandberth.lab.cluster.progress import Progress

# Raise root's limit of 128 inotify instances. Each kind node uses about 15, so with that limit the kubelets of a third
# cluster would not start.
_WATCHERS = "fs/inotify/max_user_instances"
_ENOUGH_WATCHERS = 1024
SETTINGS = {  # Maps each of the host's sysctls to the value that it has while a kind cluster runs.
    "kernel/panic": "10",
    "kernel/panic_on_oops": "1",
    "vm/overcommit_memory": "1",
    _WATCHERS: str(_ENOUGH_WATCHERS),
}
# kind mounts this folder into its nodes, which makes Docker create it on a host that lacks it.
_MODULES = Path("/lib/modules")
_SYSTEM = Path("/proc/sys")


def note_path() -> Path:
    """Return the path of the file that stores the host's original kernel settings."""
    return cache_directory() / "kind-host.json"


def remember(note: Path, system: Path = _SYSTEM, modules: Path = _MODULES) -> None:
    """Save the host's kernel settings that kind changes, unless they are already saved."""
    noted = _read(note) or {"settings": {}, "modules": modules.exists()}
    for name in SETTINGS:
        noted["settings"].setdefault(name, (system / name).read_text().strip())
    note.parent.mkdir(parents=True, exist_ok=True)
    note.write_text(json.dumps(noted, indent=1))


def raise_limits(docker: Docker, image: str, progress: Progress, system: Path = _SYSTEM) -> None:
    """Raise the host's limit on inotify instances, which the nodes would exhaust, and tell the user."""
    present = int((system / _WATCHERS).read_text())
    if present >= _ENOUGH_WATCHERS:
        return
    setting = f"{_WATCHERS.replace('/', '.')}={_ENOUGH_WATCHERS}"
    if _write(system / _WATCHERS, str(_ENOUGH_WATCHERS), docker, image):
        progress.say(f"while there are kind clusters, this machine has {setting} (it was {present})")
    else:
        progress.say(f"kubelets may find too many open files; then, as root: sysctl -w {setting}")


def restore(note: Path, docker: Docker, image: str, system: Path = _SYSTEM, modules: Path = _MODULES) -> list[str]:
    """Restore the host's saved kernel settings and delete their file. Return those that could not be restored."""
    noted = _read(note)
    failed = []
    if noted is not None:
        for name, value in noted["settings"].items():
            is_ours = (system / name).read_text().strip() == SETTINGS.get(name)
            if is_ours and value != SETTINGS[name] and not _write(system / name, value, docker, image):
                failed.append(f"{name.replace('/', '.')}={value}")
        if not noted["modules"] and modules.is_dir() and not any(modules.iterdir()) and os.geteuid() == 0:
            modules.rmdir()
    note.unlink(missing_ok=True)
    return failed


def _read(note: Path) -> dict[str, Any] | None:
    try:
        noted: dict[str, Any] = json.loads(note.read_text())
    except OSError, ValueError:
        return None
    return noted


def _write(path: Path, value: str, docker: Docker, image: str) -> bool:
    try:
        path.write_text(value)
    except PermissionError:  # A user who is not root can still write the sysctl from a privileged Docker container.
        script = f"echo {value} > {path}"
        try:
            docker.run("run", "--rm", "--privileged", "--network=none", "--entrypoint=sh", image, "-c", script)
        except DockerError:
            return False
    return True
