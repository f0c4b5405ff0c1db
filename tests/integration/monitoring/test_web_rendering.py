"""The dashboard in a real browser with hand-written snapshots: hostile text, all states, widths and themes."""

import re
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Page, expect

from tests.integration.support.browser import DESKTOP, PHONE, chromium, visit
from tests.integration.support.harness import wait_for
from tests.integration.support.snapshot_server import (
    SnapshotServer,
    a_placement,
    a_pool,
    a_row,
    a_snapshot,
    snapshot_server,
)

pytestmark = pytest.mark.integration

MARKUP = '<img src=x onerror="window.pwned=1">'
HOSTILE = (
    MARKUP,
    "'\"><script>window.pwned=1</script>",
    "javascript:window.pwned=1",
    "\u202egpj.exe\u2066",
    "__proto__",
    "${window.pwned=1}",
    "w" * 253,
)
THEMES = pytest.mark.parametrize("theme", ["light", "dark"])


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with chromium() as browser:
        yield browser


@pytest.fixture
def server() -> Iterator[SnapshotServer]:
    with snapshot_server() as server:
        yield server


def a_busy_moment() -> dict[str, object]:
    states = ("Schedulable", "Cordoned", "Full", "NodeNotReady", "Tainted", "Disabled", "Stale", "NoReport")
    rows = [
        a_row(f"node-{i}", schedulable=state, fresh="Stale" if state == "Stale" else "Reported")
        for i, state in enumerate(states)
    ]
    rows.append(
        a_row("node-8", reported=None, used=None, report_age_seconds=None, fresh="NoReport", schedulable="NoReport")
    )
    no_room = a_placement(2, node=None, score=None, candidates=[], rejected={"too little memory": 9})
    moment = a_snapshot(*rows, placements=[no_room, a_placement(1, rejected={"cordoned": 1})])
    moment["schedulable"] = dict.fromkeys(states, 1)
    moment["stale"] = {"count": 2, "names": ["node-6", "node-8"]}
    moment["flags"][0] |= {"value": "false"}
    return moment


def set_hidden(page: Page, is_hidden: bool) -> None:
    page.evaluate(
        """value => { Object.defineProperty(document, "hidden", {value, configurable: true});
        document.dispatchEvent(new Event("visibilitychange")); }""",
        is_hidden,
    )


@pytest.mark.parametrize("text", HOSTILE)
def test_dashboard_renders_markup_and_scripts_in_its_data_as_plain_text(
    browser: Browser, server: SnapshotServer, text: str
) -> None:
    moment = a_snapshot(a_row(text, schedulable=text), a_row("node-1"))
    moment["process"] |= {"version": text, "role": "standby", "leader": text}
    moment["schedulable"] = {text: 1, "Schedulable": 1}
    moment["stale"] = {"count": 1, "names": [text]}
    moment["view"] = text
    moment["flags"] = [{"key": text, "value": text, "default": text, "meaning": text}]
    moment["problems"] = [text]
    moment["outage"] = {"cause": text, "ageSeconds": 5}
    candidates = [[text, 0.1, text, 1, 3]]
    moment["placements"] = [
        a_placement(2, namespace=text, name=text, node=text, message=text, view=text, candidates=candidates),
        a_placement(1, name=text, node=None, candidates=[], rejected={text: 3}),
    ]
    server.show(moment)

    with visit(browser, server.url) as visitor:
        expect(visitor.page.locator("#outage")).to_contain_text(text)
        for summary in visitor.page.locator("#entries summary").all():
            summary.click()

        for viewport in (DESKTOP, PHONE):
            visitor.page.set_viewport_size(viewport)
            shown = visitor.page.locator("body").inner_text()
            # The injected markup must appear as plain text in the nodes, the leader, decisions, candidates and flags.
            assert shown.count(text) >= 12
            assert text in visitor.page.locator("#problems:visible").inner_text()
            assert visitor.page.evaluate("window.pwned") is None
            assert visitor.page.locator("img, script[src], iframe, a[href^=javascript]").count() == 0
            assert visitor.page.locator("script").count() == 1
            assert visitor.overflow() <= 0, "however long it is"


def test_dashboard_on_a_phone_has_no_horizontal_scrolling_and_large_touch_targets(
    browser: Browser, server: SnapshotServer
) -> None:
    server.show(a_busy_moment() | {"problems": ["a problem"], "furtherWaits": ["a wait"]})

    with visit(browser, server.url, viewport=PHONE, has_touch=True, is_mobile=True) as visitor:
        visitor.is_live()
        visitor.page.locator("#entries summary").last.click()

        assert visitor.overflow() <= 0
        for control in visitor.page.locator("input, select, button:visible, summary").all():
            box = control.bounding_box()
            assert box is not None
            assert box["height"] >= 40, control.evaluate("e => e.outerHTML")


@THEMES
@pytest.mark.parametrize("width", [360, 1280])
def test_all_dashboard_text_meets_wcag_aa_contrast(
    browser: Browser, server: SnapshotServer, theme: str, width: int
) -> None:
    server.show(a_busy_moment())

    with visit(browser, server.url, color_scheme=theme, viewport={"width": width, "height": 900}) as visitor:
        visitor.is_live()
        visitor.page.locator("#entries summary").last.click()
        live = visitor.poor_contrast()
        server.stop()
        expect(visitor.page.locator("#notice")).to_be_visible()
        away = visitor.poor_contrast()

    assert live == []
    assert away == []


def test_dashboard_follows_the_light_or_dark_preference_of_the_browser(
    browser: Browser, server: SnapshotServer
) -> None:
    backgrounds = []
    for theme in ("light", "dark"):
        with visit(browser, server.url, color_scheme=theme) as visitor:
            backgrounds.append(visitor.page.evaluate("getComputedStyle(document.body).backgroundColor"))

    assert backgrounds == ["rgb(243, 245, 244)", "rgb(13, 22, 28)"]


def test_dashboard_has_landmarks_and_accessible_names_for_screen_readers(
    browser: Browser, server: SnapshotServer
) -> None:
    server.show(a_busy_moment())

    with visit(browser, server.url) as visitor:
        visitor.is_live()
        page = visitor.page

        for landmark in ("banner", "main", "contentinfo"):
            expect(page.get_by_role(landmark)).to_have_count(1)
        expect(page.get_by_role("heading", level=1)).to_have_text("Sandberth")
        headings = page.get_by_role("heading", level=2).all_inner_texts()
        for heading in headings:
            expect(page.get_by_role("region", name=heading, exact=True)).to_have_count(1)
        assert headings == ["Nodes", "Spread over time", "Last decisions", "Effective flags"]
        for name in ("Find", "Order", "Scale"):
            expect(page.get_by_label(name)).to_be_visible()
        table = page.get_by_role("table", name="Nodes")
        expect(table.get_by_role("columnheader")).to_have_count(9)
        assert len(set(table.get_by_role("columnheader").all_inner_texts())) == 9, "no two columns share a name"
        expect(table.get_by_role("rowheader")).to_have_count(9)
        bar = visitor.row("node-0").get_by_role("img")
        expect(bar).to_have_accessible_name(
            "19 % of 256 CPU: 40 confirmed, 8 created since, 4 being created; the report says 40"
        )
        expect(visitor.row("node-8").get_by_role("img")).to_have_accessible_name(re.compile("no report$"))
        expect(page.locator("#curve")).to_have_accessible_name(re.compile("now 0.050, at most 0.400"))
        live = page.locator("[role=status]:visible, [aria-live]:visible").all_inner_texts()
        assert live == ["Live"], "nothing else speaks up by itself, least of all every second"


def test_dashboard_controls_are_reachable_by_tab_in_order_with_a_visible_focus(
    browser: Browser, server: SnapshotServer
) -> None:
    server.show(a_busy_moment())

    with visit(browser, server.url) as visitor:
        visitor.is_live()
        page = visitor.page
        order = []
        for _ in range(6):
            page.keyboard.press("Tab")
            seen = page.evaluate(
                """() => {
                  const e = document.activeElement, style = getComputedStyle(e);
                  const name = e.id || e.className || e.tagName.toLowerCase();
                  return [name, parseFloat(style.outlineWidth), style.outlineStyle];
                }"""
            )
            order.append(seen[0])
            assert seen[1] >= 2, seen
            assert seen[2] == "solid", seen
        page.keyboard.press("Enter")

        assert order == ["skip", "find", "order", "scale", "summary", "summary"]
        expect(page.get_by_role("columnheader", name="Candidate")).to_be_visible()


def test_dashboard_has_no_transitions_when_reduced_motion_is_preferred(
    browser: Browser, server: SnapshotServer
) -> None:
    server.show(a_busy_moment())

    with visit(browser, server.url, reduced_motion="reduce") as visitor:
        visitor.is_live()

        durations = visitor.page.evaluate(
            """[...document.querySelectorAll("*")]
              .map(e => getComputedStyle(e).transitionDuration)
              .filter(duration => duration !== "0s")"""
        )
        assert durations == []


def test_dashboard_pauses_the_list_of_placement_decisions_while_one_is_expanded(
    browser: Browser, server: SnapshotServer
) -> None:
    server.show(a_snapshot(a_row("node-1"), placements=[a_placement(1)]))

    with visit(browser, server.url) as visitor:
        visitor.is_live()
        page = visitor.page
        page.locator("#entries summary").click()
        server.show(a_snapshot(a_row("node-1"), placements=[a_placement(3), a_placement(2), a_placement(1)]))
        newer = page.get_by_role("button", name="Show 2 newer")
        expect(newer).to_be_visible()
        assert page.locator("#entries > li").count() == 1
        expect(page.locator("#entries details[open]")).to_have_count(1)

        newer.click()

        expect(page.locator("#entries summary b")).to_have_text(["box-3", "box-2", "box-1"])
        expect(page.locator("#entries summary").first).to_be_focused()


def test_dashboard_can_sort_and_filter_the_node_table(browser: Browser, server: SnapshotServer) -> None:
    rows = [
        a_row("node-10"),
        a_row("node-2", confirmed=200_000, reported=200_000),
        a_row("node-1", schedulable="Cordoned"),
    ]
    server.show(a_snapshot(*rows))

    with visit(browser, server.url) as visitor:
        visitor.is_live()
        page = visitor.page
        names = page.locator("#rows th")
        expect(names).to_have_text(["node-1", "node-2", "node-10"])
        page.get_by_label("Order").select_option("fullest first")
        expect(names.first).to_have_text("node-2")
        page.get_by_label("Order").select_option("closed first")
        expect(names.first).to_have_text("node-1")
        page.get_by_label("Find").fill("cordon")
        expect(names).to_have_text(["node-1"])
        page.get_by_label("Find").fill("nothing like it")
        expect(page.locator("#no-nodes")).to_have_text("No node has that in its name or state.")
        page.get_by_label("Find").fill("")
        page.get_by_label("Scale").select_option("to the fullest node")
        expect(page.locator("#end")).to_have_text("100 %")


def test_bar_spans_the_whole_capacity_unless_the_legend_says_otherwise(browser, server):
    server.show(a_snapshot(a_row("node-1", confirmed=38_400, unconfirmed=0, in_progress=0)))

    with visit(browser, server.url) as visitor:
        bar = visitor.page.locator(".bar .confirmed")
        expect(bar).to_have_attribute("style", re.compile("width: 15%"))

        visitor.page.get_by_label("Scale").select_option("to the fullest node")

        expect(bar).to_have_attribute("style", re.compile("width: 75%"))
        expect(visitor.page.locator("#track")).to_contain_text("20 % of capacity")


def test_dashboard_warns_only_while_accounting_is_off(browser, server):
    moment = a_snapshot(a_row("node-1"))
    server.show(moment | {"view": "metrics"})

    with visit(browser, server.url) as visitor:
        warning = visitor.page.get_by_text("Accounting is off")
        expect(warning).to_be_visible()

        server.show(moment | {"view": "optimistic"})

        expect(warning).to_be_hidden()


def test_dashboard_shows_empty_state_messages_without_nodes_and_decisions(
    browser: Browser, server: SnapshotServer
) -> None:
    server.show(a_snapshot())

    with visit(browser, server.url) as visitor:
        visitor.is_live()

        expect(visitor.page.locator("#no-nodes")).to_have_text("The cluster has no nodes.")
        expect(visitor.page.locator("#no-entries")).to_have_text("None yet. Apply a Sandbox, and it shows here.")
        visitor.screenshot("empty")


def test_dashboard_distinguishes_a_connection_outage_from_an_operator_restart(
    browser: Browser, server: SnapshotServer
) -> None:
    moment = a_snapshot(a_row("node-1"))
    server.show(moment)

    with visit(browser, server.url) as visitor:
        visitor.is_live()
        server.stop()
        expect(visitor.page.locator("#notice")).to_contain_text("has not responded since")
        expect(visitor.row("node-1")).to_be_visible()
        visitor.screenshot("away")
        server.start()
        visitor.is_live()
        expect(visitor.page.locator("#notice")).to_contain_text(re.compile(r"unreachable from [\d:]+ to [\d:]+\.$"))
        server.stop()
        expect(visitor.page.locator("#link")).to_contain_text("Disconnected")
        server.show(moment | {"process": moment["process"] | {"started": "life-2"}})
        server.start()
        expect(visitor.page.locator("#notice")).to_contain_text("and has restarted.")


def test_dashboard_tells_of_a_recent_outage_and_of_the_creates_that_its_bars_include(browser, server):
    moment = a_snapshot(a_row("node-1", creating=7))
    times = {"beganAt": "2026-11-30T12:00:00+00:00", "endedAt": "2026-11-30T12:00:45+00:00"}
    server.show(moment | {"recentOutage": times})

    with visit(browser, server.url, timezone_id="UTC") as visitor:
        notice = visitor.page.locator("#recent-outage")
        expect(notice).to_contain_text("could not reach the API server from 12:00:00 to 12:00:45.")
        visitor.shows_figure("creating", "Only the bars include 7 Pods being created")
        visitor.screenshot("recent-outage")

        server.show(a_snapshot(a_row("node-1")))

        expect(notice).to_be_hidden()
        visitor.shows_figure("creating", "")


def test_dashboard_of_a_standby_replica_names_the_leader(browser: Browser, server: SnapshotServer) -> None:
    moment = a_snapshot(a_row("node-1"))
    moment["process"] |= {"role": "standby", "leader": "sandberth-operator-b_1"}
    server.show(moment)

    with visit(browser, server.url) as visitor:
        expect(visitor.page.locator("#role")).to_have_text("Standby; leader: sandberth-operator-b_1")


def test_dashboard_charts_all_of_a_thousand_nodes_and_paginates_the_table(
    browser: Browser, server: SnapshotServer
) -> None:
    rows = [a_row(f"node-{i}", confirmed=1_000 * (i % 60)) for i in range(1_000)]
    server.show(a_snapshot(*rows))

    with visit(browser, server.url) as visitor:
        visitor.is_live()
        page = visitor.page

        expect(page.locator("#rows tr")).to_have_count(25)
        expect(page.locator("#skyline")).to_have_accessible_name(re.compile("^All 1,000 nodes by name"))
        bars = page.locator("#skyline path.unconfirmed").get_attribute("d") or ""
        assert bars.count("M") == 1_000
        page.get_by_role("button", name="Show 100 more").click()
        expect(page.locator("#rows tr")).to_have_count(125)
        page.get_by_label("Find").fill("node-999")
        expect(page.locator("#rows th")).to_have_text(["node-999"])
        visitor.screenshot("thousand")


def test_dashboard_closes_its_event_stream_while_the_tab_is_hidden(browser: Browser, server: SnapshotServer) -> None:
    with visit(browser, server.url) as visitor:
        visitor.is_live()
        assert server._server is not None
        watchers = server._server

        set_hidden(visitor.page, True)
        wait_for(lambda: watchers.watchers == 0, what="the stream is closed")
        set_hidden(visitor.page, False)
        visitor.is_live()


def test_dashboard_gives_the_age_of_its_data_and_no_times_that_a_hidden_tab_has_missed(browser, server):
    with visit(browser, server.url, timezone_id="UTC") as visitor:
        page = visitor.page
        notice = page.locator("#notice")
        page.clock.set_fixed_time("2026-11-30T12:00:00Z")
        page.reload()
        visitor.is_live()

        set_hidden(page, True)
        server.stop()
        page.clock.set_fixed_time("2026-11-30T12:10:00Z")
        set_hidden(page, False)

        expect(notice).to_have_text("The operator has not responded since some time after 12:00:00.")
        expect(page.locator("#outage")).to_have_text("The data below is 10 min old.")
        visitor.screenshot("away-after-hidden")

        set_hidden(page, True)
        server.start()
        page.clock.set_fixed_time("2026-11-30T12:30:00Z")
        set_hidden(page, False)

        expect(notice).to_contain_text("unreachable from some time after 12:00:00 to some time before 12:30:00.")
        expect(page.locator("#outage")).to_be_hidden()

        set_hidden(page, True)
        moment = a_snapshot()
        moment["process"] |= {"started": "life-2", "upSeconds": 60}
        server.show(moment)
        set_hidden(page, False)

        expect(notice).to_have_text("The operator restarted at 12:29:00.")


def test_dashboard_counts_suspended_sandboxes_and_advises_no_first_sandbox_if_some_exist(browser, server):
    moment = a_snapshot(a_row("node-1"))
    moment["totals"] |= {"suspended": 3}
    server.show(moment)

    with visit(browser, server.url) as visitor:
        visitor.shows_figure("starting", "1 starting, plus 3 suspended")
        visitor.shows_figure("no-entries", "None since this process started, 60 s ago.")


def test_further_waits_show_after_a_click_and_stay_open_while_they_change(browser, server):
    moment = a_snapshot(a_row("node-1"), problems=["NoEligibleNode also applies to 1 more Sandbox in 1 namespace"])
    server.show(moment | {"furtherWaits": ["typo: 1 NodeSelector"]})

    with visit(browser, server.url) as visitor:
        wait = visitor.page.locator("#further-waits li")
        expect(wait).to_have_text("typo: 1 NodeSelector")
        expect(wait).to_be_hidden()

        visitor.page.get_by_text("Why the others wait").click()
        server.show(moment | {"furtherWaits": [f"{MARKUP}: 2 NodeSelector"]})

        expect(wait).to_have_text(f"{MARKUP}: 2 NodeSelector")
        expect(wait).to_be_visible()


# This script returns each count that is followed by a reason, and whether the two are on one line.
COUNTS_AND_REASONS = """() => {
  const found = [], range = document.createRange();
  const walker = document.createTreeWalker(document.querySelector("main"), NodeFilter.SHOW_TEXT);
  while (walker.nextNode()) {
    for (const pair of walker.currentNode.data.matchAll(/\\d+ (Cordoned|PodLost|Tainted|full|tainted)/g)) {
      range.setStart(walker.currentNode, pair.index);
      range.setEnd(walker.currentNode, pair.index + pair[0].length);
      found.push([pair[0], range.getClientRects().length === 1]);
    }
  }
  return found;
}"""


def test_no_line_breaks_between_a_count_and_its_reason(browser, server):
    counts = {"PodLost": 12, "Cordoned": 1_300, "Tainted": 4}
    rows = [a_row(state, schedulable=state) for state in ("Cordoned", "Tainted", "Full")]
    no_node = a_placement(node=None, candidates=[], rejected=counts)
    problem = "box: 0 of 316 nodes are eligible: 12 PodLost, 300 Cordoned, 4 Tainted"
    server.show(a_snapshot(*rows, waiting=counts, placements=[no_node], problems=[problem]))

    with visit(browser, server.url) as visitor:
        visitor.is_live()
        for width in (360, 390, 430, 705, 1_120, 1_280):
            visitor.page.set_viewport_size({"width": width, "height": 900})

            found = visitor.page.evaluate(COUNTS_AND_REASONS)

            assert len(found) == 11
            assert [text for text, is_on_one_line in found if not is_on_one_line] == [], width


def test_dashboard_shows_pools_and_warm_pods_only_while_pools_exist(browser: Browser, server: SnapshotServer) -> None:
    pool = a_pool(MARKUP, reason="GivingWay", hasProblem=True)
    server.show(a_snapshot(a_row("node-1", warm=3, warm_cpu=1500), pools=[pool]))

    with visit(browser, server.url, viewport=PHONE) as visitor:
        page = visitor.page
        expect(page.locator("#pool-rows td")).to_have_text(
            [f"team/{MARKUP}", "9", "2", "1", "4", "1,200", "6", "GivingWay"]
        )
        expect(page.get_by_text("3 warm Pods with 1.5 CPU")).to_be_visible()
        expect(page.locator("#rows")).to_contain_text("26 + 3 warm")
        assert visitor.overflow() <= 0

        server.show(a_snapshot(a_row("node-1")))
        expect(page.locator("#pools")).to_be_hidden()


def test_bars_of_a_few_sandboxes_on_large_nodes_are_visible_at_once(browser, server):
    idle = {"cpu": 192_000, "unconfirmed": 0, "in_progress": 0, "reported": 0, "used": 0}
    server.show(a_snapshot(a_row("a", confirmed=1_000, **idle), a_row("b", confirmed=2_000, **idle)))

    with visit(browser, server.url, reduced_motion="reduce") as visitor:
        visitor.is_live()

        assert visitor.row("a").locator(".confirmed").bounding_box()["width"] > 30
        expect(visitor.page.locator("#end")).to_have_text("0.5 %")


CLIPPED = """() => {
  const canvas = document.createElement("canvas").getContext("2d");
  const arrowWidth = 40;
  const options = [...document.querySelectorAll("option")].filter(option => {
    canvas.font = getComputedStyle(option.parentElement).font;
    return canvas.measureText(option.text).width + arrowWidth > option.parentElement.clientWidth;
  });
  const boxes = [...document.querySelectorAll("section, dl, dd")].filter(e => e.scrollWidth > e.clientWidth);
  return [...options, ...boxes].map(e => e.textContent.slice(0, 50));
}"""


def test_phone_shows_the_mode_and_the_problems_and_clips_nothing(browser, server):
    pool = a_pool("agents", reason="GivingWay", hasProblem=True)
    server.show(a_busy_moment() | {"problems": [MARKUP, "w" * 100], "pools": [pool]})

    with visit(browser, server.url, viewport={"width": 390, "height": 1500}, is_mobile=True) as visitor:
        visitor.is_live()

        visitor.screenshot("phone-problems")
        expect(visitor.page.locator("#accounting")).to_be_in_viewport()
        expect(visitor.page.locator("#problems li").first).to_have_text(MARKUP)
        assert visitor.page.evaluate(CLIPPED) == []
        assert visitor.poor_contrast() == []


def test_notice_of_a_failed_first_connection_goes_when_the_next_succeeds(browser, server):
    with visit(browser, server.url) as visitor:
        page = visitor.page
        page.route("**/events", lambda route: route.abort())
        page.reload()
        expect(page.locator("#notice")).to_contain_text("The operator does not answer")

        page.unroute("**/events")

        visitor.is_live()
        expect(page.locator("#notice")).to_be_hidden()


def test_figures_do_not_round_a_small_sandbox_away_or_deny_those_on_cordoned_nodes(browser, server):
    row = a_row("node-1", confirmed=250, unconfirmed=0, in_progress=0, cpu=192_000, schedulable="Cordoned")
    moment = a_snapshot(row)
    moment["spread"] |= {"cv": None, "maxOverMean": None}
    server.show(moment)

    with visit(browser, server.url) as visitor:
        visitor.shows_figure("held", "0.25")
        visitor.shows_figure("limit", "< 0.1 % of 768")
        visitor.shows_figure("peak", "no open node is in use")
        expect(visitor.row("node-1")).to_contain_text("0.25 / 768")


def test_failing_pool_comes_first_and_a_shortened_list_says_so(browser, server):
    pools = [a_pool(f"good-{number}") for number in range(6)]
    pools.append(a_pool("typo", reason="PodsFailing", hasProblem=True))
    server.show(a_snapshot(a_row("node-1"), pools=pools))

    with visit(browser, server.url) as visitor:
        rows = visitor.page.locator("#pool-rows tr")
        expect(rows.first).to_contain_text("PodsFailing")
        expect(rows).to_have_count(6)

        visitor.page.get_by_role("button", name="Show all 7 pools").click()

        expect(rows).to_have_count(7)


# This script finds the words that are split over two lines, or that reach beyond their card.
MISPLACED_WORDS = """() => {
  const found = [], range = document.createRange();
  const walker = document.createTreeWalker(document.querySelector("main"), NodeFilter.SHOW_TEXT);
  while (walker.nextNode()) {
    const node = walker.currentNode, e = node.parentElement;
    const isForScreenReaders = e.closest("thead") && getComputedStyle(e.closest("thead")).position === "absolute";
    if (!e.closest("section") || !e.checkVisibility() || isForScreenReaders) continue;
    const card = e.closest("section").getBoundingClientRect();
    for (const word of node.data.matchAll(/\\w+/g)) {
      range.setStart(node, word.index);
      range.setEnd(node, word.index + word[0].length);
      const boxes = [...range.getClientRects()];
      if (boxes.length > 1 || boxes.some(box => box.right > card.right - 8)) found.push(word[0]);
    }
  }
  return found;
}"""
LONG_NAMES = (
    "gke-production-europe-sandboxes-n2-highmem-64-5f3a9c1e-x7k2q",
    "ip-10-120-133-245.ap-southeast-2.compute.internal.example.io",
)


@pytest.mark.parametrize("names", [LONG_NAMES, ("node-0", "node-1")], ids=["long", "short"])
def test_no_word_is_broken_or_outside_its_card_at_any_width(browser, server, names):
    first, second = names
    rows = [a_row(first, warm=12), a_row(second, schedulable="Stale", fresh="Stale", report_age_seconds=4_000)]
    candidates = [[name, 0.1875, "48", 2, 4] for name in names]
    moment = a_snapshot(*rows, placements=[a_placement(node=first, candidates=candidates)])
    moment["stale"] = {"count": 1, "names": [second]}
    moment["problems"] = [f"Node {second}: its report is stale"]
    moment["pools"] = [a_pool("python-agents", reason="NetworkPolicyMissing", hasProblem=True)]
    server.show(moment)

    with visit(browser, server.url) as visitor:
        page = visitor.page
        page.locator("#entries summary").click()
        for width in (390, 705, 1_120, 1_280, 1_920):
            page.set_viewport_size({"width": width, "height": 2_000})
            visitor.screenshot(f"{len(first)}-letters-at-{width}")  # It also waits until the page has been redrawn.

            assert page.evaluate(MISPLACED_WORDS) == [], width
            assert visitor.overflow() <= 0, width
            assert page.locator("#rows th").first.bounding_box()["height"] < 75, "a name has at most three lines"
