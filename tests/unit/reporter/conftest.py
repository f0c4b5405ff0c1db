"""Fixtures for the reporter's unit tests."""

import pytest

from sandberth.reporter.connection import Connection


@pytest.fixture(autouse=True)
def close_connections(monkeypatch):
    """Close the reporter's connections after each test. The reporter itself keeps them open until its process ends."""
    opened = []
    initialise = Connection.__init__

    def open_connection(connection, *arguments):
        initialise(connection, *arguments)
        opened.append(connection)

    monkeypatch.setattr(Connection, "__init__", open_connection)
    yield
    for each in opened:
        each.close()
