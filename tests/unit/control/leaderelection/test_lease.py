"""Tests when a candidate may acquire the Lease and when a leader must exit, each going by its own clock."""

import pytest

from sandberth.control.leaderelection.candidate import (
    LeaseCandidate,
    LeaseRecord,
    Leave,
    Read,
    Sleep,
    Step,
    Timing,
    Write,
)

TIMING = Timing(15.0)


def a_candidate(identity: str = "me") -> LeaseCandidate:
    return LeaseCandidate(identity, TIMING)


def a_record(version: int = 1, holder: str = "other", duration: float = 15.0) -> LeaseRecord:
    return LeaseRecord(str(version), holder, duration)


def a_leader(at_s: float = 100.0) -> LeaseCandidate:
    candidate = a_candidate()
    candidate.record_read(None, at_s)
    candidate.record_write(a_record(1, "me"), at_s)
    return candidate


def step_after_reading(candidate: LeaseCandidate, record: LeaseRecord | None, now_s: float) -> Step:
    """Let the election candidate read the Lease `record`, and return the candidate's next step."""
    step = candidate.advance(now_s)
    assert step == Read(), step
    candidate.record_read(record, now_s)
    return candidate.advance(now_s)


# --- Candidates ---


def test_first_step_of_a_replica_in_leader_election_is_to_read_the_lease() -> None:
    assert a_candidate().advance(0.0) == Read()


@pytest.mark.parametrize("record", [None, a_record(holder="")])
def test_election_candidate_acquires_a_missing_or_released_lease_immediately(record: LeaseRecord | None) -> None:
    assert step_after_reading(a_candidate(), record, 50.0) == Write(record)


def test_election_candidate_reads_a_held_lease_every_second() -> None:
    candidate = a_candidate()

    assert step_after_reading(candidate, a_record(), 50.0) == Sleep(1.0)
    assert candidate.advance(50.5) == Sleep(0.5)
    assert candidate.advance(51.0) == Read()


def test_lease_expires_only_after_it_was_seen_unchanged_for_its_full_duration() -> None:
    candidate = a_candidate()
    step_after_reading(candidate, a_record(), 50.0)

    last = step_after_reading(candidate, a_record(), 64.75)

    assert last == Sleep(0.25)
    assert step_after_reading(candidate, a_record(), 65.0) == Write(a_record())


def test_standby_restarts_its_wait_for_the_lease_to_expire_whenever_the_lease_changes() -> None:
    candidate = a_candidate()
    step_after_reading(candidate, a_record(1), 50.0)
    step_after_reading(candidate, a_record(2), 64.0)

    assert isinstance(step_after_reading(candidate, a_record(2), 78.9), Sleep)
    assert step_after_reading(candidate, a_record(2), 79.0) == Write(a_record(2))


def test_election_candidate_uses_the_lease_duration_that_the_holder_wrote() -> None:
    candidate = a_candidate()
    step_after_reading(candidate, a_record(duration=60.0), 50.0)

    assert isinstance(step_after_reading(candidate, a_record(duration=60.0), 109.0), Sleep)
    assert isinstance(step_after_reading(candidate, a_record(duration=60.0), 110.0), Write)


def test_standby_waits_a_full_lease_duration_if_the_lease_of_the_leader_is_deleted() -> None:
    candidate = a_candidate()
    step_after_reading(candidate, a_record(), 50.0)

    assert isinstance(step_after_reading(candidate, None, 55.0), Sleep)
    assert isinstance(step_after_reading(candidate, None, 69.0), Sleep)
    assert step_after_reading(candidate, None, 70.0) == Write(None)


def test_standby_that_was_paused_for_long_rereads_the_lease_before_trying_to_take_it() -> None:
    candidate = a_candidate()
    step_after_reading(candidate, a_record(1), 50.0)

    assert candidate.advance(5000.0) == Read()
    candidate.record_read(a_record(2), 5000.0)
    assert candidate.advance(5000.0) == Sleep(1.0)


def test_election_candidate_that_loses_the_race_for_the_lease_waits() -> None:
    candidate = a_candidate()
    assert isinstance(step_after_reading(candidate, a_record(1, ""), 50.0), Write)

    candidate.record_failure(50.1)

    assert isinstance(candidate.advance(50.1), Sleep)
    assert step_after_reading(candidate, a_record(2, "faster"), 50.6) == Sleep(1.0)
    assert not candidate.leads


def test_replica_that_finds_its_name_in_the_lease_after_a_failed_write_renews_it_before_leading() -> None:
    candidate = a_candidate()
    step_after_reading(candidate, a_record(1, ""), 50.0)
    candidate.record_failure(53.0)

    step = step_after_reading(candidate, a_record(2, "me"), 53.5)

    assert step == Write(a_record(2, "me"))
    assert not candidate.leads


# --- Leaders ---


def test_leaders_deadline_for_renewing_the_lease_comes_before_the_lease_expires() -> None:
    leader = a_leader(at_s=100.0)

    assert leader.valid_until_s == 100.0 + TIMING.deadline_seconds
    assert TIMING.deadline_seconds < TIMING.duration_seconds


def test_leader_renews_the_lease_with_the_resource_version_of_its_last_write() -> None:
    leader = a_leader(at_s=100.0)

    assert leader.advance(100.0) == Sleep(2.5)
    assert leader.advance(102.5) == Write(a_record(1, "me"))


def test_leader_counts_its_next_deadline_from_when_it_sent_the_lease_renewal_not_from_the_response() -> None:
    leader = a_leader(at_s=100.0)

    leader.record_write(a_record(2, "me"), 103.0)

    assert leader.valid_until_s == pytest.approx(115.0)


def test_leader_retries_renewal_until_its_deadline_and_then_exits() -> None:
    leader = a_leader(at_s=100.0)
    tries = 0

    now_s = 100.0
    while True:
        step = leader.advance(now_s)
        if isinstance(step, Leave):
            break
        if isinstance(step, Sleep):
            now_s += step.seconds
        else:
            tries += 1
            now_s += TIMING.call_seconds  # The request to renew the Lease times out.
            leader.record_failure(now_s)

    assert tries >= 2
    assert now_s < 100.0 + TIMING.deadline_seconds + TIMING.call_seconds


def test_leader_never_sleeps_past_its_lease_renewal_deadline() -> None:
    leader = a_leader(at_s=100.0)
    leader.record_failure(111.75)

    assert leader.advance(111.75) == Sleep(0.25)
    assert isinstance(leader.advance(112.0), Leave)


def test_leader_that_wakes_after_its_lease_renewal_deadline_exits_immediately() -> None:
    leader = a_leader(at_s=100.0)

    assert isinstance(leader.advance(3600.0), Leave)


@pytest.mark.parametrize("holder", ["other", ""])
def test_leader_exits_if_it_is_no_longer_the_lease_holder(holder: str) -> None:
    leader = a_leader(at_s=100.0)
    leader.record_failure(103.0)

    assert isinstance(step_after_reading(leader, a_record(9, holder), 103.6), Leave)


def test_leader_recreates_a_deleted_lease() -> None:
    leader = a_leader(at_s=100.0)
    leader.record_failure(103.0)

    assert step_after_reading(leader, None, 103.6) == Write(None)


@pytest.mark.parametrize("duration", [3.0, 5.0, 15.0, 60.0])
def test_hung_lease_renewal_leaves_time_for_a_retry_before_the_deadline(duration: float) -> None:
    timing = Timing(duration)

    retry_starts_s = timing.renew_seconds + timing.call_seconds + timing.retry_seconds

    assert retry_starts_s + duration / 10 <= timing.deadline_seconds
    assert timing.deadline_seconds < duration


def test_standby_tries_to_take_the_lease_only_after_the_leaders_renewal_deadline_has_passed() -> None:
    """Leader and standby share a clock only so that the test can compare times. Neither reads the other's time."""
    leader = a_leader(at_s=100.0)
    standby = a_candidate("other")
    # The standby replica sees the renewed Lease 0.2 s after the leader sent the renewal.
    standby.record_read(a_record(1, "me"), 100.2)

    now_s = 100.2
    while not isinstance(standby.advance(now_s), Write):
        now_s += 0.05
        if standby.advance(now_s) == Read():
            standby.record_read(a_record(1, "me"), now_s)

    assert now_s > leader.valid_until_s
