"""A local cluster without nodes, with Karpenter, kube-scheduler, and Sandberth set up for an autoscaler."""

import os
from collections.abc import Callable, Iterator

import pytest

from sandberth.lab.cluster import services
from sandberth.lab.cluster.local import LocalCluster
from tests.autoscaler.fleet import Fleet, fleets_in
from tests.autoscaler.karpenter import running_karpenter
from tests.integration.support.applying import wait_for_policies
from tests.integration.support.harness import Objects


@pytest.fixture(scope="session")
def cluster(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    """The cluster. Its logs stay if a test has failed."""
    local_cluster = LocalCluster(f"autoscaler-{os.getpid()}")
    failed = True
    try:
        LocalCluster.up(local_cluster.name, nodes=0, scheduler=True)
        services.install(local_cluster)
        services.start_operator(local_cluster, "--scheduler-after", "1")
        services.set_flags(local_cluster, {"best-of-k-target-load": "75"})
        services.start_reporter(local_cluster)
        with running_karpenter(local_cluster):
            yield local_cluster
        failed = request.session.testsfailed > 0
    finally:
        local_cluster.down(keep_logs=failed)
        if failed:
            print(f"\nlogs: {local_cluster.directory / 'logs'}")


@pytest.fixture(scope="session")
def objects(cluster: LocalCluster, tmp_path_factory: pytest.TempPathFactory) -> Objects:
    objects = Objects(cluster, tmp_path_factory.mktemp("discovery") / "cache.json")
    wait_for_policies(objects)
    return objects


@pytest.fixture(scope="session")
def new_fleet(cluster: LocalCluster, objects: Objects) -> Iterator[Callable[[str], Fleet]]:
    with fleets_in(cluster, objects) as create:
        yield create
