"""The dashboard in a real browser: it shows only what is known to be so."""

from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, expect

from tests.integration.support.browser import chromium, visit
from tests.integration.support.snapshot_server import a_row, a_snapshot, snapshot_server

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with chromium() as browser:
        yield browser


def test_only_the_bar_counts_the_cpu_of_creates_in_progress(browser: Browser) -> None:
    with snapshot_server() as server:
        server.show(a_snapshot(a_row("node-1", confirmed=40_000, unconfirmed=8_000, in_progress=4_000, creating=1)))

        with visit(browser, server.url) as visitor:
            visitor.is_live()

            assert visitor.figure("held") == "48"
            expect(visitor.row("node-1")).to_contain_text("48 / 256")
            expect(visitor.row("node-1").locator(".progress")).to_be_visible()


@pytest.mark.parametrize("role", ["leading", "standby"])
def test_role_is_hidden_while_the_operator_is_gone(browser: Browser, role: str) -> None:
    moment = a_snapshot(a_row("node-1"))
    moment["process"] |= {"role": role, "leader": ""}
    with snapshot_server() as server:
        server.show(moment)

        with visit(browser, server.url) as visitor:
            chip = visitor.page.locator("#role")
            expect(chip).to_be_visible()

            server.stop()
            visitor.shows_figure("link", "Disconnected, trying again")
            assert chip.is_hidden()

            server.start()
            expect(chip).to_be_visible()
