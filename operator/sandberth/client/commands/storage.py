"""Decides where a resumable command may store its output without harming the Sandbox. It does no I/O."""

from collections.abc import Iterator, Mapping
from pathlib import PurePosixPath
from typing import Any, Final

from sandberth.core.quantity import whole_bytes
from sandberth.kube.defaults import GVISOR_CLASS

MAX_STORED_BYTES: Final = 16 * 2**20
PLACES: Final = ("/var/tmp", "/tmp", "/")  # noqa: S108 - These are in the container, and the folder's name is random.
_MIN_DISK_BYTES = 2**30


def places_for(pod_spec: Mapping[str, Any], container: str) -> tuple[str, ...]:
    """Return the folders to try, in order."""
    if any(limit < _MIN_DISK_BYTES for limit in _disk_limits(pod_spec)):
        return ()
    return tuple(place for place in PLACES if _is_on_a_large_disk(place, pod_spec, container))


def pod_spec_of(sandbox: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return what a Sandbox says about its Pod's disks, for a user who may not read Pods."""
    spec = sandbox["spec"]
    template = spec.get("podTemplate") or {"spec": {"runtimeClassName": spec.get("runtimeClassName")}}
    size = (spec.get("resources") or {}).get("ephemeralStorage")
    limits = {} if size is None else {"ephemeral-storage": size}
    containers = [*template["spec"].get("containers", ()), {"resources": {"limits": limits}}]
    return {**template["spec"], "containers": containers}


def _containers(pod_spec: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    return [*(pod_spec.get("containers") or ()), *(pod_spec.get("initContainers") or ())]


def _disk_limits(pod_spec: Mapping[str, Any]) -> Iterator[int]:
    """Yield the limits of all containers, because one alone also limits the whole Pod."""
    for container in _containers(pod_spec):
        limits = (container.get("resources") or {}).get("limits") or {}
        if "ephemeral-storage" in limits:
            yield whole_bytes(limits["ephemeral-storage"])


def _is_on_a_large_disk(place: str, pod_spec: Mapping[str, Any], container: str) -> bool:
    volume = _volume_at(place, pod_spec, container)
    if volume is None:
        # gVisor keeps /tmp in memory.
        return place != "/tmp" or not GVISOR_CLASS.search(pod_spec.get("runtimeClassName") or "")  # noqa: S108
    if "emptyDir" not in volume:
        return False
    settings = volume["emptyDir"] or {}
    size = whole_bytes(settings.get("sizeLimit") or _MIN_DISK_BYTES)
    return not settings.get("medium") and size >= _MIN_DISK_BYTES


def _volume_at(place: str, pod_spec: Mapping[str, Any], container: str) -> Mapping[str, Any] | None:
    own = next((each for each in _containers(pod_spec) if each.get("name") == container), {})
    mounts = [each for each in own.get("volumeMounts") or () if PurePosixPath(place).is_relative_to(each["mountPath"])]
    if not mounts:
        return None
    innermost = max(mounts, key=lambda mount: len(mount["mountPath"]))
    return next((each for each in pod_spec.get("volumes") or () if each["name"] == innermost["name"]), {})
