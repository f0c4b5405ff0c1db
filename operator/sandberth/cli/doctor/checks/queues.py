"""Works out the operator's queues from the stored Sandboxes, to find those whose status is current.

Of equal Sandboxes that wait for a node or for quota, the operator checks only the oldest of a namespace again. The
others keep the message that they got on arrival.
"""

from collections import defaultdict
from collections.abc import Hashable, Iterable
from contextlib import suppress
from datetime import UTC, datetime, timedelta

from pydantic import ValidationError

from sandberth.cli.common.conditions import condition_of
from sandberth.cli.doctor.checks.installation import Object, instant
from sandberth.control.scheduling.quota import quota_demand
from sandberth.control.telemetry.causes import Cause, cause_of
from sandberth.kube.names import PlacedReason
from sandberth.kube.podbuilding.building import base_pod_spec
from sandberth.kube.podbuilding.template import claims_of
from sandberth.kube.resources.constraints import constraints_of
from sandberth.kube.resources.podrequests import PodSpecError, spec_requests
from sandberth.kube.resources.sandbox import SandboxSpec

_RECHECK_INTERVAL = timedelta(minutes=5)  # The operator's safety net checks each namespace's oldest this often.
_NEVER = datetime.min.replace(tzinfo=UTC)


class StoredQueues:
    def __init__(self, waiting: Iterable[Object]) -> None:
        self._keys: dict[str, Hashable] = {}  # By the Sandbox's UID.
        self._heads: dict[Hashable, dict[str, Object]] = defaultdict(dict)  # By key and namespace.
        for sandbox in sorted(waiting, key=_age):
            key = _queue_key(sandbox)
            self._keys[sandbox["metadata"]["uid"]] = key
            self._heads[key].setdefault(sandbox["metadata"]["namespace"], sandbox)

    def head_for(self, sandbox: Object) -> Object:
        """Return the Sandbox that the operator checks in place of this one, which may be itself."""
        return self._heads_like(sandbox)[sandbox["metadata"]["namespace"]]

    def may_be_outdated(self, head: Object, now: datetime) -> bool:
        """Return whether an equal Sandbox of another namespace has just found another cause.

        They may share a queue, in which case only that one was checked. But admission may also treat them differently.
        """
        newest = max(self._heads_like(head).values(), key=_decided_at)
        is_recent = now - _decided_at(newest) < _RECHECK_INTERVAL
        is_later = _decided_at(newest) > _decided_at(head)
        return is_recent and is_later and placed_cause(newest) != placed_cause(head)

    def _heads_like(self, sandbox: Object) -> dict[str, Object]:
        return self._heads[self._keys[sandbox["metadata"]["uid"]]]


def has_outdated_status(sandbox: Object) -> bool:
    status = sandbox.get("status") or {}
    return bool(status.get("observedGeneration") != sandbox["metadata"].get("generation"))


def placed_cause(sandbox: Object) -> Cause:
    placed = condition_of(sandbox, "Placed")
    return cause_of(str(placed.get("reason")), str(placed.get("message")))


def _queue_key(sandbox: Object) -> Hashable:
    """Return what the Sandboxes of one queue share. One that is in no queue gets a key of its own."""
    metadata = sandbox["metadata"]
    reason = condition_of(sandbox, "Placed").get("reason")
    if has_outdated_status(sandbox):
        return str(metadata["uid"])  # Its spec was edited, and may not even be valid.
    with suppress(ValidationError, PodSpecError):
        if reason == PlacedReason.QUOTA_EXCEEDED:
            return metadata["namespace"], quota_demand(SandboxSpec.model_validate(sandbox.get("spec")))
        if reason == PlacedReason.NO_ELIGIBLE_NODE:
            size = sandbox["status"].get("resources") or {}
            return size.get("cpu"), size.get("memory"), _node_key(SandboxSpec.model_validate(sandbox.get("spec")))
    return str(metadata["uid"])


def _node_key(spec: SandboxSpec) -> Hashable:
    pod_spec = base_pod_spec(spec)
    return (
        spec_requests(pod_spec),
        constraints_of(pod_spec, architecture=spec.placement.architecture),
        spec.placement.preferred_node,
        str(pod_spec.get("priorityClassName")),
        str(pod_spec.get("runtimeClassName")),
        tuple(claims_of(spec)),
    )


def _age(sandbox: Object) -> tuple[str, int]:
    """Return the order of a queue. The version tells apart those that were created in the same second."""
    return sandbox["metadata"]["creationTimestamp"], _placement(sandbox).get("firstVersion") or 0


def _decided_at(sandbox: Object) -> datetime:
    return instant(_placement(sandbox).get("decidedAt")) or _NEVER


def _placement(sandbox: Object) -> Object:
    return (sandbox.get("status") or {}).get("placement") or {}
