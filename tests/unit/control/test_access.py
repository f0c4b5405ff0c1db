"""The operator reports lost API access only when requests are rejected for some time."""

import pytest

from sandberth.control.cache.access import Access
from sandberth.kube.api.errors import ApiError, Unreachable

FORBIDDEN = ApiError(403, "Forbidden", "no")
AWAY = Unreachable("GET", "/", TimeoutError())


class Clock:
    now_s = 0.0

    def __call__(self) -> float:
        return self.now_s


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def access(clock: Clock) -> Access:
    return Access(clock)


@pytest.mark.parametrize("error", [FORBIDDEN, ApiError(401, "Unauthorized", "who?")])
def test_api_rejection_lasting_15_seconds_is_reported_with_the_resource_name(
    access: Access, clock: Clock, error: ApiError
) -> None:
    access.failed("nodes", error)
    assert access.is_refused
    assert access.trouble() is None

    clock.now_s = 15.0

    assert access.trouble() == f"reading nodes is rejected: {error}"


def test_api_rejection_duration_counts_from_the_first_rejection(access: Access, clock: Clock) -> None:
    access.failed("nodes", FORBIDDEN)
    clock.now_s = 14.0
    access.failed("nodes", FORBIDDEN)
    clock.now_s = 15.0

    assert access.trouble() is not None


def test_successful_response_clears_an_earlier_api_rejection(access: Access, clock: Clock) -> None:
    access.failed("nodes", FORBIDDEN)
    clock.now_s = 60.0

    access.answered("nodes")

    assert access.trouble() is None
    assert not access.is_refused


def test_unreachable_api_server_neither_starts_nor_clears_a_rejection(access: Access, clock: Clock) -> None:
    access.failed("nodes", AWAY)
    assert not access.is_refused

    access.failed("nodes", FORBIDDEN)
    access.failed("nodes", AWAY)
    clock.now_s = 60.0

    assert access.trouble() is not None


def test_response_503_clears_an_earlier_api_rejection(access: Access, clock: Clock) -> None:
    access.failed("nodes", FORBIDDEN)
    access.failed("nodes", ApiError(503, "ServiceUnavailable", "later"))
    clock.now_s = 60.0

    assert access.trouble() is None
