"""The loop of `sandberth top --watch`."""

import asyncio
import gc
import logging
import weakref
from contextlib import nullcontext

import pytest

from sandberth.cli.inspection.live import show_live
from sandberth.core.errors import SandberthError


class Outage:
    """A snapshot whose refreshes fail. Like a failed request, each leaves an error in a reference cycle."""

    def __init__(self, refreshes):
        self.refreshes = refreshes
        self.errors = weakref.WeakSet()
        self.most_errors = 0

    def following(self):
        return nullcontext()

    async def refresh(self):
        self.most_errors = max(self.most_errors, len(self.errors))
        self.refreshes -= 1
        if not self.refreshes:
            raise asyncio.CancelledError
        error = SandberthError("no response")
        error.cycles = [[error] for _ in range(1_000)]
        self.errors.add(error)
        raise error


@pytest.fixture
def _collector_as_at_the_start(caplog):
    caplog.set_level(logging.WARNING, "sandberth")  # So that pytest restores the level.
    thresholds = gc.get_threshold()
    gc.disable()
    gc.set_threshold(500_000)
    yield
    gc.set_threshold(*thresholds)
    gc.enable()


@pytest.mark.usefixtures("_collector_as_at_the_start")
async def test_watch_frees_the_errors_of_a_long_outage():
    outage = Outage(refreshes=200)

    await show_live(outage, 0, list)

    assert outage.most_errors < 100
