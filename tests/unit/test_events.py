"""Events: one for each object and reason, counted after that, few however much happens, and only from a leader."""

from collections.abc import Callable
from typing import Any, cast

import pytest

from sandberth.control.cache.phases import PhaseCounts
from sandberth.control.nodes.events import report_orphans
from sandberth.control.sandboxes.waiting import REPORT_AFTER_SECONDS, report_long_waits
from sandberth.control.telemetry.events import AGAIN_SECONDS, BURST, SECONDS_EACH, About, Events
from sandberth.control.telemetry.metrics import Metrics
from sandberth.core.fleet import Node
from sandberth.kube.errors import ApiError
from tests.builders import a_fleet, a_node, a_report, a_size
from tests.unit.fake_api import Bench


class EventApi:
    """Keeps Events by name, as the API server does; `log` has the verbs."""

    def __init__(self) -> None:
        self.events: dict[str, dict[str, Any]] = {}
        self.log: list[str] = []
        self.error: ApiError | None = None
        self.meanwhile: Callable[[], None] = lambda: None

    async def create_event(self, namespace: str, body: dict[str, Any]) -> None:
        self.log.append("create")
        self.meanwhile()
        if self.error is not None:
            raise self.error
        assert body["metadata"]["namespace"] == namespace
        name = body["metadata"]["name"]
        if name in self.events:
            raise ApiError(409, "AlreadyExists", "it exists")
        self.events[name] = body

    async def patch_event(self, _: str, name: str, patch: dict[str, Any]) -> dict[str, Any]:
        self.log.append("patch")
        self.meanwhile()
        if name not in self.events:
            raise ApiError(404, "NotFound", "it has expired")
        self.events[name] |= patch
        return self.events[name]


class Teller:
    """Events with an API server, metrics and a clock."""

    def __init__(self) -> None:
        self.now_s = 1000.0
        self.api = EventApi()
        self.metrics = Metrics()
        self.events = Events()

    def tell(self, name: str = "box", message: str = "no room", reason: str = "NoEligibleNode", **more: Any) -> None:
        about = About("sandberth.dev/v1alpha1", "Sandbox", "team", name, f"uid-{name}")
        self.events.record(self.metrics, self.now_s, about, reason, message, **more)

    async def post(self) -> list[str]:
        """Send, and return the verbs that this took."""
        self.api.log.clear()
        await self.events.post(cast("Any", self.api), self.metrics, self.now_s)
        return list(self.api.log)

    def count(self, outcome: str, reason: str = "NoEligibleNode") -> float:
        value = self.metrics.registry.get_sample_value("sandberth_events_total", {"reason": reason, "outcome": outcome})
        return value or 0.0


async def test_an_event_says_what_it_is_about_and_who_says_so() -> None:
    teller = Teller()
    teller.tell()

    await teller.post()

    (event,) = teller.api.events.values()
    assert event["involvedObject"] == {
        "apiVersion": "sandberth.dev/v1alpha1",
        "kind": "Sandbox",
        "namespace": "team",
        "name": "box",
        "uid": "uid-box",
    }
    assert (event["type"], event["reason"], event["message"]) == ("Warning", "NoEligibleNode", "no room")
    assert event["source"] == {"component": "sandberth-operator"}
    assert event["count"] == 1


async def test_what_happens_again_soon_is_counted_and_not_sent() -> None:
    teller = Teller()
    teller.tell()
    await teller.post()

    for _ in range(50):
        teller.now_s += 1
        teller.tell(message="still no room")

    assert await teller.post() == []


async def test_what_still_happens_after_a_while_is_sent_once_with_its_number() -> None:
    teller = Teller()
    teller.tell()
    await teller.post()
    teller.tell()
    teller.now_s += AGAIN_SECONDS
    teller.tell(message="still no room")

    assert await teller.post() == ["patch"]

    (event,) = teller.api.events.values()
    assert (event["count"], event["message"]) == (3, "still no room")


async def test_what_happens_again_while_its_event_is_under_way_is_counted_in_it() -> None:
    teller = Teller()
    teller.api.meanwhile = teller.tell
    teller.tell()

    first = [await teller.post(), await teller.post()]
    teller.now_s += AGAIN_SECONDS
    teller.tell()
    again = [await teller.post(), await teller.post()]

    assert first == [["create"], []]
    assert again == [["patch"], []]
    assert teller.count("sent") == 2


async def test_one_that_has_expired_meanwhile_is_made_anew() -> None:
    teller = Teller()
    teller.tell()
    await teller.post()
    teller.api.events.clear()
    teller.now_s += AGAIN_SECONDS
    teller.tell()

    assert await teller.post() == ["patch", "create"]
    assert len(teller.api.events) == 1


async def test_another_reason_or_another_object_is_another_event() -> None:
    teller = Teller()
    teller.tell("a")
    teller.tell("b")
    teller.tell("a", reason="PodLost")

    assert await teller.post() == ["create"] * 3


async def test_a_flood_of_one_reason_is_a_few_events_and_the_next_says_how_many_it_stands_for() -> None:
    teller = Teller()
    for number in range(500):
        teller.tell(f"box-{number}")
    teller.tell("other", reason="PodLost")

    assert len(await teller.post()) == BURST + 1, "one reason does not silence another"
    teller.now_s += SECONDS_EACH
    teller.tell("next")
    await teller.post()

    assert f"({500 - BURST} more like this were dropped)" in list(teller.api.events.values())[-1]["message"]
    assert teller.count("left-out") == 500 - BURST
    assert teller.count("sent") == BURST + 1


async def test_memory_is_bounded_however_many_are_told() -> None:
    teller = Teller()
    for number in range(3000):
        teller.now_s += SECONDS_EACH
        teller.tell(f"box-{number}")
        await teller.post()
    for number in range(500):
        teller.tell(f"many-{number}", burst=10_000, reason="InvalidFlag")

    assert len(teller.events._sent) == 1000
    assert len(teller.events._pending) == 200


async def test_what_a_standby_saw_long_ago_is_not_told_when_it_leads() -> None:
    teller = Teller()
    teller.tell()
    teller.now_s += 61

    assert await teller.post() == []
    teller.tell()
    assert await teller.post() == ["create"], "and it is told when it happens again"


async def test_one_that_is_refused_is_not_tried_again_at_once(caplog: pytest.LogCaptureFixture) -> None:
    teller = Teller()
    teller.api.error = ApiError(403, "Forbidden", "the namespace is being terminated")
    teller.tell()
    await teller.post()
    teller.tell()

    assert await teller.post() == []
    assert teller.count("failed") == 1
    assert "could not be sent" in caplog.text


async def test_a_case_that_the_leader_before_has_told_is_no_failure(caplog: pytest.LogCaptureFixture) -> None:
    one, other = Teller(), Teller()
    other.api = one.api
    one.tell(case="version 7")
    await one.post()
    other.tell(case="version 7")

    assert await other.post() == ["create"]
    assert len(one.api.events) == 1
    assert "could not be sent" not in caplog.text


async def test_what_happens_again_under_another_leader_is_told_anew_and_counted_on() -> None:
    one, other = Teller(), Teller()
    other.api = one.api
    one.tell()
    await one.post()
    other.tell(message="still no room")

    first = await other.post()
    (event,) = one.api.events.values()
    message = event["message"]
    other.now_s += AGAIN_SECONDS
    other.tell(message="no room at all")
    await other.post()

    assert first == ["create", "patch"]
    assert message == "still no room"
    assert (event["count"], event["message"]) == (3, "no room at all")


@pytest.mark.parametrize("character", ["x", "ß", "船"])
async def test_a_message_is_cut_to_what_the_api_server_takes(character: str) -> None:
    teller = Teller()
    teller.tell(message=character * 5000)

    await teller.post()

    (event,) = teller.api.events.values()
    assert len(event["message"].encode()) <= 1024
    assert event["message"].endswith("…")


def with_zombies(bench: Bench) -> list[Node]:
    """Have every node of the bench report a sandbox whose Pod is gone."""
    fleet = bench.state.fleet
    for node in fleet.nodes.values():
        gone = f"{node.facts.uid}-gone.1"
        bench.state.ledger.pod_ended(f"pod-{gone}", gone, node.facts.name)
        for sequence in range(2, 6):
            fleet.accept_report(a_report(node.facts.uid, sequence, sandboxes={gone: a_size()}), bench.now_s)
    return list(fleet.nodes.values())


async def test_of_many_nodes_with_zombies_all_are_told_in_the_end_and_none_is_counted_twice() -> None:
    bench, api = Bench(a_fleet(*(a_node(f"node-{number}") for number in range(BURST + 3)))), EventApi()
    nodes = with_zombies(bench)
    for _ in range(10):  # they are looked at again and again
        for node in nodes:
            report_orphans(bench.state, node)
    await bench.state.events.post(cast("Any", api), bench.state.metrics, bench.now_s)
    early = len(api.events)
    bench.now_s += 3 * SECONDS_EACH
    for node in nodes:
        report_orphans(bench.state, node)
    await bench.state.events.post(cast("Any", api), bench.state.metrics, bench.now_s)

    assert early == BURST
    assert len(api.events) == len(nodes)
    assert not any("more like this" in event["message"] for event in api.events.values())


async def test_an_event_about_a_node_names_no_namespace_and_is_kept_in_default() -> None:
    bench, api = Bench(), EventApi()
    (node,) = with_zombies(bench)

    report_orphans(bench.state, node)
    await bench.state.events.post(cast("Any", api), bench.state.metrics, bench.now_s)

    (event,) = api.events.values()
    assert event["reason"] == "Zombies"
    assert event["metadata"]["namespace"] == "default"
    assert event["involvedObject"] == {"apiVersion": "v1", "kind": "Node", "name": "node-a", "uid": node.facts.uid}


# --- long waits ---


class Waits:
    """A reconciler whose only node is too small, with the Events of its waits."""

    def __init__(self) -> None:
        self.bench = Bench()
        self.phase_counts = PhaseCounts(lambda: self.bench.now_s)
        self.bench.state.streams.sandboxes.subscribe(self.phase_counts.changed)
        self.api = EventApi()

    async def apply(self, *names: str) -> None:
        for name in names:
            await self.bench.step(self.bench.apply(name, resources={"cpu": "1000", "memory": "1Gi"}))

    async def told(self) -> list[str]:
        """Look at the waits; return the names of all Sandboxes that Events are about."""
        report_long_waits(self.bench.state, self.phase_counts)
        await self.bench.state.events.post(cast("Any", self.api), self.bench.state.metrics, self.bench.now_s)
        return [event["involvedObject"]["name"] for event in self.api.events.values()]


async def test_a_wait_is_told_once_when_it_has_been_long_with_what_the_status_says() -> None:
    waits = Waits()
    await waits.apply("box")

    waits.bench.now_s += REPORT_AFTER_SECONDS - 1
    early = await waits.told()
    waits.bench.now_s += 2
    first = await waits.told()
    waits.bench.now_s += 3600
    await waits.told()

    assert early == []
    assert first == ["box"]
    (event,) = waits.api.events.values()
    assert event["reason"] == "NoEligibleNode"
    assert "has waited for more than 30 s: 0 of 1 nodes are eligible" in event["message"]
    assert event["count"] == 1


async def test_a_wait_that_ends_in_time_is_not_told() -> None:
    waits = Waits()
    await waits.apply("box")
    waits.bench.delete("box")

    waits.bench.now_s += REPORT_AFTER_SECONDS + 1

    assert await waits.told() == []


async def test_of_many_long_waits_all_are_told_in_the_end_at_the_rate_that_is_allowed() -> None:
    waits = Waits()
    names = [f"box-{number}" for number in range(BURST + 3)]
    await waits.apply(*names)
    waits.bench.now_s += REPORT_AFTER_SECONDS + 1

    assert len(await waits.told()) == BURST
    assert len(await waits.told()) == BURST, "not before time has passed"
    waits.bench.now_s += 3 * SECONDS_EACH
    assert sorted(await waits.told()) == sorted(names)
    assert waits.bench.state.metrics.registry.get_sample_value(
        "sandberth_events_total", {"reason": "NoEligibleNode", "outcome": "left-out"}
    ) in {None, 0.0}
