"""The dashboard in a real browser while a real API server is down."""

import os
import re
from contextlib import ExitStack

import pytest
from playwright.sync_api import expect

from sandberth.lab.cluster import services
from sandberth.lab.cluster.local import LocalCluster
from tests.integration.support.browser import chromium, visit

pytestmark = pytest.mark.integration

API_SERVER = "kube-apiserver"


@pytest.fixture
def own_cluster():
    with ExitStack() as cleanup:
        cluster = LocalCluster.up(f"outage-{os.getpid()}", nodes=2, audit=False, cleanup=cleanup)
        services.start_all(cluster, interval="1s", usage="requests")  # So reports are stale after three seconds.
        yield cluster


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
