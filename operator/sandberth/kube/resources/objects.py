"""Shared parts of both CRD models: base class, metadata, quantities, timestamps, conditions.

Models read objects that the API server has stored, so unknown fields are ignored and only the bounds a reader
relies on are checked again; sizes of strings and maps are left to the CRDs.
"""

import sys
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Annotated, Any, Literal, Self

from pydantic import (
    AfterValidator,
    AwareDatetime,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    PlainSerializer,
    ValidationError,
    WithJsonSchema,
)
from pydantic.alias_generators import to_camel

from sandberth.core.quantity import QuantityError

MAX_MESSAGE_LENGTH = 32_768

INT_OR_STRING = {"x-kubernetes-int-or-string": True}
ANY_TYPE = {"x-kubernetes-preserve-unknown-fields": True}

# A command with lazy imports uses few of the models, so it builds their validators on first use too.
_IS_LAZY = sys.get_lazy_imports() == "all"


class ApiModel(BaseModel):
    """An immutable part of an API object. Field names are snake_case in Python and camelCase in JSON."""

    model_config = ConfigDict(frozen=True, alias_generator=to_camel, populate_by_name=True, defer_build=_IS_LAZY)

    def to_api(self) -> dict[str, Any]:
        """Return the JSON form with the API's names; absent fields are left out, not null."""
        return self.model_dump(mode="json", by_alias=True, exclude_none=True)


def quantity_text(value: object) -> object:
    """Convert a number to a quantity string. Return any other value unchanged."""
    if isinstance(value, bool) or not isinstance(value, int | float):
        return value
    return str(int(value)) if isinstance(value, float) and value.is_integer() else str(value)


AnyQuantity = Annotated[str, BeforeValidator(quantity_text), WithJsonSchema(INT_OR_STRING)]
"""A quantity that the API takes as a number or a string; add an AfterValidator to bound it."""


def bounded(read: Callable[[str], int], low: int, below: int, message: str) -> Callable[[str], str]:
    """Return a validator that rejects a quantity outside [low, below) with `message`. `read` parses it."""

    def check(text: str) -> str:
        try:
            amount = read(text)
        except QuantityError as error:
            raise ValueError(message) from error
        if not low <= amount < below:
            raise ValueError(message)
        return text

    return check


def _to_second(moment: datetime) -> datetime:
    try:
        return moment.astimezone(UTC).replace(microsecond=0)
    except OverflowError as error:
        raise ValueError("in UTC it is not in the years 1 to 9999") from error


def rfc3339(moment: datetime) -> str:
    return moment.astimezone(UTC).isoformat(timespec="seconds").replace("+00:00", "Z")


Timestamp = Annotated[AwareDatetime, AfterValidator(_to_second), PlainSerializer(rfc3339, when_used="json")]
"""A timestamp in UTC and whole seconds, as Kubernetes stores it, so that it is unchanged when read back."""

ConditionStatus = Literal["True", "False", "Unknown"]


class Condition(ApiModel):
    """A metav1.Condition."""

    type: str
    status: ConditionStatus
    reason: str
    # Truncate the condition's message, because the API server would reject a status with an overlong one.
    message: Annotated[str, AfterValidator(lambda text: text[:MAX_MESSAGE_LENGTH])] = ""
    last_transition_time: Timestamp
    observed_generation: int | None = Field(None, ge=0)


def next_condition(
    old: Condition | None,
    kind: str,
    value: bool,
    reason: str,
    now: datetime,
    *,
    message: str = "",
    generation: int | None = None,
) -> Condition:
    """Return the updated condition. Its transition time changes only with its value."""
    status: ConditionStatus = "True" if value else "False"
    since = old.last_transition_time if old is not None and old.status == status else now
    return Condition(
        type=kind,
        status=status,
        reason=reason,
        message=message,
        last_transition_time=since,
        observed_generation=generation,
    )


class OwnerReference(ApiModel):
    """An object's owner. Only `uid` identifies it, because names can be reused."""

    api_version: str
    kind: str
    name: str
    uid: str
    controller: bool = False


class ObjectMeta(ApiModel):
    name: str
    namespace: str = ""
    uid: str = ""
    generation: int = 0
    resource_version: str = ""
    creation_timestamp: Timestamp | None = None
    deletion_timestamp: Timestamp | None = None
    finalizers: tuple[str, ...] = ()
    labels: dict[str, str] = Field(default_factory=dict)
    annotations: dict[str, str] = Field(default_factory=dict)
    owner_references: tuple[OwnerReference, ...] = ()


class ApiObject(ApiModel):
    metadata: ObjectMeta

    @classmethod
    def from_object(cls, obj: Any) -> Self:
        """Return the model of an API object.

        Raises pydantic's ValidationError; `describe` turns it into one line that names each field.
        """
        return cls.model_validate(obj)

    @property
    def name(self) -> str:
        return self.metadata.name

    @property
    def uid(self) -> str:
        """Return metadata.uid. Unlike the name, it is never reused."""
        return self.metadata.uid

    @property
    def resource_version(self) -> str:
        return self.metadata.resource_version

    @property
    def deletion_timestamp(self) -> datetime | None:
        return self.metadata.deletion_timestamp

    def attempt_id(self, attempt: int) -> str:
        return f"{self.uid}.{attempt}"


def describe(error: ValidationError) -> str:
    """Return validation errors as one line for a condition or an Event, such as `spec.resources.cpu: cpu must...`."""
    lines = []
    for item in error.errors(include_url=False, include_context=False):
        field = ".".join(str(part) for part in item["loc"]) or "object"
        lines.append(f"{field}: {item['msg'].removeprefix('Value error, ')}")
    return "; ".join(lines)


def moment(text: str | None) -> datetime | None:
    """Parse an API timestamp. Return None if it is absent or out of range."""
    try:
        return datetime.fromisoformat(text) if text else None
    except ValueError:
        return None


def utc(seconds: float) -> datetime:
    """Convert Unix time to a UTC datetime in whole seconds, as the API server stores it."""
    return datetime.fromtimestamp(int(seconds), UTC)
