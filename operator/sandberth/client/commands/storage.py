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
        # gVisor keeps /tmp in memory.
        return place != "/tmp" or not GVISOR_CLASS.search(pod_spec.get("runtimeClassName") or "")  # noqa: S108
    if "emptyDir" not in volume:
        return False
    settings = volume["emptyDir"] or {}
    size = whole_bytes(settings.get("sizeLimit") or _MIN_DISK_BYTES)
    return not settings.get("medium") and size >= _MIN_DISK_BYTES


def _volume_at(place: str, pod_spec: PodSpec, container: str) -> Mapping[str, Any] | None:
    own = container_of(pod_spec, container)
    mounts = [each for each in own.get("volumeMounts") or () if PurePosixPath(place).is_relative_to(each["mountPath"])]
    if not mounts:
        return None
    innermost = max(mounts, key=lambda mount: len(mount["mountPath"]))
    return next((each for each in pod_spec.get("volumes") or () if each["name"] == innermost["name"]), {})
