"""The reporter's model of a NodeCapacity: its owner Node, and the epoch and sequence number of its report.

The report's list of Sandboxes is skipped, because the watch sends every written report back to the reporter.
"""

from typing import ClassVar

import msgspec

from sandberth.kube.resources.podmodel import PodOwner, Slim

_USUAL_INTERVAL_SECONDS = 20.0


class _Metadata(Slim):
    name: str
    uid: str
    resource_version: str
    owner_references: list[PodOwner] | None = None


class _Report(Slim):
    epoch: int = 0
    sequence: int = 0
    interval_seconds: float = _USUAL_INTERVAL_SECONDS


class _Status(Slim):
    report: _Report | None = None


class _NodeCapacity(Slim):
    metadata: _Metadata
    status: _Status | None = None


class Capacity(msgspec.Struct, frozen=True, gc=False):
    """The owner and report version of a NodeCapacity. `epoch` and `sequence` are 0 if it has no report."""

    uid: str
    name: str
    resource_version: int
    node_uid: str | None  # The UID of the Node in the NodeCapacity's ownerReferences.
    epoch: int
    sequence: int
    interval_seconds: float = _USUAL_INTERVAL_SECONDS
    namespace: ClassVar[str] = ""  # NodeCapacities have no namespace, but the cache (`Store`) expects this attribute.


_DECODER = msgspec.json.Decoder(_NodeCapacity)


def decode_capacity(content: bytes) -> Capacity:
    """Decode a `Capacity` from the JSON of a NodeCapacity. Raises ValueError for invalid input."""
    decoded = _DECODER.decode(content)
    metadata = decoded.metadata
    report = (decoded.status and decoded.status.report) or _Report(interval_seconds=0.0)
    return Capacity(
        uid=metadata.uid,
        name=metadata.name,
        resource_version=int(metadata.resource_version),
        node_uid=next((owner.uid for owner in metadata.owner_references or () if owner.kind == "Node"), None),
        epoch=report.epoch,
        sequence=report.sequence,
        interval_seconds=report.interval_seconds,
    )
