"""Tests where and when a batch of client jobs runs the caller's code, and how it stops."""

import asyncio
import itertools
import sqlite3
import threading
from contextlib import asynccontextmanager, closing

import pytest

from sandberth.client import Client
from sandberth.client.batches import run_all
from sandberth.client.batchstarts import BatchStarts
from sandberth.client.tasks import cancel
from sandberth.kube.api.kubeconfig import ClusterAccess


@pytest.fixture
def open_images():
    return []


@pytest.fixture
def client(monkeypatch, refusing_url, open_images):
    """A Client whose Sandboxes are just the names of their images."""

    @asynccontextmanager
    async def open_sandbox(_starts, image):
        open_images.append(image)
        try:
            yield image
        finally:
            open_images.remove(image)

    monkeypatch.setattr(BatchStarts, "open", open_sandbox)
    with Client(access=ClusterAccess(refusing_url)) as client:
        yield client


async def test_cancelling_a_batch_of_jobs_starts_no_further_job_even_if_the_running_one_raises_an_error():
    started = asyncio.Queue()

    async def job(item):
        started.put_nowait(item)
        try:
            await asyncio.sleep(0 if item else 60)
        finally:
            raise OSError

    batch = asyncio.create_task(run_all(job, range(5), limit=1, progress=False, return_exceptions=True))
    await started.get()
    await cancel(batch)

    assert batch.cancelled()
    assert started.empty()


def test_map_reads_an_iterator_that_belongs_to_the_calling_thread(client):
    with closing(sqlite3.connect(":memory:")) as database:
        rows = database.execute("values (1), (2), (3)")

        assert client.map(lambda _, row: row[0], rows, "image", limit=2) == [1, 2, 3]


def test_event_loop_keeps_running_while_map_is_in_any_of_the_callers_code(client):
    def through_the_loop(value):
        return client._loop.call(asyncio.sleep(0, value))

    class Dataset:
        def __len__(self):
            return through_the_loop(2)

        def __iter__(self):
            return map(through_the_loop, through_the_loop("ab"))

    assert client.map(lambda image, _: through_the_loop(image), Dataset(), through_the_loop) == ["a", "b"]


def test_map_reads_an_endless_generator_no_further_ahead_than_its_limit(client):
    finished = []

    def endless():
        for number in itertools.count():
            assert number < len(finished) + 3
            yield number

    def work(_, number):
        if number == 20:
            raise ZeroDivisionError
        finished.append(number)

    with pytest.raises(ZeroDivisionError):
        client.map(work, endless(), "image", limit=3)


@pytest.mark.parametrize("kind", [TimeoutError, SystemExit])
def test_error_of_the_iterator_ends_map_and_deletes_its_sandboxes(client, open_images, kind):
    started = threading.Event()
    may_end = threading.Event()

    def items():
        yield "first"
        assert started.wait(30)
        raise kind

    def work(*_):
        started.set()
        may_end.wait(30)

    with pytest.raises(kind):
        client.map(work, items(), str, return_exceptions=True)

    assert open_images == []
    may_end.set()
