"""Tests what a replica's journal keeps, and when it reports that."""

import pytest

from sandberth.kube.gatewayfeed import (
    MAX_HISTORIES,
    MAX_LINE_BYTES,
    MAX_REFUSED,
    MAX_USED,
    OUT_OF_REACH,
    Entry,
    Journal,
    Report,
    Update,
    line_of,
)

LEARNING = Entry("box", frozenset({"*"}))
LISTED = Entry("box", frozenset({"*.test"}))


@pytest.fixture
def journal():
    return Journal()


def exchange(journal, *asked):
    """Deliver a report, let the update ask for these Sandboxes, and return the next report's histories."""
    journal.take_answer(Report(histories=journal.unreported_histories()), Update({}, asked=list(asked)))
    return journal.unreported_histories()


def test_list_without_the_wildcard_records_no_name_and_reports_only_when_asked(journal):
    journal.note_use(LISTED, "a.test")
    for wall_s, number in enumerate((*range(100), 95)):
        journal.note_refusal(LISTED, str(number), wall_s, set())
    assert journal.unreported_histories() == {}

    (history,) = exchange(journal, "box", "unknown").values()

    assert history.used == []
    assert sorted(history.refused, key=history.refused.get) == [
        str(each) for each in (*range(90, 95), 96, 97, 98, 99, 95)
    ]
    assert exchange(journal) == {}


def test_name_is_reported_until_an_update_has_followed_its_report(journal):
    journal.note_use(LEARNING, "a.test")
    journal.unreported_histories()  # The connection breaks.
    report = Report(histories=journal.unreported_histories())
    assert report.histories["box"].used == ["a.test"]

    journal.note_use(LEARNING, "b.test")
    journal.take_answer(report, Update({}))
    assert journal.unreported_histories()["box"].used == ["a.test", "b.test"]

    exchange(journal)
    journal.note_use(LEARNING, "a.test")
    assert journal.unreported_histories() == {}


def test_delivered_histories_are_reported_once_more_for_a_new_leader_or_a_stop(journal):
    journal.note_use(LEARNING, "a.test")
    journal.note_refusal(Entry("other", frozenset()), "b.test", 1.0, set())
    exchange(journal)

    journal.report_all_again()

    assert journal.unreported_histories().keys() == {"box", "other"}
    assert exchange(journal) == {}


def test_flood_of_names_is_reported_a_bounded_number_of_times(journal):
    reports = 0
    for number in range(10_000):
        journal.note_use(LEARNING, f"n{number}.test")
        reports += len(journal.unreported_histories())
        exchange(journal)

    assert reports == len(exchange(journal, "box")["box"].used) == MAX_USED + 1


def test_full_journal_keeps_the_sandboxes_that_were_active_last_and_fits_into_half_a_line(journal):
    hosts = [f"{number:0248}.test" for number in range(MAX_USED + 1)]
    for number in range(MAX_HISTORIES + 10):
        entry = Entry(f"{number:036}", LEARNING.hosts)
        for name in hosts:
            journal.note_use(entry, name)
        for name in hosts[:MAX_REFUSED]:
            journal.note_refusal(entry, f"{name}:65535 {OUT_OF_REACH}", 1_800_000_000.123456, set())
        journal.note_use(LEARNING, "a.test")

    histories = journal.unreported_histories()

    assert len(histories) == MAX_HISTORIES
    assert {"box", entry.uid} <= histories.keys()
    assert len(line_of(Report(histories=histories))) < MAX_LINE_BYTES / 2
