"""The operator reports lost API access only when requests are rejected for some time."""

import pytest

from sandberth.control.cache.access import Access
from sandberth.kube.api.errors import ApiError, Unreachable

FORBIDDEN = ApiError(403, "Forbidden", "no")
UNREACHABLE = Unreachable("GET", "/", TimeoutError())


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
def test_operator_reports_which_resource_it_may_not_read_once_access_has_been_denied_for_15_seconds(
    access: Access, clock: Clock, error: ApiError
) -> None:
    access.record_failure("nodes", error)
    assert access.is_rejected
    assert access.problem() is None

    clock.now_s = 15.0

    assert access.problem() == f"reading nodes is rejected: {error}"


def test_repeated_403_does_not_postpone_reporting_that_api_access_is_denied(access: Access, clock: Clock) -> None:
    access.record_failure("nodes", FORBIDDEN)
    clock.now_s = 14.0
    access.record_failure("nodes", FORBIDDEN)
    clock.now_s = 15.0

    assert access.problem() is not None


def test_operator_stops_reporting_denied_api_access_after_a_successful_response(access: Access, clock: Clock) -> None:
    access.record_failure("nodes", FORBIDDEN)
    clock.now_s = 60.0

    access.record_success("nodes")

    assert access.problem() is None
    assert not access.is_rejected


def test_connection_error_does_not_change_whether_the_operator_considers_its_api_access_denied(
    access: Access, clock: Clock
) -> None:
    access.record_failure("nodes", UNREACHABLE)
    assert not access.is_rejected

    access.record_failure("nodes", FORBIDDEN)
    access.record_failure("nodes", UNREACHABLE)
    clock.now_s = 60.0

    assert access.problem() is not None


def test_access_check_forgets_a_403_as_soon_as_the_api_server_answers_with_another_status(
    access: Access, clock: Clock
) -> None:
    access.record_failure("nodes", FORBIDDEN)
    access.record_failure("nodes", ApiError(503, "ServiceUnavailable", "later"))
    clock.now_s = 60.0

    assert access.problem() is None
