"""A host cannot make the gateway parse without end."""

from types import SimpleNamespace
from unittest.mock import Mock

from sandberth.gateway import answers

INTERIM = b"HTTP/1.1 102 Processing\r\n\r\n"
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


def pass_on(*exchanges):
    """Return what the client gets of each answer. Only the last request is its connection's last."""
    received = []

    def send(data):
        received[-1] += data
        return len(data)

    sender = answers.Answers(SimpleNamespace(send=send))
    for number, data in enumerate(exchanges, 1):
        received.append(b"")
        sender.expect(b"GET", is_last=number == len(exchanges), wants_close=False)
        unsent = data
        while unsent:
            unsent = unsent[sender.send(unsent) :]
    return received


def test_endless_interim_answers_pass_whole_but_only_the_first_are_parsed(monkeypatch):
    parse = Mock(wraps=answers._parse)
    monkeypatch.setattr(answers, "_parse", parse)

    assert pass_on(INTERIM * 1000 + OK) == [INTERIM * 1000 + OK]
    assert parse.call_count <= 10


def test_interim_answers_of_earlier_requests_do_not_keep_the_client_from_being_told_to_close():
    *_, last = pass_on(*[INTERIM + OK] * 20)

    assert b"Connection: close" in last
