"""`sandberth wait`: returns when Sandboxes are ready, running, finished or deleted, or as soon as one never will be."""

import asyncio
import logging
from collections.abc import Mapping, Sequence
from typing import Annotated, Any

import typer

from sandberth.cli.common.durations import duration_seconds
from sandberth.cli.common.question import Context, Kubeconfig, Namespace, NoAnswer, ask
from sandberth.cli.sandboxes.connected import Timeout
from sandberth.cli.sandboxes.goals import Goal, verdict
from sandberth.cli.sandboxes.listing import QUALIFIED, name_of, state_text
from sandberth.core.wording import printable
from sandberth.kube.api import clock
from sandberth.kube.api.client import Client, decoded
from sandberth.kube.api.informer import Informer
from sandberth.kube.api.listing import list_objects
from sandberth.kube.api.paths import sandbox_path
from sandberth.kube.api.store import Store, mapping_key
from sandberth.kube.names import Phase

_SHOWN = 3


def wait_for_sandboxes(
    sandboxes: Annotated[
        list[str], typer.Argument(metavar="NAME", help="Names, also as `list -o name` gives them: sandbox/NAME.")
    ],
    *,
    goal: Annotated[Goal, typer.Option("--for", help="What to wait for.")] = Goal.READY,
    timeout: Timeout = "5m",
    namespace: Namespace = None,
    kubeconfig: Kubeconfig = None,
    context: Context = None,
) -> None:
    """Wait until Sandboxes reach a state.

    The exit code is 1 on timeout, or if one can no longer reach it.

    finished: the program has ended. The exit code is 1 if it has failed, or was stopped at its shutdown time.

    To select Sandboxes by label, use `kubectl wait -l`.

    Example: sandberth wait box --for finished --timeout 10m
    """
    # Hide warnings about broken watches, because the informer reopens them.
    logging.getLogger("sandberth").addHandler(logging.NullHandler())
    wanted = list(dict.fromkeys(name_of([each]) for each in sandboxes))
    seconds = duration_seconds(timeout)
    ask(kubeconfig, context, lambda client: _wait(client, namespace, wanted, goal, seconds))


class _Waiting:
    """Tracks the Sandboxes that `sandberth wait` still waits for, and the UID that each had when the wait began."""

    def __init__(self, goal: Goal, wanted: Sequence[str], found: Mapping[str, Mapping[str, Any]]) -> None:
        self.goal = goal
        self.left = list(wanted)
        self.uids = {name: found[name]["metadata"]["uid"] for name in wanted if name in found}

    def check(self, by_uid: Mapping[str, Mapping[str, Any]]) -> None:
        """Print each Sandbox that has reached the goal. Raises NoAnswer for one that never will."""
        for name in list(self.left):
            uid = self.uids.get(name)
            end = verdict(by_uid.get(uid) if uid else None, self.goal, existed=uid is not None)
            if end is not None:
                line = printable(f"{QUALIFIED}{name} {end.text}")
                if not end.is_met:
                    raise NoAnswer(line)
                typer.echo(line)
                self.left.remove(name)


async def _wait(client: Client, namespace: str | None, wanted: list[str], goal: Goal, seconds: float) -> None:
    """Wait until all named Sandboxes reach the goal. Raises NoAnswer on timeout or if one never can."""
    path = sandbox_path(namespace or client.access.namespace)
    params = {"fieldSelector": f"metadata.name={wanted[0]}"} if len(wanted) == 1 else {}
    # List the Sandboxes directly first, so that a missing permission is reported. The informer would retry for ever.
    found = {item["metadata"]["name"]: item for item in await list_objects(client, path, params)}
    waiting = _Waiting(goal, wanted, found)
    listed = {item["metadata"]["uid"]: item for item in found.values()}
    waiting.check(listed)
    if not waiting.left:
        return
    store: Store[dict[str, Any]] = Store(mapping_key)
    informer: Informer[dict[str, Any]] = Informer(client, path, store, decoded, params=params)
    changed = asyncio.Event()
    ended: dict[str, dict[str, Any]] = {}  # Remembers the result of Sandboxes that are deleted right after they finish.

    def note(old: dict[str, Any] | None, new: dict[str, Any] | None) -> None:
        if new is None and old and (old.get("status") or {}).get("phase") in {Phase.SUCCEEDED, Phase.FAILED}:
            ended[old["metadata"]["uid"]] = old
        changed.set()

    store.subscribe(note)
    stream = asyncio.create_task(informer.run())
    try:
        async with clock.ticking_timeout(seconds):
            await informer.synced()
            while waiting.left:
                changed.clear()
                gone = {} if goal is Goal.DELETED else ended
                waiting.check(gone | {item["metadata"]["uid"]: item for item in store})
                if waiting.left:
                    await changed.wait()
    except TimeoutError as error:
        newest = {item["metadata"]["uid"]: item for item in store} if informer.is_synced else listed
        raise NoAnswer(_too_late(waiting, newest, informer.obstacle, seconds)) from error
    finally:
        stream.cancel()
        await asyncio.gather(stream, return_exceptions=True)


def _too_late(waiting: _Waiting, by_uid: Mapping[str, Mapping[str, Any]], obstacle: str | None, seconds: float) -> str:
    if obstacle is not None:
        return f"not {waiting.goal} within {seconds:g} s: {printable(obstacle)}"
    states = []
    for name in waiting.left[:_SHOWN]:
        sandbox = by_uid.get(waiting.uids[name])
        states.append(f"{QUALIFIED}{name} is {state_text(sandbox) if sandbox is not None else 'gone'}")
    more = len(waiting.left) - _SHOWN
    return printable(f"not {waiting.goal} within {seconds:g} s: {'; '.join(states)}{f'; {more} more' * (more > 0)}")
