"""Tests how API errors are classified, and how long the retry delay is for each class."""

from random import Random

import pytest

from sandberth.core.errors import SandberthError
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.api.retries import Failure, failure_of, pause_after

NO_ANSWER = Unreachable("PATCH", "/x", TimeoutError())


@pytest.mark.parametrize(
    ("error", "failure"),
    [
        (ApiError(403, "Forbidden", "exceeded quota"), Failure.REJECTED),
        (ApiError(422, "Invalid", ""), Failure.REJECTED),
        (ApiError(413, "RequestEntityTooLarge", ""), Failure.REJECTED),
        (ApiError(409, "Conflict", ""), Failure.CONFLICT),
        (ApiError(409, "", ""), Failure.CONFLICT),
        (ApiError(429, "TooManyRequests", ""), Failure.BUSY),
        (ApiError(401, "Unauthorized", ""), Failure.BUSY),
        (ApiError(500, "InternalError", 'failed calling webhook "w"'), Failure.BUSY),
        (ApiError(502, "", "bad gateway"), Failure.BUSY),
        (ApiError(503, "ServiceUnavailable", ""), Failure.BUSY),
        (ApiError(504, "Timeout", ""), Failure.BUSY),
        (NO_ANSWER, Failure.UNANSWERED),
        (SandberthError("not sent"), Failure.UNANSWERED),
    ],
)
def test_api_errors_are_classified_as_refused_conflicting_busy_or_unanswered(
    error: SandberthError, failure: Failure
) -> None:
    assert failure_of(error) is failure


@pytest.mark.parametrize("error", [NO_ANSWER, ApiError(503, "", ""), ApiError(409, "Conflict", "")])
def test_retry_delay_for_transient_errors_starts_short_and_stays_under_ten_seconds(error: SandberthError) -> None:
    assert pause_after(error, 1, Random(1)) < 0.5
    assert 3 < pause_after(error, 1000, Random(1)) < 10


def test_retry_delay_for_a_forbidden_request_grows_to_about_a_minute() -> None:
    assert 45 < pause_after(ApiError(403, "Forbidden", ""), 1000, Random(1)) < 75


def test_retry_delay_honours_retry_after_and_adds_jitter() -> None:
    busy = ApiError(429, "TooManyRequests", "", retry_after_seconds=2)
    rng = Random(1)

    pauses = [pause_after(busy, 1, rng) for _ in range(100)]

    assert min(pauses) >= 2
    assert max(pauses) < 2.5
    assert len(set(pauses)) > 90


def test_retry_delay_is_at_most_75_seconds_even_if_the_retry_after_header_asks_for_a_day() -> None:
    busy = ApiError(503, "", "", retry_after_seconds=86_400)

    assert pause_after(busy, 1, Random(1)) <= 75
