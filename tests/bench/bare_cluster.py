"""A local cluster without the Sandberth operator, for measuring API requests in isolation."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import yaml

from sandberth.lab.cluster.display import display_for_stderr
from sandberth.lab.cluster.kubectl import run_kubectl
from sandberth.lab.cluster.local import LocalCluster


@contextmanager
def bare_cluster(
    name: str, crds: Sequence[dict[str, Any]], *, nodes: int, scheduler: bool = False
) -> Iterator[LocalCluster]:
    """Yield a new local cluster with these CRDs, and remove it afterwards. Raises ClusterError."""
    cluster = LocalCluster.up(
        name, nodes=nodes, scheduler=scheduler, audit=False, new=True, progress=display_for_stderr()
    )
    try:
        run_kubectl(cluster, "create", "-f", "-", text=yaml.safe_dump_all(crds))
        run_kubectl(cluster, "wait", "--for=condition=Established", "crd", *(crd["metadata"]["name"] for crd in crds))
        yield cluster
    finally:
        cluster.down()
