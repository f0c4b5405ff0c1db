"""Decides where a resumable command may store its output without harming the Sandbox. It does no I/O."""

from collections.abc import Iterator, Mapping
from pathlib import PurePosixPath
from typing import Any, Final

from sandberth.client.commands.podspec import PodSpec, amounts_of, container_of, containers_of
from sandberth.core.quantity import whole_bytes
from sandberth.kube.defaults import GVISOR_CLASS

MAX_STORED_BYTES: Final = 16 * 2**20
PLACES: Final = ("/var/tmp", "/tmp", "/")  # noqa: S108 - These are in the container, and the folder's name is random.
_MIN_DISK_BYTES = 2**30


def places_for(pod_spec: PodSpec, container: str) -> tuple[str, ...]:
    """Return the folders to try, in order."""
    if any(limit < _MIN_DISK_BYTES for limit in _disk_limits(pod_spec)):
        return ()
    return tuple(place for place in PLACES if _is_on_a_large_disk(place, pod_spec, container))


def _disk_limits(pod_spec: PodSpec) -> Iterator[int]:
    """Yield the limits of all containers, because one alone also limits the whole Pod."""
    for container in containers_of(pod_spec):
        limits = amounts_of(container, "limits")
        if "ephemeral-storage" in limits:
            yield whole_bytes(limits["ephemeral-storage"])


def _is_on_a_large_disk(place: str, pod_spec: PodSpec, container: str) -> bool:
    volume = _volume_at(place, pod_spec, container)
    if volume is None:
        if place != "/tmp":  # noqa: S108
            return True
        runtime_class = pod_spec.get("runtimeClassName") or ""
        return not GVISOR_CLASS.search(runtime_class)  # gVisor keeps /tmp in memory.
    if "emptyDir" not in volume:
        return False
    empty_dir = volume["emptyDir"] or {}
    size_limit = empty_dir.get("sizeLimit")
    is_large = not size_limit or whole_bytes(size_limit) >= _MIN_DISK_BYTES
    is_on_disk = not empty_dir.get("medium")
    return is_on_disk and is_large


def _volume_at(place: str, pod_spec: PodSpec, container: str) -> Mapping[str, Any] | None:
    """Return the volume that holds a folder: None for the container's root file system, and {} for an unknown one."""
    mounts = container_of(pod_spec, container).get("volumeMounts") or ()
    enclosing = [mount for mount in mounts if PurePosixPath(place).is_relative_to(mount["mountPath"])]
    if not enclosing:
        return None
    innermost = max(enclosing, key=lambda mount: len(mount["mountPath"]))
    volumes = pod_spec.get("volumes") or ()
    return next((volume for volume in volumes if volume["name"] == innermost["name"]), {})
