"""Tests `cluster up --scheduler`, and how `explain`, the dashboard, the metrics and `doctor` show the scheduler."""

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from playwright.sync_api import expect

from sandberth.lab.cluster import services
from sandberth.lab.cluster.kubectl import run_kubectl
from sandberth.lab.cluster.local import LocalCluster
from tests.integration.support.browser import chromium, visit
from tests.integration.support.cli import run_command
from tests.integration.support.harness import wait_for
from tests.support.exposition import labels_by_metric

pytestmark = [pytest.mark.integration, pytest.mark.versions]

COMPONENTS = Path(__file__).parents[3] / "manifests/components"
PODS = "/api/v1/namespaces/default/pods"


def sandberth(cluster: LocalCluster, *arguments: str) -> str:
    environment = {**os.environ, "KUBECONFIG": str(cluster.kubeconfig)}
    argv = [sys.executable, "-m", "sandberth", *arguments]
    done = subprocess.run(argv, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def schedule(cluster: LocalCluster, name: str, **spec: Any) -> str:
    spec |= {"schedulerName": "sandberth", "containers": [{"name": "main", "image": "pause"}]}
    with cluster.api() as api:
        api.post(PODS, {"metadata": {"name": name}, "spec": spec})
        return str(wait_for(lambda: api.get(f"{PODS}/{name}")["spec"].get("nodeName")))


def reason(cluster: LocalCluster, *what: str) -> str:
    return str(json.loads(run_command(cluster.kubeconfig, "explain", *what, "-o", "json").stdout)["reason"])


def followed(cluster: LocalCluster, prefix: str) -> tuple[str, str]:
    """Return a new Pod that was bound to the recommended node, and that node. Scoring can time out under load."""
    for number in range(5):
        node = schedule(cluster, f"{prefix}-{number}")
        if reason(cluster, f"pod/{prefix}-{number}") == "Followed":
            return f"{prefix}-{number}", node
    pytest.fail("kube-scheduler followed none of five recommendations")


@pytest.fixture(scope="module")
def own() -> Iterator[LocalCluster]:
    cluster = LocalCluster(f"test-{os.getpid()}-visible")
    try:
        sandberth(cluster, "cluster", "up", "--name", cluster.name, "--scheduler")
        yield cluster
        pids = [services.pid(cluster, name) for name in services.running(cluster)]
    finally:
        cluster.down()
    assert [pid for pid in pids if Path(f"/proc/{pid}/exe").exists()] == []


def test_cluster_up_can_start_the_sandberth_scheduler_and_configures_the_operator_to_use_it(
    own: LocalCluster,
) -> None:
    arguments = Path(f"/proc/{services.pid(own, services.OPERATOR)}/cmdline").read_text()

    assert "--scheduler-name\0sandberth" in arguments
    assert re.search(r"scheduler .* leads", sandberth(own, "doctor"))


def test_explain_pod_shows_the_compared_nodes_or_why_the_pod_was_not_scored(own: LocalCluster) -> None:
    name, node = followed(own, "free")
    schedule(own, "selecting", nodeSelector={"kubernetes.io/hostname": "node-1"})
    schedule(own, "named", nodeName="node-1")

    text = sandberth(own, "explain", f"pod/{name}")

    assert f"followed the recommendation: {node} " in text
    assert len(re.findall(r"^  node-\d ", text, re.MULTILINE)) == 3
    assert (reason(own, "po/selecting"), reason(own, "pod", "named")) == ("NotScored", "NodeNameSet")


def test_dashboard_of_the_sandberth_scheduler_counts_pods_and_never_mentions_sandboxes(own: LocalCluster) -> None:
    _, node = followed(own, "shown")
    url = sandberth(own, "dashboard", "--scheduler", "--no-open").split()[-1]

    with chromium() as browser, visit(browser, url) as visitor, own.api() as api:
        visitor.is_live()

        expect(visitor.page.locator("#entries li").first).to_contain_text(f"recommended {node}")
        expect(visitor.page.locator("#sandboxes")).to_have_text(str(len(api.get(PODS)["items"])))
        assert "sandbox" not in visitor.page.locator("body").inner_text().lower()


def test_servicemonitor_renames_the_extender_metrics_whose_names_clash_with_operator_metrics(
    own: LocalCluster,
) -> None:
    monitor = yaml.safe_load((COMPONENTS / "monitoring/servicemonitor.yaml").read_text())["spec"]
    *_, service = yaml.safe_load_all((COMPONENTS / "scheduler/deployment.yaml").read_text())
    (endpoint,) = [each for each in monitor["endpoints"] if each["port"] == service["spec"]["ports"][0]["name"]]

    scores, operator = (labels_by_metric(services.metrics(own, name)) for name in (services.SCORES, services.OPERATOR))

    assert monitor["selector"]["matchLabels"].items() <= service["metadata"]["labels"].items()
    renamed = {name for name in scores if re.fullmatch(endpoint["metricRelabelings"][0]["regex"], name)}
    assert renamed == {name for name in scores.keys() & operator.keys() if name.startswith("sandberth_")}


def test_scheduler_deployment_meets_the_restricted_pod_security_level(own: LocalCluster) -> None:
    deployment = str(COMPONENTS / "scheduler/deployment.yaml")

    assert "created" in run_kubectl(own, "create", "--dry-run=server", "--warnings-as-errors", "-f", deployment)


def test_cluster_up_restarts_a_stopped_extender_without_restarting_the_scheduler(
    own: LocalCluster,
) -> None:
    scheduler = services.pid(own, services.SCHEDULER)
    services.stop(own, services.SCORES)
    schedule(own, "unscored")
    assert [each["name"] for each in own.status()["programs"] if not each["running"]] == [services.SCORES]
    assert reason(own, "pods/unscored") == "Unreachable"

    sandberth(own, "cluster", "up", "--name", own.name)
    followed(own, "scored")

    assert services.pid(own, services.SCHEDULER) == scheduler
