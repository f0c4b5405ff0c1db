"""Detects that the API server has gone back in time, as it does when etcd is restored from a backup.

A cache drops versions older than its own, so it would ignore the restored objects. And all that was derived from it
describes a history that no longer exists, so the only repair is to start again.

A list's resourceVersion alone does not show every restore, because etcd's manual advises raising the revision. The
objects keep their old versions, though.
"""

from typing import Any

from sandberth.core.errors import SandberthError
from sandberth.kube.api.store import Key, Store


class WentBack(SandberthError):  # noqa: N818 - The name describes the event, so it needs no "Error" suffix.
    def __init__(self, evidence: str) -> None:
        super().__init__(
            f"The API server went back {evidence}, as after a restore of etcd: the cache is no longer valid."
        )


def check_version(what: str, version: int, *, known: int) -> None:
    """Raise WentBack if a consistent read has returned an older version than was known before it began."""
    if version < known:
        raise WentBack(f"from version {known} to {version} of {what}")


class RestoreCheck:
    """Compares a consistent list with a store. Create it before the request, as later events may overtake the list."""

    def __init__(self, store: Store[Any], path: str) -> None:
        self._path = path
        self._versions = store.known_versions()

    def check(self, listed: Key) -> None:
        known = self._versions.get(listed.uid, 0)
        check_version(f"{listed.name} in {self._path}", listed.resource_version, known=known)
