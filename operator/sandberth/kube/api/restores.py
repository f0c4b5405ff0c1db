"""Detects that the API server has gone back in time, as it does when etcd is restored from a backup.

A cache drops versions older than its own, so it would ignore the restored objects. And all that was derived from it
describes a history that no longer exists, so the only repair is to start again.

A list's resourceVersion alone does not show every restore, because etcd's manual advises raising the revision. The
objects keep their old versions, though.

One old response proves nothing: with kine instead of etcd, as in k3s, an API server can lag behind another by a second.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Any

from sandberth.core.errors import SandberthError
from sandberth.kube.api.store import Key, Store

LOG = logging.getLogger(__name__)
_MAX_LAG_SECONDS = 3.0


class WentBack(SandberthError):  # noqa: N818 - The name describes the event, so it needs no "Error" suffix.
    def __init__(self, evidence: str) -> None:
        super().__init__(
            f"The API server went back {evidence}, as after a restore of etcd: the cache is no longer valid."
        )
        self.evidence = evidence


def check_version(what: str, version: int, *, known: int) -> None:
    """Raise WentBack if a consistent read has returned an older version than was known before it began."""
    if version < known:
        raise WentBack(f"from version {known} to {version} of {what}")


async def read_despite_lag[T](read: Callable[[], Awaitable[T]]) -> T:
    """Return the result of `read`. Raises WentBack only if it does so twice, with time to catch up in between.

    `read` must compare with the same versions both times, or a server that always lags a little would fail again.
    """
    try:
        return await read()
    except WentBack as error:
        LOG.info("The API server seems to have gone back %s; reading again.", error.evidence)
    await asyncio.sleep(_MAX_LAG_SECONDS)
    return await read()


class RestoreCheck:
    """Compares a consistent list with a store. Create it before the request, as later events may overtake the list."""

    def __init__(self, store: Store[Any], path: str) -> None:
        self._path = path
        self._versions = store.known_versions()

    def check(self, listed: Key) -> None:
        known = self._versions.get(listed.uid, 0)
        check_version(f"{listed.name} in {self._path}", listed.resource_version, known=known)
