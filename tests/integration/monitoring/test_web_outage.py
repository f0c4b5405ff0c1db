"""The dashboard in a real browser while a real API server is down."""

import os
import re
from contextlib import ExitStack

import pytest
from playwright.sync_api import expect

from sandberth.kube import names
from sandberth.lab.cluster import services
from sandberth.lab.cluster.local import LocalCluster
from tests.integration.support.applying import an_image_spec
from tests.integration.support.browser import chromium, visit
from tests.integration.support.harness import Objects, wait_for
from tests.integration.support.sandboxes import Sandboxes, simulate

pytestmark = pytest.mark.integration

API_SERVER = "kube-apiserver"
WAITING = 40  # A starting API server denies requests only for a moment, so it takes many creates to meet a denial.
# This script returns a set, to which the page adds its counts whenever it changes.
RECORD_COUNTS = """() => {
  const seen = new Set(), ids = ["sandboxes", "starting", "waiting-note"];
  const record = () => seen.add(ids.map(id => document.getElementById(id).textContent.split(",")[0]).join(" | "));
  new MutationObserver(record).observe(document.body, {subtree: true, childList: true, characterData: true});
  return seen;
}"""


@pytest.fixture(scope="module")
def own_cluster():
    with ExitStack() as cleanup:
        cluster = LocalCluster.up(f"outage-{os.getpid()}", nodes=2, audit=False, cleanup=cleanup)
        services.start_all(cluster, interval="1s", usage="requests")  # So reports are stale after three seconds.
        yield cluster


def queue_for_quota(sandboxes):
    """Let one Sandbox run and the others wait. Their sizes differ, so that each sends creates of its own."""
    objects = sandboxes.objects
    metadata = {"name": "small", "namespace": sandboxes.namespace}
    objects.create({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": metadata, "spec": {"hard": {"pods": "1"}}})
    wait_for(lambda: objects.get("ResourceQuota", **metadata)["status"].get("used"), what="the quota is counted")
    sandboxes.apply()
    sandboxes.has_phase("Running")
    for number in range(1, WAITING + 1):
        sandboxes.apply(f"waiting-{number}", an_image_spec(cpu=f"{100 + number}m"))
        sandboxes.has_reason("Placed", "QuotaExceeded", f"waiting-{number}")


def waiting_versions(sandboxes):
    """Return the waiting Sandboxes' versions. No watch survives a restart, but these show even a short-lived status."""
    found = sandboxes.objects.list(names.SANDBOX_KIND, sandboxes.namespace)
    return {
        each["metadata"]["name"]: each["metadata"]["resourceVersion"]
        for each in found
        if "nodeName" not in each["status"]
    }


def has_unanswered_creates(cluster):
    return "sandberth_creates_in_progress 0.0" not in services.metrics(cluster)


def test_reasons_and_counts_stay_true_if_the_api_server_restarts_while_sandboxes_wait_for_quota(own_cluster, tmp_path):
    cluster = own_cluster
    objects = Objects(cluster, tmp_path / "discovery.json")
    sandboxes = Sandboxes(objects, "default")
    with chromium() as browser, visit(browser, services.page_url(cluster)) as visitor:
        page = visitor.page
        queue_for_quota(sandboxes)
        visitor.shows_figure("waiting-note", f"{WAITING} QuotaExceeded")
        versions = waiting_versions(sandboxes)
        counts = page.evaluate_handle(RECORD_COUNTS)

        cluster.stop_program(API_SERVER, crash=True)
        visitor.shows_figure("link", "No API server")
        wait_for(lambda: has_unanswered_creates(cluster), what="a create is unanswered")
        cluster.start_program(API_SERVER)
        wait_for(lambda: not has_unanswered_creates(cluster), 60, "every create is answered")
        visitor.is_live()

        assert waiting_versions(sandboxes) == versions
        assert "A permission is missing" not in (cluster.directory / "logs/operator.log").read_text()
        assert counts.evaluate("seen => [...seen]") == [f"1 | 0 starting | {WAITING} QuotaExceeded"]

        # After an outage of a minute, Kubernetes would do this to healthy nodes, because their Leases have expired.
        node_name = sandboxes.status()["nodeName"]
        objects.patch("Node", node_name, {"metadata": {"annotations": simulate(ready="Unknown")}})
        expect(page.locator("#problems")).to_contain_text("perhaps only because the API server was unreachable")
        expect(page.locator("#problems")).not_to_contain_text(node_name)
        objects.patch("Node", node_name, {"metadata": {"annotations": simulate(ready=None)}})

        objects.delete("ResourceQuota", "small", sandboxes.namespace)
        visitor.shows_figure("sandboxes", str(1 + WAITING))


def test_open_dashboard_tells_of_an_outage_and_recovers_even_if_the_operator_restarts(own_cluster):
    cluster = own_cluster
    with chromium() as browser, visit(browser, services.page_url(cluster)) as visitor:
        page = visitor.page
        outage = page.locator("#outage")
        visitor.is_live()

        cluster.stop_program(API_SERVER, crash=True)

        expect(outage).to_have_text(re.compile(r"cannot reach the API server, .* is \d+ s old. Cause: .*[Cc]onnect"))
        expect(page.locator("#link")).to_have_text("No API server")
        expect(page.locator("#rows tr")).to_have_count(2)
        assert "reporter" not in page.locator("body").inner_text()
        visitor.screenshot("outage")

        # The local cluster cannot issue a token now, so start the operator with the one that it has.
        former = cluster.read_state().services[services.OPERATOR]
        services.stop(cluster, services.OPERATOR)
        kubeconfig = cluster.directory / "operator.kubeconfig"
        services._spawn(cluster, services.OPERATOR, kubeconfig, former.arguments, former)

        cause = re.compile("has not read the cluster yet, .* Cause: nodes cannot be read: .*[Cc]onnect")
        expect(outage).to_have_text(cause, timeout=60_000)
        expect(page.locator("#link")).to_have_text("No data yet")
        expect(page.locator("main")).to_be_hidden()
        expect(page.locator("#accounting")).to_be_hidden()
        visitor.screenshot("outage-at-start")

        cluster.start_program(API_SERVER)

        expect(page.locator("#link")).to_have_text("Live", timeout=60_000)
        expect(outage).to_be_hidden()
        visitor.shows_figure("open", "2 of 2")
