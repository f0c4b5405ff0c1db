"""NodeCapacities reduced to their owner and report version.

Sandbox lists are not kept, because every report comes back as a watch event.
"""

import msgspec

from sandberth.kube.api.store import Key

_USUAL_INTERVAL_SECONDS = 20.0


class _Slim(msgspec.Struct, rename="camel", gc=False):
    pass


class _Owner(_Slim):
    kind: str = ""
    uid: str = ""


class _Metadata(_Slim):
    name: str
    uid: str
    resource_version: str
    owner_references: list[_Owner] | None = None


class _Report(_Slim):
    epoch: int = 0
    sequence: int = 0
    interval_seconds: float = _USUAL_INTERVAL_SECONDS


class _Status(_Slim):
    report: _Report | None = None


class _NodeCapacity(_Slim):
    metadata: _Metadata
    status: _Status | None = None


class Capacity(msgspec.Struct, frozen=True, gc=False):
    """One version of one NodeCapacity; epoch and sequence are 0 if it holds no report."""

    uid: str
    name: str
    resource_version: int
    node_uid: str | None  # The UID of the Node that owns this NodeCapacity.
    epoch: int
    sequence: int
    interval_seconds: float = _USUAL_INTERVAL_SECONDS


_DECODER = msgspec.json.Decoder(_NodeCapacity)


def decode_capacity(content: bytes) -> Capacity:
    """Decode a slim NodeCapacity from JSON. Raises msgspec.MsgspecError or ValueError for invalid input."""
    decoded = _DECODER.decode(content)
    metadata = decoded.metadata
    report = decoded.status.report if decoded.status else None
    return Capacity(
        uid=metadata.uid,
        name=metadata.name,
        resource_version=int(metadata.resource_version),
        node_uid=next((owner.uid for owner in metadata.owner_references or () if owner.kind == "Node"), None),
        epoch=report.epoch if report else 0,
        sequence=report.sequence if report else 0,
        interval_seconds=report.interval_seconds if report else 0.0,
    )


def capacity_key(capacity: Capacity) -> Key:
    """Return the key of a NodeCapacity for a Store."""
    return Key(capacity.uid, "", capacity.name, capacity.resource_version)
