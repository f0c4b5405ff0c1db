"""Tests restarting a stopped kind cluster, and removing it without affecting other clusters."""

import os
from pathlib import Path

import pytest

from sandberth.lab.cluster.kind import hostsettings
from sandberth.lab.cluster.kind.cluster import KindCluster
from tests.kind.driver import ClusterDriver

NAME = "kindtest-down"


@pytest.mark.timeout(600)  # The test creates and removes a whole cluster.
def test_stopped_kind_cluster_can_be_restarted_and_then_deleted_without_affecting_another_cluster(
    cluster: ClusterDriver,
) -> None:
    docker = cluster.docker
    users_own = Path.home() / ".kube/config"
    before = users_own.read_bytes() if users_own.exists() else None
    second = KindCluster.up(NAME, workers=0)
    try:
        (node,) = second.containers()
        (volume,) = docker.run("inspect", "--format", '{{range .Mounts}}{{.Name}}{{"\\n"}}{{end}}', node).split()
        cluster.wait(second.healthy, "the second cluster is healthy")
        assert os.geteuid() != 0 or second.network.is_fenced()

        docker.run("kill", node)
        assert not second.healthy()
        KindCluster.up(NAME, workers=0)  # Calling `up` again restarts the stopped node.

        assert second.containers() == [node]
        cluster.wait(second.healthy, "the second cluster is healthy again")
        assert "-A OUTPUT -j FENCE" in docker.run("exec", node, "iptables", "-S", "OUTPUT")
    finally:
        second.down()

    assert second.containers() == []
    assert volume not in docker.lines("volume", "ls", "--format", "{{.Name}}")
    assert second.cluster not in docker.lines("network", "ls", "--format", "{{.Name}}")
    assert not second.directory.exists()
    assert (users_own.read_bytes() if users_own.exists() else None) == before
    cluster.wait(cluster.kind.healthy, "the other cluster is healthy")
    # The backup of the host's kernel settings must remain, because another kind cluster still exists.
    assert hostsettings.note_path().is_file()
    if os.geteuid() == 0:
        assert not second.network.is_fenced()
        assert cluster.kind.network.is_fenced()
