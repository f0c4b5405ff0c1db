"""A local cluster without nodes, with Karpenter, kube-scheduler, and Sandberth set up for an autoscaler."""

import os
from collections.abc import Callable, Iterator

import pytest
import yaml

from sandberth.kube.assets import assets_directory
from sandberth.lab.cluster import services
from sandberth.lab.cluster.local import LocalCluster
from tests.integration.support.applying import wait_for_policies
from tests.integration.support.harness import Objects
from tests.long.autoscaler.fleet import Fleet, fleets_in
from tests.long.autoscaler.karpenter import running_karpenter

COMPONENT = "manifests/components/node-autoscaler/kustomization.yaml"


def component_settings() -> tuple[str, dict[str, str]]:
    """Return the component's `--scheduler-after` and flags. A local cluster has no Deployment that it could patch."""
    component = yaml.safe_load((assets_directory() / COMPONENT).read_text())
    patches = {body["metadata"]["name"]: body for body in (yaml.safe_load(p["patch"]) for p in component["patches"])}
    (container,) = patches["sandberth-operator"]["spec"]["template"]["spec"]["containers"]
    variables = {each["name"]: each["value"] for each in container["env"]}
    return variables["SANDBERTH_SCHEDULER_AFTER"], patches["sandberth-installed-flags"]["data"]


@pytest.fixture(scope="session")
def cluster(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    """The cluster. Its logs stay if a test has failed."""
    local_cluster = LocalCluster(f"autoscaler-{os.getpid()}")
    failed = True
    try:
        LocalCluster.up(local_cluster.name, nodes=0, scheduler=True)
        services.install(local_cluster)
        scheduler_after, flags = component_settings()
        services.start_operator(local_cluster, "--scheduler-after", scheduler_after)
        services.set_flags(local_cluster, flags)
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
