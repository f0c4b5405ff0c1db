"""A cache for one kind of object. It holds the newest state of every UID and notifies listeners of changes.

`observe` takes events and write responses, and `replace` takes lists. Any order and repetition is safe, because stale
states are dropped. The module has no I/O and no `await`.
"""

import logging
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

# A listener is called with the old and the new object. Its return value is ignored.
type Listener[T] = Callable[[T | None, T | None], object]

LOG = logging.getLogger(__name__)
# The cache remembers this many deleted objects in order to ignore late watch events about them. At 300 deletions per
# second that covers about 30 s, far longer than an event is delayed.
_TOMBSTONES = 8_192


class Key(NamedTuple):
    uid: str
    namespace: str
    name: str
    resource_version: int


def attribute_key(item: Any) -> Key:
    """Return the key of an object with attributes uid, namespace, name and resource_version."""
    return Key(item.uid, item.namespace, item.name, item.resource_version)


def mapping_key(item: Any) -> Key:
    """Return the key of a Kubernetes object as decoded from JSON; namespace is "" if it has none."""
    metadata = item["metadata"]
    return Key(metadata["uid"], metadata.get("namespace") or "", metadata["name"], int(metadata["resourceVersion"]))


class Store[T]:
    """The newest known state of each object, keyed by UID.

    Listeners get (old, new) synchronously and in order: (None, new) for a new UID, (old, None) for a deletion. A
    listener's exception is logged and counted. It affects neither the state nor other listeners.

    `old` is only what the cache knew. An object's true last state is in the watch event of its deletion, and goes to
    `last_state_listener` first. A deletion that a list or a read reveals has none.
    """

    def __init__(self, key: Callable[[T], Key] = attribute_key, *, tombstones: int = _TOMBSTONES) -> None:
        self._key = key
        self._items: dict[str, T] = {}
        self._versions: dict[str, int] = {}  # The newest resourceVersion seen for each existing object, by UID.
        self._uids: dict[tuple[str, str], str] = {}
        # Maps a deleted object's UID to the resourceVersion up to which its events are stale.
        self._tombstones: dict[str, int] = {}
        self._tombstone_limit = tombstones
        self._listeners: list[Listener[T]] = []
        self.last_state_listener: Callable[[T], None] | None = None
        self._passed = 0
        self.listener_errors = 0

    def __len__(self) -> int:
        return len(self._items)

    def __iter__(self) -> Iterator[T]:
        return iter(list(self._items.values()))

    def __contains__(self, uid: object) -> bool:
        return uid in self._items

    @property
    def resource_version(self) -> int:
        """The resourceVersion up to which the store has seen every change, or 0 before the first list."""
        return self._passed

    def get(self, uid: str) -> T | None:
        return self._items.get(uid)

    def by_name(self, namespace: str, name: str) -> T | None:
        """Return the cached object with this name, or None. The namespace is "" for cluster-scoped objects."""
        uid = self._uids.get((namespace, name))
        return None if uid is None else self._items[uid]

    def key_of(self, item: T) -> Key:
        return self._key(item)

    def has_seen(self, key: Key) -> bool:
        """Return whether the cache has already seen this version of the object, a later version, or its deletion."""
        return key.resource_version <= (self._versions.get(key.uid) or self._tombstones.get(key.uid, 0))

    def known_versions(self) -> dict[str, int]:
        """Return the newest resourceVersion by UID, also for recently deleted objects."""
        return self._tombstones | self._versions

    def subscribe(self, listener: Listener[T]) -> None:
        """Call `listener(old, new)` at each change from now on."""
        self._listeners.append(listener)

    def bookmark(self, resource_version: int) -> None:
        """Record that the watch has reached this resourceVersion."""
        self._passed = max(self._passed, resource_version)

    def observe(self, item: T, *, deleted: bool = False, in_stream: bool = True) -> None:
        """Apply one version of an object to the cache. Stale and repeated versions have no effect.

        Pass `in_stream=False` for an object that did not come from the watch, such as a write response. The store's
        `resource_version` then stays unchanged.
        """
        key = self._key(item)
        if deleted and in_stream and self.last_state_listener is not None:
            self.last_state_listener(item)
        if deleted:
            self.end(key)
        else:
            self._apply(key, item)
        if in_stream:
            self.bookmark(key.resource_version)

    def end(self, key: Key) -> None:
        """Record a deletion without reading the object's last state."""
        known = self._versions.get(key.uid)
        if known is None:
            self._add_tombstone(key.uid, key.resource_version)
        # A deletion may carry the same resourceVersion as the cached object, so an equal version is not stale.
        elif key.resource_version >= known:
            self._remove(key.uid, key.resource_version)

    def revise(self, item: T) -> None:
        """Replace a cached object with a recomputed form of the same resourceVersion, and notify the listeners."""
        key = self._key(item)
        old = self._items.get(key.uid)
        if old is not None and self._versions[key.uid] == key.resource_version:
            self._items[key.uid] = item
            self._notify(old, item)

    def replace(self, items: Iterable[T], resource_version: int) -> None:
        """Apply a complete list read at `resource_version`.

        Objects missing from the list are removed, unless their cached state is newer than the list.
        """
        states = [(self._key(item), item) for item in items]
        listed = {key.uid for key, _ in states}
        vanished = [uid for uid, version in self._versions.items() if uid not in listed and version <= resource_version]
        for uid in vanished:
            self._remove(uid, resource_version)
        for key, item in states:
            self._apply(key, item)
        self.bookmark(resource_version)

    def _apply(self, key: Key, item: T) -> None:
        if self.has_seen(key):
            return
        holder = self._uids.get((key.namespace, key.name))
        if holder is not None and holder != key.uid:
            if key.resource_version < self._versions[holder]:
                # The cache holds a newer object with the same name and another UID, so the object in this event has
                # been deleted.
                self._add_tombstone(key.uid, key.resource_version)
                return
            self._remove(holder, key.resource_version)
        old = self._items.get(key.uid)
        # A deleted object can return: a watch also reports a deletion when an object stops matching the label selector.
        # So forget any earlier deletion of this UID.
        self._tombstones.pop(key.uid, None)
        self._items[key.uid] = item
        self._versions[key.uid] = key.resource_version
        self._uids[key.namespace, key.name] = key.uid
        self._notify(old, item)

    def _remove(self, uid: str, resource_version: int) -> None:
        old = self._items.pop(uid)
        del self._versions[uid]
        key = self._key(old)
        del self._uids[key.namespace, key.name]
        self._add_tombstone(uid, resource_version)
        self._notify(old, None)

    def _add_tombstone(self, uid: str, resource_version: int) -> None:
        self._tombstones[uid] = max(resource_version, self._tombstones.pop(uid, 0))
        if len(self._tombstones) > self._tombstone_limit:
            del self._tombstones[next(iter(self._tombstones))]

    def _notify(self, old: T | None, new: T | None) -> None:
        for listener in tuple(self._listeners):
            try:
                listener(old, new)
            except Exception:
                self.listener_errors += 1
                LOG.exception("A listener failed on a change; the store continues.")
