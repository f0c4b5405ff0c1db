"""A slow reader of a watch gets the latest state of each Sandbox, without duplicate events."""

from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from sandberth.client.changes import Changes

Body = dict[str, Any]


def a_state(uid: str, version: int) -> Body:
    return {"metadata": {"uid": uid, "resourceVersion": str(version)}}


async def read_events(changes: Changes) -> list[tuple[str, str, int]]:
    found: list[tuple[str, str, int]] = []
    changes.wake()
    while (event := await changes.next()) is not None:
        metadata = event.body["metadata"]
        found.append((event.change, metadata["uid"], int(metadata["resourceVersion"])))
        changes.wake()
    return found


async def test_client_watch_merges_unread_events_into_at_most_one_per_sandbox() -> None:
    changes = Changes()
    known = a_state("known", 1)
    changes.put(None, a_state("new", 2))
    changes.put(known, a_state("known", 3))
    changes.put(a_state("new", 2), a_state("new", 4))
    changes.put(None, a_state("brief", 5))
    changes.put(a_state("brief", 5), None)
    changes.put(a_state("known", 3), None)

    assert await read_events(changes) == [("ADDED", "new", 4), ("DELETED", "known", 3)]


@given(steps=st.lists(st.tuples(st.sampled_from("abc"), st.booleans()), max_size=30), reads=st.sets(st.integers(0, 30)))
async def test_client_watch_gives_a_slow_reader_the_latest_state_of_every_sandbox(
    steps: list[tuple[str, bool]], reads: set[int]
) -> None:
    changes = Changes()
    stored: dict[str, Body] = {}
    known: dict[str, int] = {}

    async def read() -> None:
        for change, uid, version in await read_events(changes):
            assert (change == "ADDED") == (uid not in known)
            known[uid] = version
            if change == "DELETED":
                del known[uid]

    for version, (uid, exists) in enumerate(steps):
        old = stored.pop(uid, None)
        new = a_state(uid, version) if exists else None
        if new is not None:
            stored[uid] = new
        if old is not None or new is not None:
            changes.put(old, new)
        if version in reads:
            await read()
    await read()

    assert known == {uid: int(body["metadata"]["resourceVersion"]) for uid, body in stored.items()}
