"""Tests `--scheduler-ceilings` with the real kube-scheduler, on one node of 64Gi."""

import json
import os
import subprocess
import sys

import pytest

from sandberth.lab.cluster import services
from sandberth.lab.cluster.local import LocalCluster
from tests.integration.support.cli import run_command
from tests.integration.support.harness import wait_for
from tests.support.exposition import value_of

pytestmark = [pytest.mark.integration, pytest.mark.versions, pytest.mark.smoke]

PODS = "/api/v1/namespaces/default/pods"
SECONDS = 60


@pytest.fixture
def own():
    cluster = LocalCluster(f"test-{os.getpid()}-ceilings")
    options = ("--nodes=1", "--node-memory=64Gi", "--kubelets=builtin", "--scheduler-ceilings")
    try:
        subprocess.run(
            [sys.executable, "-m", "sandberth", "cluster", "up", "--name", cluster.name, *options], check=True
        )
        yield cluster
    finally:
        cluster.down()


def test_pod_waits_at_the_ceiling_across_a_restart_of_the_extender_and_is_woken_when_there_is_room(own):
    def waiting():
        return value_of(services.metrics(own, services.SCORES), "sandberth_scores_waiting", ceiling="memory")

    resources = {"requests": {"memory": "30Gi"}, "limits": {"memory": "60Gi"}}
    spec = {"schedulerName": "sandberth", "containers": [{"name": "main", "image": "pause", "resources": resources}]}
    with own.api() as api:
        for name in ("first", "second"):
            api.post(PODS, {"metadata": {"name": name}, "spec": spec})
            (condition, *_) = wait_for(lambda name=name: api.get(f"{PODS}/{name}")["status"].get("conditions"), SECONDS)

        assert "1 node(s) were at Sandberth's memory ceiling" in condition["message"]
        assert waiting() == 1
        assert "hold back 1 Pod" in run_command(own.kubeconfig, "doctor").stdout
        (obstacle,) = json.loads(run_command(own.kubeconfig, "explain", "pod/second", "-o", "json").stdout)[
            "passedOver"
        ]
        assert "expected to use about 30Gi" in obstacle["lacking"]

        services.stop(own, services.SCORES)
        services.start_scheduler(own)
        wait_for(lambda: waiting() == 1, SECONDS, "the new extender has found the waiter")
        assert "nodeName" not in api.get(f"{PODS}/second")["spec"]

        services.set_flags(
            own, {"best-of-k-memory-ceiling": "100"}
        )  # Like a report, this is no event to kube-scheduler.

        wait_for(lambda: api.get(f"{PODS}/second")["spec"].get("nodeName"), SECONDS, "the waiter is bound")
        wait_for(lambda: waiting() == 0, SECONDS, "the waiter is forgotten")
