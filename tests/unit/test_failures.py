"""One policy for each class of failure: what each answer is, and how long it makes us wait."""

from random import Random

import pytest

from sandberth.core.errors import SandberthError
from sandberth.kube.errors import ApiError, Unreachable
from sandberth.kube.retries import Failure, failure_of, pause_after

NO_ANSWER = Unreachable("PATCH", "/x", TimeoutError())


@pytest.mark.parametrize(
    ("error", "failure"),
    [
        (ApiError(403, "Forbidden", "exceeded quota"), Failure.REFUSED),
        (ApiError(422, "Invalid", ""), Failure.REFUSED),
        (ApiError(413, "RequestEntityTooLarge", ""), Failure.REFUSED),
        (ApiError(409, "Conflict", ""), Failure.MOVED_ON),
        (ApiError(409, "", ""), Failure.MOVED_ON),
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
def test_every_failure_is_of_one_class(error: SandberthError, failure: Failure) -> None:
    assert failure_of(error) is failure


@pytest.mark.parametrize("error", [NO_ANSWER, ApiError(503, "", ""), ApiError(409, "Conflict", "")])
def test_what_heals_by_itself_is_tried_at_once_at_first_and_never_seldom(error: SandberthError) -> None:
    assert pause_after(error, 1, Random(1)) < 0.5
    assert 3 < pause_after(error, 1000, Random(1)) < 10


def test_what_is_refused_is_tried_seldom_in_the_end() -> None:
    assert 45 < pause_after(ApiError(403, "Forbidden", ""), 1000, Random(1)) < 75


def test_a_pause_that_the_server_asks_for_is_kept_and_not_by_all_at_the_same_moment() -> None:
    busy, rng = ApiError(429, "TooManyRequests", "", retry_after_seconds=2), Random(1)

    pauses = [pause_after(busy, 1, rng) for _ in range(100)]

    assert min(pauses) >= 2
    assert max(pauses) < 2.5
    assert len(set(pauses)) > 90


def test_a_pause_of_a_day_is_a_mistake_and_not_kept() -> None:
    busy = ApiError(503, "", "", retry_after_seconds=86_400)

    assert pause_after(busy, 1, Random(1)) <= 75
