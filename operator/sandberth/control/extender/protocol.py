"""kube-scheduler's extender protocol for the verbs `prioritize` and `filter`, with `nodeCacheCapable: true`."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Annotated, Any

import msgspec

from sandberth.core.errors import SandberthError
from sandberth.kube.resources.podmodel import Pod

MAX_REQUEST_BYTES = 4 * 2**20  # 4 MiB is enough for a request, because a stored Pod is at most 1.5 MiB.
MAX_NODES = 20_000
MAX_SCORE = 10
_MAX_NAME_LENGTH = 253
_DECODING_ERRORS = (msgspec.MsgspecError, ValueError, RecursionError)
_EXPECTED = "the body must be JSON with Pod and NodeNames"


class InvalidRequestError(SandberthError):
    """A request that kube-scheduler would not send."""


class UnreadablePodError(InvalidRequestError):
    """A request that names its nodes, but has a Pod that does not fit our model."""

    def __init__(self, message: str, node_names: list[str]) -> None:
        super().__init__(message)
        self.node_names = node_names


@dataclass(frozen=True, slots=True)
class ExtenderRequest:
    """A Pod, and the nodes that it fits on. `spec` is the whole pod spec."""

    pod: Pod
    spec: dict[str, Any]
    node_names: list[str]


class _Arguments(msgspec.Struct, rename="pascal"):
    pod: msgspec.Raw
    node_names: Annotated[list[str], msgspec.Meta(max_length=MAX_NODES)] | None = None


class _WithSpec(msgspec.Struct):
    spec: dict[str, Any]


def decode_request(content: bytes) -> ExtenderRequest:
    """Parse the body of a request. Raises InvalidRequestError, which names the field."""
    try:
        arguments = msgspec.json.decode(content, type=_Arguments)
    except _DECODING_ERRORS as error:
        raise InvalidRequestError(f"{_EXPECTED}: {error}") from error
    if arguments.node_names is None:
        raise InvalidRequestError("NodeNames is missing: set nodeCacheCapable: true for this extender")
    try:
        pod = msgspec.json.decode(arguments.pod, type=Pod)
        spec = msgspec.json.decode(arguments.pod, type=_WithSpec).spec
    except _DECODING_ERRORS as error:
        raise UnreadablePodError(f"{_EXPECTED}: {error}", arguments.node_names) from error
    metadata = pod.metadata
    longest_name = max(len(metadata.uid), len(metadata.name), len(metadata.namespace))
    if not metadata.uid or longest_name > _MAX_NAME_LENGTH:
        raise InvalidRequestError(f"Pod.metadata needs a uid, and names of at most {_MAX_NAME_LENGTH} characters")
    unique_names = list(dict.fromkeys(arguments.node_names))
    return ExtenderRequest(pod, spec, unique_names)


def encode_scores(node_names: Iterable[str], scores: Mapping[str, int] = frozendict()) -> bytes:
    """Return the response to `prioritize`. A node without a score gets 0."""
    return msgspec.json.encode([{"Host": name, "Score": scores.get(name, 0)} for name in node_names])


def encode_nodes(node_names: list[str]) -> bytes:
    """Return a response to `filter` that lets the Pod go to these nodes."""
    return msgspec.json.encode({"NodeNames": node_names})


def encode_no_node(reasons: Mapping[str, str]) -> bytes:
    """Return a response to `filter` that rejects all nodes. As they are unresolvable, no Pod is preempted on them.

    kube-scheduler may still preempt on a node that it did not pass on, because that one is full by requests.
    """
    return msgspec.json.encode({"NodeNames": [], "FailedAndUnresolvableNodes": reasons})


def encode_error(message: str) -> bytes:
    """Return a failed response to `filter`. Unlike the body of an HTTP error, it reaches the Pod's condition."""
    return msgspec.json.encode({"Error": message})
