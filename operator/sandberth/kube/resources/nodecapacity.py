"""NodeCapacities: a node's report, the operator's view of the node, and the administrator's limits.

`crds/nodecapacities.sandberth.dev.yaml` defines the same schema and is maintained by hand.
"""

from collections.abc import Mapping
from typing import Annotated, Any

from pydantic import Field, ValidationError, WithJsonSchema

from sandberth.kube.resources.objects import ApiModel, ApiObject, Condition, describe
from sandberth.kube.resources.reportlines import MAX_REPORTED_SANDBOXES


class Amounts(ApiModel):
    cpu: str
    memory: str


class NodeCapacitySpec(ApiModel):
    """The administrator's limits for one node. A field that is None falls back to the cluster-wide flags."""

    overcommit_percent: int | None = Field(None, ge=1, le=10_000)
    max_sandboxes: int | None = Field(None, ge=0, le=1_000_000)
    max_starting: int | None = Field(None, ge=1, le=1_000_000)
    unschedulable: bool = False


class StoredReport(ApiModel):
    """A node's report of its allocations and usage. The totals and the Sandbox list come from one snapshot.

    Reports are ordered by (NodeCapacity UID, epoch, sequence). `reported_at` is only informational.
    """

    epoch: int = Field(ge=0, strict=True)
    sequence: int = Field(ge=0, strict=True)
    interval_seconds: float = Field(ge=0.1, le=86_400, strict=True)
    complete: bool = Field(True, strict=True)
    # `reported_at` is only informational, so a malformed timestamp does not invalidate the report.
    reported_at: Annotated[str, WithJsonSchema({"type": "string", "format": "date-time"})]
    node_uid: str = Field(alias="nodeUID")
    capacity: Amounts | None = None
    allocated: Amounts  # The nominal sizes of the node's Sandboxes, plus the effective requests of its other Pods.
    requested: Amounts | None = None  # The sum of the effective requests of all Pods on the node.
    used: Amounts | None = None
    pods: int = Field(0, ge=0, strict=True)
    sandboxes: tuple[str, ...] = Field((), max_length=MAX_REPORTED_SANDBOXES)
    sandbox_cpu: dict[str, Annotated[int, Field(ge=0, strict=True)]] | None = None
    sandbox_memory: dict[str, Annotated[int, Field(ge=0, strict=True)]] | None = None
    pod_cpu: dict[str, Annotated[int, Field(ge=0, strict=True)]] | None = None
    pod_memory: dict[str, Annotated[int, Field(ge=0, strict=True)]] | None = None
    system_cpu: int | None = Field(None, ge=0, strict=True)

    @property
    def version(self) -> tuple[int, int]:
        """The pair (epoch, sequence), which orders reports without relying on clocks."""
        return (self.epoch, self.sequence)


class FailingStarts(ApiModel):
    namespaces: tuple[str, ...] = Field(max_length=2)
    cause: str


class NodeCapacityView(ApiModel):
    capacity: Amounts | None = None
    accounted: Amounts
    in_progress: int = Field(0, ge=0)  # Pod creates that have no response yet.
    unconfirmed: int = Field(0, ge=0)  # Pods that were created but are not in the node's last report.
    sandboxes: int = Field(0, ge=0)
    failing_starts: FailingStarts | None = None


class NodeCapacityStatus(ApiModel):
    """The status of a NodeCapacity. The reporter writes `report`; the operator writes `view` and `conditions`."""

    report: StoredReport | None = None
    view: NodeCapacityView | None = None
    conditions: tuple[Condition, ...] = ()

    def condition(self, condition_type: str) -> Condition | None:
        return next((item for item in self.conditions if item.type == condition_type), None)


class NodeCapacity(ApiObject):
    spec: NodeCapacitySpec = NodeCapacitySpec()
    status: NodeCapacityStatus = NodeCapacityStatus()

    @property
    def owner_node_uid(self) -> str | None:
        return next((owner.uid for owner in self.metadata.owner_references if owner.kind == "Node"), None)


def readable(obj: Mapping[str, Any]) -> tuple[NodeCapacity, str]:
    """Return the readable part of a NodeCapacity, and one line that names the invalid fields ("" if none).

    An invalid report is dropped completely. In the spec and the operator's part only invalid fields are dropped. Raises
    pydantic's ValidationError for invalid metadata.
    """
    try:
        return NodeCapacity.from_object(obj), ""
    except ValidationError as error:
        kept = dict(obj)
        for part, *rest in (tuple(map(str, item["loc"])) for item in error.errors()):
            if part == "metadata":
                raise
            fields = kept.pop(part, None)
            if rest and isinstance(fields, Mapping):
                kept[part] = {name: value for name, value in fields.items() if name != rest[0]}
        return NodeCapacity.from_object(kept), describe(error)
