"""One row for each SandboxPool, from the status that the leader last wrote."""

from collections.abc import Iterable
from typing import NamedTuple

from sandberth.kube.names import PoolReason
from sandberth.kube.resources.sandboxpool import SandboxPool, UnreadablePool

_HEALTHY = frozenset({PoolReason.FULL, PoolReason.FILLING, PoolReason.REPLACING})


class PoolRow(NamedTuple):
    """A SandboxPool's dashboard row. It omits status messages, which can quote the template or a program's output."""

    namespace: str
    name: str
    desired: int | None  # The desired number of Pods, or None if the spec cannot be read.
    ready: int
    starting: int
    used: int
    hits: int
    misses: int
    # The reason that the pool's status gives for its state, or None if no status has been written yet.
    reason: str | None

    @property
    def has_problem(self) -> bool:
        return self.reason is not None and self.reason not in _HEALTHY


def pool_rows(pools: Iterable[SandboxPool | UnreadablePool]) -> list[PoolRow]:
    return sorted(map(_row, pools), key=lambda row: (row.namespace, row.name))


def _row(pool: SandboxPool | UnreadablePool) -> PoolRow:
    status = pool.status
    desired = pool.spec.ready if isinstance(pool, SandboxPool) else None
    reason = next((each.reason for each in status.conditions if each.type == "Ready"), None)
    return PoolRow(
        namespace=pool.metadata.namespace,
        name=pool.name,
        desired=desired,
        ready=status.ready,
        starting=status.starting,
        used=status.used,
        hits=status.hits,
        misses=status.misses,
        reason=reason,
    )
