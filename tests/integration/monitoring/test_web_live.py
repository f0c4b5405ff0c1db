"""The dashboard of a real operator in a real browser: it follows changes in the cluster and operator restarts."""

import json
import re
import urllib.error
import urllib.request
from collections.abc import Iterator
from random import Random

import pytest
from playwright.sync_api import Browser, expect

from sandberth.kube import names
from sandberth.lab.cluster.local import LocalCluster
from sandberth.lab.cluster.ports import HeldPorts
from tests.integration.conftest import NODES
from tests.integration.support.browser import PHONE, Visitor, chromium, visit
from tests.integration.support.harness import Objects, OperatorProgram, operator_program, reporter_program, wait_for
from tests.integration.support.reports import remove_reports
from tests.integration.support.sandboxes import Sandboxes

pytestmark = pytest.mark.integration

BURST = 30
SECRET = "hunter2-in-the-clear"


class Dashboard:
    """An operator and the URL of its dashboard."""

    def __init__(self, program: OperatorProgram, port: int) -> None:
        self.program = program
        self.url = f"http://127.0.0.1:{port}/"

    def event_that_names(self, word: str) -> str:
        """Return the first event of the dashboard's stream if it contains this word, and "" otherwise."""
        with urllib.request.urlopen(f"{self.url}events", timeout=10) as answer:
            text: str = answer.readline().decode()
        return text if word in text else ""


@pytest.fixture(scope="module")
def dashboard(
    cluster: LocalCluster, objects: Objects, operator: OperatorProgram, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Dashboard]:
    """An operator that serves the dashboard, and a reporter. The shared operator is stopped meanwhile."""
    held = HeldPorts(["page"], (), Random())
    port = held.numbers["page"]
    folder = tmp_path_factory.mktemp("page")
    program = operator_program(cluster, folder, "--dashboard-port", str(port))
    reporting = ("--metrics-host", "127.0.0.1", "--metrics-port", "0", "--usage", "requests", "--interval", "5s")
    reporter = reporter_program(cluster, folder, *reporting)
    operator.kill()
    held.release()
    try:
        program.restart()
        reporter.start()
        yield Dashboard(program, port)
    finally:
        reporter.stop()
        program.kill()
        remove_reports(objects)
        operator.restart()


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with chromium() as browser:
        yield browser


@pytest.fixture
def sandboxes(objects: Objects, namespace: str) -> Sandboxes:
    return Sandboxes(objects, namespace)


def apply_burst(sandboxes: Sandboxes, count: int = BURST) -> None:
    for number in range(count):
        sandboxes.apply(f"box-{number}")


def sandbox_count(visitor: Visitor) -> int:
    """Return how many Sandboxes the page counts."""
    return int(visitor.figure("sandboxes").replace(",", ""))


def wait_until_all_counted(visitor: Visitor, sandboxes: Sandboxes) -> None:
    """Wait until the dashboard counts every Sandbox in the cluster. Its first snapshot may be a second old."""
    wait_for(
        lambda: sandbox_count(visitor) == len(sandboxes.objects.list(names.SANDBOX_KIND)), what="the page counts all"
    )


@pytest.mark.smoke
def test_dashboard_updates_live_during_a_burst_and_shows_the_nodes_that_a_placement_compared(
    browser: Browser, dashboard: Dashboard, sandboxes: Sandboxes
) -> None:
    with visit(browser, dashboard.url) as visitor:
        visitor.is_live()
        expect(visitor.page.locator("#role")).to_have_text("Leader")
        visitor.shows_figure("open", f"{NODES} of {NODES}")
        expect(visitor.page.locator("#rows tr")).to_have_count(NODES)

        apply_burst(sandboxes)

        wait_until_all_counted(visitor, sandboxes)
        expect(visitor.page.locator("#link")).to_have_text("Live")
        newest = visitor.page.locator("#entries summary").first
        expect(newest).to_contain_text(f"{sandboxes.namespace}/box-")
        newest.click()
        # Select the dashboard entry that is open, because new entries may have pushed the clicked one down the list.
        opened = visitor.page.locator("#entries details[open]")
        # Placement compares three nodes. If the best one lacks the Sandbox's image, placement can compare up to three
        # more.
        draws = 2 if "the image" in opened.inner_text() else 1
        assert 1 <= opened.locator("tbody tr").count() <= 3 * draws
        chosen = opened.locator("tr.chosen .name").inner_text()
        name = opened.locator("summary b").inner_text()
        sandboxes.has_phase("Running", name)
        assert sandboxes.status(name)["nodeName"] == chosen
        # The coefficient of variation is 0.000 if the Sandboxes are spread perfectly evenly.
        expect(visitor.page.locator("#cv")).to_have_text(re.compile(r"^\d"))
        for theme in ("light", "dark"):
            visitor.page.emulate_media(color_scheme=theme)
            visitor.screenshot(theme)
        sandboxes.all_run(BURST, 60)


def test_dashboard_lists_all_nodes_on_a_phone_without_horizontal_overflow(
    browser: Browser, dashboard: Dashboard
) -> None:
    with visit(browser, dashboard.url, viewport=PHONE, device_scale_factor=2, is_mobile=True) as visitor:
        visitor.is_live()
        expect(visitor.page.locator("#rows tr")).to_have_count(NODES)

        assert visitor.overflow() <= 0
        visitor.screenshot("phone")


def test_dashboard_shows_node_cordons_and_flag_changes_live(
    browser: Browser, dashboard: Dashboard, objects: Objects
) -> None:
    key = "sandbox-placement-id-reconciliation"
    with visit(browser, dashboard.url) as visitor:
        visitor.is_live()
        try:
            objects.patch("Node", "node-0", {"spec": {"unschedulable": True}})
            expect(visitor.row("node-0").get_by_text("cordoned", exact=True)).to_be_visible()
            expect(visitor.page.locator("#shut")).to_have_text("1 cordoned")
            objects.patch("ConfigMap", names.FLAGS_CONFIGMAP, {"data": {key: "true"}}, names.NAMESPACE)
            expect(visitor.row(key).get_by_text("true", exact=True)).to_be_visible()
            expect(visitor.page.locator("#accounting")).to_have_text("reconciled mode")
        finally:
            objects.patch("Node", "node-0", {"spec": {"unschedulable": None}})
            objects.patch("ConfigMap", names.FLAGS_CONFIGMAP, {"data": {key: None}}, names.NAMESPACE)
        expect(visitor.row("node-0").get_by_text("open", exact=True)).to_be_visible()
        expect(visitor.page.locator("#accounting")).to_have_text("optimistic mode")


def test_dashboard_lists_an_unplaceable_sandbox_once_with_its_reasons(
    browser: Browser, dashboard: Dashboard, sandboxes: Sandboxes
) -> None:
    with visit(browser, dashboard.url) as visitor:
        visitor.is_live()
        sandboxes.apply("giant", resources={"cpu": "9000", "memory": "64Mi"})

        entry = visitor.page.locator("#entries > li").filter(has_text=f"{sandboxes.namespace}/giant")
        expect(entry).to_contain_text(f"no node: {NODES} ")
        visitor.shows_figure("waiting", "1")
        visitor.shows_figure("waiting-note", "1 NoEligibleNode")
        expect(entry).to_have_count(1)
        sandboxes.delete("giant")
        visitor.shows_figure("waiting", "0")


def test_dashboard_reconnects_after_an_operator_restart_and_reports_the_restart(
    browser: Browser, dashboard: Dashboard, sandboxes: Sandboxes
) -> None:
    apply_burst(sandboxes, 3)
    sandboxes.all_run(3)
    with visit(browser, dashboard.url) as visitor:
        visitor.is_live()
        wait_until_all_counted(visitor, sandboxes)
        before = sandbox_count(visitor)

        dashboard.program.kill()
        expect(visitor.page.locator("#notice")).to_contain_text("The operator has not responded since")
        assert sandbox_count(visitor) == before, "the dashboard keeps its last snapshot"
        dashboard.program.restart()

        visitor.is_live()
        expect(visitor.page.locator("#notice")).to_contain_text("and has restarted.")
        wait_until_all_counted(visitor, sandboxes)


@pytest.mark.smoke
def test_dashboard_stream_leaks_no_command_env_annotation_or_image_of_a_sandbox(
    dashboard: Dashboard, sandboxes: Sandboxes
) -> None:
    sandboxes.apply(
        "secretive",
        annotations={"note": SECRET},
        command=["echo", SECRET],
        env=[{"name": "TOKEN", "value": SECRET}],
    )
    sandboxes.has_phase("Running", "secretive")

    text = wait_for(lambda: dashboard.event_that_names("secretive"), what="the page names it")

    assert SECRET not in text
    assert "busybox" not in text, "nor the image"
    assert json.loads(text.removeprefix("data: "))["totals"]["sandboxes"] >= 1


def test_dashboard_server_returns_404_for_paths_other_than_the_page_and_its_stream(dashboard: Dashboard) -> None:
    for path in ("metrics", "readyz", "page.html", "../etc/passwd", "events/"):
        with pytest.raises(urllib.error.HTTPError, match="404"):
            urllib.request.urlopen(f"{dashboard.url}{path}", timeout=5)
