"""Tests the limit on concurrent requests, which falls when the server is busy and rises when it is fast."""

import pytest

from sandberth.control.queue.limiter import Limiter


class Clock:
    now = 100.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


def begin(limiter, tenant, count):
    for _ in range(count):
        limiter.begin(tenant)


def test_concurrency_limiter_halves_its_limit_only_once_if_many_responses_signal_overload_together(clock):
    limiter = Limiter(64, clock=clock)

    for number in range(64):
        limiter.adjust(f"team-{number}", 0.1, busy=True)
    assert limiter.limit == 32
    clock.now += 1
    limiter.adjust("team", 0.1, busy=True)

    assert limiter.limit == 16


def test_busy_server_lowers_the_limit_of_all_tenants(clock):
    limiter = Limiter(8, clock=clock)
    limiter.adjust("one", 0.1, busy=True)

    begin(limiter, "other", 4)

    assert not limiter.has_room()


def test_slow_responses_lower_only_their_own_tenants_limit_down_to_the_minimum(clock):
    limiter = Limiter(64, min_limit=2, clock=clock)
    begin(limiter, "slow", 2)

    limiter.adjust("slow", 1.5)
    assert limiter.limit == pytest.approx(51.2)
    for _ in range(100):
        clock.now += 1
        limiter.adjust("slow", 5.0)

    assert limiter.limit == 2
    begin(limiter, "other", 63)
    assert (limiter.admits("slow"), limiter.admits("other"), limiter.has_room()) == (False, True, True)


def test_concurrency_limiter_raises_its_limit_on_fast_responses_up_to_the_maximum(clock):
    limiter = Limiter(8, clock=clock)
    limiter.begin("team")
    limiter.adjust("team", 0.1, busy=True)
    assert limiter.limit == 4

    for _ in range(4):
        limiter.adjust("team", 0.01)
    assert 4.8 < limiter.limit <= 5
    for _ in range(1000):
        limiter.adjust("team", 0.01)

    assert limiter.limit == 8


def test_work_that_hangs_leaves_its_slots_to_other_tenants_up_to_three_times_the_limit(clock):
    limiter = Limiter(4, clock=clock)
    has_room = []

    for tenant in "abc":
        begin(limiter, tenant, 4)
        assert not limiter.has_room()
        assert not limiter.is_blocked(tenant)
        clock.now += 1
        assert limiter.is_blocked(tenant)
        has_room.append(limiter.has_room())

    assert has_room == [True, True, False]


@pytest.mark.parametrize("until", ["a request succeeds", "time passes"])
def test_tenant_whose_webhook_fails_is_blocked_for_a_while_and_lowers_no_other_limit(clock, until):
    limiter = Limiter(8, clock=clock)

    limiter.adjust("team", 10, webhook_failure="failed calling webhook")

    assert (limiter.is_blocked("team"), limiter.is_blocked("other"), limiter.limit) == (True, False, 8)
    if until == "time passes":
        clock.now += 120
    else:
        limiter.adjust("team", 0.01)
    assert not limiter.is_blocked("team")
