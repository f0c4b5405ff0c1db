"""A watch through kubectl that misses no event. If a busy API server closes it, it resumes where it stopped."""

import json
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from threading import Event, Thread
from typing import Any


@contextmanager
def watched(get: Sequence[str], path: str, version: str, on_event: Callable[[dict[str, Any]], None]) -> Iterator[None]:
    """Call `on_event` from a thread for each event since a resourceVersion. `get` is `kubectl get --raw`."""
    over = Event()
    processes: list[subprocess.Popen[str]] = []

    def follow() -> None:
        since = version
        while not over.is_set():
            url = f"{path}?watch=1&timeoutSeconds=3600&resourceVersion={since}"
            with subprocess.Popen([*get, url], stdout=subprocess.PIPE, text=True) as process:
                processes.append(process)
                assert process.stdout is not None
                for line in process.stdout:
                    # An incomplete line means that the watch ended in the middle of an event.
                    if not line.endswith("\n"):
                        break
                    event = json.loads(line)
                    if event["type"] == "ERROR":
                        raise AssertionError(f"what the watch of {path} shows is not everything: {event['object']}")
                    since = event["object"]["metadata"]["resourceVersion"]
                    on_event(event)
            over.wait(0.2)

    reader = Thread(target=follow, daemon=True)
    reader.start()
    try:
        yield
    finally:
        over.set()
        while reader.is_alive():
            for process in tuple(processes):
                process.kill()
            reader.join(0.1)
