"""Tests the event loop behind the blocking Client with threads, interrupts, closing and forks."""

import asyncio
import inspect
import multiprocessing
import os
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import aclosing, suppress
from pathlib import Path

import pytest

from sandberth.client.background import BackgroundLoop, iterate
from sandberth.client.blocking import Client
from sandberth.client.threads import ThreadPerCall
from sandberth.kube.api.errors import Unreachable
from sandberth.kube.api.kubeconfig import ClusterAccess

ROOT = Path(__file__).parents[3]

INTERRUPTED = """
import asyncio, os, signal, sys
from sandberth.client.background import BackgroundLoop

async def work():
    try:
        {interrupt}
        await asyncio.sleep(600)
    finally:
        await asyncio.sleep(0)
        print("cleaned up", flush=True)

loop = BackgroundLoop()
try:
    loop.call(work())
except KeyboardInterrupt:
    print("interrupted", flush=True)
"""


OUTLIVING_MAIN_THREAD = """
import asyncio, threading
from sandberth.client.background import BackgroundLoop

async def resolve_host():
    return await asyncio.get_running_loop().getaddrinfo("localhost", 443)

def work():
    threading.main_thread().join()
    print("found" if loop.call(resolve_host()) else "nothing", flush=True)

loop = BackgroundLoop()
threading.Thread(target=work).start()
"""


async def nothing() -> None:
    pass


async def three() -> int:
    return 3


def test_blocking_client_passes_on_the_result_or_exception_of_the_coroutine_that_it_runs() -> None:
    async def fail() -> None:
        raise ZeroDivisionError

    loop = BackgroundLoop()

    assert loop.call(three()) == 3
    with pytest.raises(ZeroDivisionError):
        loop.call(fail())
    loop.close(nothing)
    assert loop.call(three()) == 3
    loop.close(nothing)


async def test_blocking_client_works_in_a_thread_that_already_runs_an_event_loop() -> None:
    loop = BackgroundLoop()

    assert loop.call(three()) == 3

    loop.close(nothing)


def test_blocking_client_runs_calls_from_several_threads_concurrently() -> None:
    loop = BackgroundLoop()
    barrier = threading.Barrier(4, timeout=30)

    async def meet() -> int:
        return await asyncio.to_thread(barrier.wait)

    found: list[int] = []

    def call() -> None:
        found.append(loop.call(meet()))

    threads = [threading.Thread(target=call) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(30)

    assert sorted(found) == [0, 1, 2, 3]
    loop.close(nothing)


def test_closing_the_blocking_client_cancels_a_running_coroutine_and_lets_it_clean_up() -> None:
    loop = BackgroundLoop()
    started = threading.Event()
    seen: list[str] = []

    async def work() -> None:
        try:
            started.set()
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0)
            seen.append("cleaned up")

    async def cleanup() -> None:
        seen.append("closed")

    def call() -> None:
        with pytest.raises(RuntimeError, match="closed by another thread"):
            loop.call(work())
        seen.append("raised")

    thread = threading.Thread(target=call, daemon=True)
    thread.start()
    assert started.wait(30)
    loop.close(cleanup)
    thread.join(30)

    assert seen[0] == "cleaned up"
    assert sorted(seen) == ["cleaned up", "closed", "raised"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "interrupt",
    ["os.kill(os.getpid(), signal.SIGINT)", "await asyncio.sleep(0.1); signal.raise_signal(signal.SIGINT)"],
    ids=["to the process", "to the loop's thread"],
)
def test_blocking_client_lets_the_running_coroutine_clean_up_after_ctrl_c(interrupt: str) -> None:
    program = INTERRUPTED.format(interrupt=interrupt)
    done = subprocess.run(
        [sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, check=False, timeout=60
    )

    assert done.stdout == "cleaned up\ninterrupted\n", done.stderr


@pytest.mark.parametrize("has_started", [False, True])
def test_ctrl_c_while_a_call_is_handed_to_the_loop_leaves_nothing_running(monkeypatch, has_started):
    loop = BackgroundLoop()
    started = threading.Event()

    async def running_loop():
        return asyncio.get_running_loop()

    async def work():
        started.set()
        await asyncio.Event().wait()

    def interrupt_once(callback):
        monkeypatch.undo()
        if has_started:
            event_loop.call_soon_threadsafe(callback)
            assert started.wait(30)
        raise KeyboardInterrupt

    event_loop = loop.call(running_loop())
    monkeypatch.setattr(event_loop, "call_soon_threadsafe", interrupt_once)
    coroutine = work()

    with pytest.raises(KeyboardInterrupt):
        loop.call(coroutine)

    assert inspect.getcoroutinestate(coroutine) == inspect.CORO_CLOSED
    assert started.is_set() == has_started
    loop.close(nothing)


@pytest.mark.slow
def test_blocking_client_still_resolves_host_names_after_the_main_thread_exits() -> None:
    done = subprocess.run(
        [sys.executable, "-c", OUTLIVING_MAIN_THREAD], cwd=ROOT, capture_output=True, text=True, check=False, timeout=60
    )

    assert done.stdout == "found\n", done.stderr


def test_client_executor_skips_a_call_that_is_cancelled_before_its_thread_starts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    targets: list[Callable[[], None]] = []

    class DeferredThread:
        """A fake thread whose target runs only when the test calls it."""

        def __init__(self, *, target: Callable[[], None], **_: object) -> None:
            self.start = lambda: targets.append(target)

    monkeypatch.setattr(threading, "Thread", DeferredThread)
    calls: list[int] = []
    outcome = ThreadPerCall().submit(calls.append, 1)

    assert outcome.cancel()
    targets[0]()

    assert calls == []


def test_blocking_client_raises_instead_of_deadlocking_if_called_from_its_own_event_loop() -> None:
    loop = BackgroundLoop()

    async def inside() -> None:
        with pytest.raises(RuntimeError, match="AsyncClient"):
            loop.call(three())

    loop.call(inside())
    loop.close(nothing)


def test_garbage_collected_client_closes_its_connections_and_stops_its_thread(refusing_url: str) -> None:
    client = Client(access=ClusterAccess(refusing_url))
    connection = client._loop.call(client._async._requests.connection())
    thread = client._loop._thread
    session = connection._session
    assert thread is not None
    assert session is not None

    del client

    thread.join(30)
    assert not thread.is_alive()
    assert session.closed


def test_client_can_be_used_again_after_it_was_closed(refusing_url: str) -> None:
    client = Client(access=ClusterAccess(refusing_url), request_timeout=0.2)

    def ask() -> None:
        with suppress(Unreachable):
            client.list()

    for _ in range(2):
        # Start 80 threads, so that some of them must wait for the client's limit on concurrent requests.
        threads = [threading.Thread(target=ask) for _ in range(80)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(30)
        with pytest.raises(Unreachable):
            client.list()
        client.close()


def test_closing_an_unused_client_starts_no_thread(refusing_url: str) -> None:
    client = Client(access=ClusterAccess(refusing_url))

    client.close()

    assert client._loop._thread is None


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_client_raises_an_error_when_used_in_a_forked_child(refusing_url: str) -> None:
    client = Client(access=ClusterAccess(refusing_url))
    client._loop.call(three())

    def in_the_child() -> None:
        try:
            client.list()
        except RuntimeError as error:
            os._exit(7 if "fork" in str(error) else 8)
        os._exit(9)

    child = multiprocessing.get_context("fork").Process(target=in_the_child)
    child.start()
    child.join(30)

    assert child.exitcode == 7
    client.close()


def test_closing_the_loop_closes_unfinished_generators_without_errors(caplog):
    closed = []

    async def inner():
        try:
            yield "line"
        finally:
            await asyncio.sleep(0)
            closed.append("stream")

    async def outer():
        async with aclosing(inner()) as lines:
            async for line in lines:
                yield line

    async def cleanup():
        closed.append("connection")

    loop = BackgroundLoop()
    threads = set(threading.enumerate())
    lines = iterate(loop, outer(), str)
    assert next(lines) == "line"
    loop.close(cleanup)
    lines.close()
    assert closed == ["stream", "connection"]
    assert caplog.text == ""
    assert set(threading.enumerate()) <= threads
