"""Tests how the errors of a Pod create are classified."""

import pytest

from sandberth.control.scheduling.binder import rejection_reason
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.api.retries import CreateOutcome, outcome_of
from sandberth.kube.names import PlacedReason


@pytest.mark.parametrize(
    ("status", "reason", "outcome"),
    [
        (409, "AlreadyExists", CreateOutcome.EXISTS),
        (403, "Forbidden", CreateOutcome.REJECTED),
        (422, "Invalid", CreateOutcome.REJECTED),
        (400, "BadRequest", CreateOutcome.REJECTED),
        (404, "NotFound", CreateOutcome.REJECTED),
        (413, "RequestEntityTooLarge", CreateOutcome.REJECTED),
        (418, "", CreateOutcome.REJECTED),  # An admission webhook may deny a request with any HTTP status code.
        (409, "Conflict", CreateOutcome.UNKNOWN),
        (429, "TooManyRequests", CreateOutcome.UNKNOWN),
        (401, "Unauthorized", CreateOutcome.UNKNOWN),
        (500, "InternalError", CreateOutcome.UNKNOWN),
        (503, "", CreateOutcome.UNKNOWN),
        (504, "Timeout", CreateOutcome.UNKNOWN),
    ],
)
def test_error_from_creating_a_pod_is_classified_as_already_exists_refused_or_outcome_unknown(
    status: int, reason: str, outcome: CreateOutcome
) -> None:
    assert outcome_of(ApiError(status, reason, "text")) is outcome


def test_pod_create_without_a_response_has_an_unknown_outcome() -> None:
    assert outcome_of(Unreachable("POST", "/api/v1/pods", TimeoutError())) is CreateOutcome.UNKNOWN


@pytest.mark.parametrize(
    ("status", "reason", "message", "placed"),
    [
        (403, "Forbidden", 'pods "a" is forbidden: exceeded quota: q, requested: pods=1', PlacedReason.QUOTA_EXCEEDED),
        (403, "Forbidden", 'violates PodSecurity "restricted:latest"', PlacedReason.REFUSED_BY_POLICY),
        (403, "Forbidden", "maximum cpu usage per Container is 1", PlacedReason.REFUSED_BY_POLICY),
        (404, "NotFound", 'namespaces "gone" not found', PlacedReason.REFUSED_BY_POLICY),
        (422, "Invalid", 'Pod "a" is invalid: spec.containers[0].image: Required', PlacedReason.INVALID_POD),
        (400, "BadRequest", "strict decoding error: unknown field spec.x", PlacedReason.INVALID_POD),
        (
            422,
            "Invalid",
            "ValidatingAdmissionPolicy 'p' with binding 'b' denied request: no",
            PlacedReason.REFUSED_BY_POLICY,
        ),
        (400, "BadRequest", 'admission webhook "w" denied the request: no', PlacedReason.REFUSED_BY_POLICY),
        (403, "Invalid", "policy 'p' with binding 'b' denied request: no such key", PlacedReason.REFUSED_BY_POLICY),
        (422, "Invalid", 'Pod "a" is invalid: Invalid value: "denied request"', PlacedReason.INVALID_POD),
    ],
)
def test_placed_condition_of_a_sandbox_says_why_the_api_server_rejected_its_pod(
    status: int, reason: str, message: str, placed: PlacedReason
) -> None:
    assert rejection_reason(ApiError(status, reason, message)) is placed


@pytest.mark.parametrize(
    ("status", "message"),
    [
        (500, 'Internal error occurred: failed calling webhook "a.example": context deadline exceeded'),
        (
            500,
            'Internal error occurred: admission plugin "MutatingAdmissionWebhook" failed to complete mutation in 13s',
        ),
        (500, 'Internal error occurred: add operation does not apply: doc is missing path: "/spec/x/-"'),
        (503, 'admission webhook "a.example" denied the request: later'),
    ],
)
def test_create_that_admission_stops_is_rejected_whatever_its_code(status, message):
    assert outcome_of(ApiError(status, "InternalError", message)) is CreateOutcome.REJECTED
