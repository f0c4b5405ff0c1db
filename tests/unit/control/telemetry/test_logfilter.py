"""Tests that repeated log messages are suppressed and counted, while placement decisions are always logged."""

import logging

import pytest

from sandberth.control.telemetry.logfilter import NEVER_SUPPRESS, RepeatFilter


class Clock:
    now_s = 0.0

    def __call__(self) -> float:
        return self.now_s


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def log(clock: Clock, caplog: pytest.LogCaptureFixture) -> logging.Logger:
    logger = logging.getLogger("test.repeats")
    logger.filters[:] = [RepeatFilter(clock)]
    caplog.set_level(logging.INFO, logger.name)
    return logger


def test_log_filter_suppresses_a_message_after_twenty_repeats_and_reports_their_count(
    log: logging.Logger, clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    for number in range(120):
        log.info("Sandbox %d: no answer.", number)
    assert len(caplog.messages) == 20

    clock.now_s = 11
    log.info("Sandbox %d: no answer.", 120)

    assert caplog.messages[-1] == "Sandbox 120: no answer. (100 similar lines were dropped)"


def test_log_filter_suppresses_neither_a_new_message_nor_any_placement_decision(
    log: logging.Logger, caplog: pytest.LogCaptureFixture
) -> None:
    for number in range(50):
        log.info("Sandbox %d: no answer.", number)
        log.info("Sandbox %d goes to a node.", number, extra=NEVER_SUPPRESS)
    log.warning("Something else.")

    assert sum("goes to" in text for text in caplog.messages) == 50
    assert sum("no answer" in text for text in caplog.messages) == 20
    assert caplog.messages[-1] == "Something else."
