"""Tests that Events are merged by object and reason, rate-limited, and sent only by the leader."""

from typing import Any, cast

import pytest

from sandberth.control.cache.phases import PhaseCounts
from sandberth.control.nodes.events import report_zombies
from sandberth.control.sandboxes.status.events import report_long_waits
from sandberth.control.telemetry.events import BURST, MIN_RESEND_SECONDS, REFILL_SECONDS, Events, InvolvedObject
from sandberth.control.telemetry.metrics import Metrics
from sandberth.core.placement.fleet import Node
from sandberth.kube.api.errors import ApiError
from sandberth.kube.resources.sandbox import LONG_WAIT_SECONDS
from tests.support.api_fakes import EventApi
from tests.support.builders import a_fleet, a_node, a_report, a_size
from tests.unit.fake_api import Harness


class Recorder:
    """Records and sends Events, with a fake API server and clock."""

    def __init__(self) -> None:
        self.now_s = 1000.0
        self.api = EventApi()
        self.metrics = Metrics()
        self.events = Events()

    def record(self, name: str = "box", message: str = "no room", reason: str = "NoEligibleNode", **more: Any) -> None:
        about = InvolvedObject("sandberth.dev/v1alpha1", "Sandbox", "team", name, f"uid-{name}")
        self.events.record(self.metrics, self.now_s, about, reason, message, **more)

    async def post(self) -> list[str]:
        """Send the recorded Events, and return the verbs of the API requests that were made."""
        self.api.log.clear()
        await self.events.post(cast("Any", self.api), self.metrics, self.now_s)
        return list(self.api.log)

    def count(self, outcome: str, reason: str = "NoEligibleNode") -> float:
        value = self.metrics.registry.get_sample_value("sandberth_events_total", {"reason": reason, "outcome": outcome})
        return value or 0.0


async def test_kubernetes_event_names_its_object_and_its_source() -> None:
    recorder = Recorder()
    recorder.record()

    await recorder.post()

    (event,) = recorder.api.events.values()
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


async def test_kubernetes_event_that_repeats_within_the_minimum_resend_interval_is_not_sent_again() -> None:
    recorder = Recorder()
    recorder.record()
    await recorder.post()

    for _ in range(50):
        recorder.now_s += 1
        recorder.record(message="still no room")

    assert await recorder.post() == []


async def test_kubernetes_event_that_repeats_after_the_minimum_resend_interval_is_patched_with_its_new_count() -> None:
    recorder = Recorder()
    recorder.record()
    await recorder.post()
    recorder.record()
    recorder.now_s += MIN_RESEND_SECONDS
    recorder.record(message="still no room")

    assert await recorder.post() == ["patch"]

    (event,) = recorder.api.events.values()
    assert (event["count"], event["message"]) == (3, "still no room")


async def test_event_repeated_while_it_is_being_sent_causes_no_extra_request() -> None:
    recorder = Recorder()
    recorder.api.during_request = recorder.record
    recorder.record()

    first = [await recorder.post(), await recorder.post()]
    recorder.now_s += MIN_RESEND_SECONDS
    recorder.record()
    again = [await recorder.post(), await recorder.post()]

    assert first == [["create"], []]
    assert again == [["patch"], []]
    assert recorder.count("sent") == 2


async def test_repeated_kubernetes_event_is_created_again_if_the_api_server_has_expired_the_original() -> None:
    recorder = Recorder()
    recorder.record()
    await recorder.post()
    recorder.api.events.clear()
    recorder.now_s += MIN_RESEND_SECONDS
    recorder.record()

    assert await recorder.post() == ["patch", "create"]
    assert len(recorder.api.events) == 1


async def test_each_combination_of_object_and_reason_gets_its_own_kubernetes_event() -> None:
    recorder = Recorder()
    recorder.record("a")
    recorder.record("b")
    recorder.record("a", reason="PodLost")

    assert await recorder.post() == ["create"] * 3


async def test_kubernetes_events_over_the_rate_limit_are_dropped_and_the_next_event_says_how_many() -> None:
    recorder = Recorder()
    for number in range(500):
        recorder.record(f"box-{number}")
    recorder.record("other", reason="PodLost")

    assert len(await recorder.post()) == BURST + 1, "one reason does not silence another"
    recorder.now_s += REFILL_SECONDS
    recorder.record("next")
    await recorder.post()

    assert f"({500 - BURST} more like this were dropped)" in list(recorder.api.events.values())[-1]["message"]
    assert recorder.count("left-out") == 500 - BURST
    assert recorder.count("sent") == BURST + 1


async def test_event_recorder_remembers_a_bounded_number_of_events() -> None:
    recorder = Recorder()
    for number in range(3000):
        recorder.now_s += REFILL_SECONDS
        recorder.record(f"box-{number}")
        await recorder.post()
    for number in range(500):
        recorder.record(f"many-{number}", burst=10_000, reason="InvalidFlag")

    assert len(recorder.events._sent) == 1000
    assert len(recorder.events._pending) == 200


async def test_new_leader_does_not_send_a_kubernetes_event_that_it_queued_over_a_minute_ago_as_a_standby() -> None:
    recorder = Recorder()
    recorder.record()
    recorder.now_s += 61

    assert await recorder.post() == []
    recorder.record()
    assert await recorder.post() == ["create"], "and it is sent when it happens again"


async def test_event_that_the_api_server_rejected_is_not_retried_immediately(caplog: pytest.LogCaptureFixture) -> None:
    recorder = Recorder()
    recorder.api.error = ApiError(403, "Forbidden", "the namespace is being terminated")
    recorder.record()
    await recorder.post()
    recorder.record()

    assert await recorder.post() == []
    assert recorder.count("failed") == 1
    assert "could not be sent" in caplog.text


async def test_new_leader_logs_no_failure_if_the_former_leader_already_created_the_same_kubernetes_event(
    caplog: pytest.LogCaptureFixture,
) -> None:
    one = Recorder()
    other = Recorder()
    other.api = one.api
    one.record(case="version 7")
    await one.post()
    other.record(case="version 7")

    assert await other.post() == ["create"]
    assert len(one.api.events) == 1
    assert "could not be sent" not in caplog.text


async def test_new_leader_updates_the_message_and_count_of_a_kubernetes_event_that_the_former_leader_created() -> None:
    one = Recorder()
    other = Recorder()
    other.api = one.api
    one.record()
    await one.post()
    other.record(message="still no room")

    first = await other.post()
    (event,) = one.api.events.values()
    message = event["message"]
    other.now_s += MIN_RESEND_SECONDS
    other.record(message="no room at all")
    await other.post()

    assert first == ["create", "patch"]
    assert message == "still no room"
    assert (event["count"], event["message"]) == (3, "no room at all")


async def test_new_leader_counts_repeats_that_happen_while_it_takes_over_an_event() -> None:
    one = Recorder()
    other = Recorder()
    other.api = one.api
    one.record()
    await one.post()
    other.record()

    other.api.during_request = other.record
    assert await other.post() == ["create", "patch"]
    other.api.during_request = lambda: None
    other.now_s += MIN_RESEND_SECONDS
    other.record()
    await other.post()

    (event,) = one.api.events.values()
    assert event["count"] == 5


@pytest.mark.parametrize("character", ["x", "ß", "船"])
async def test_event_message_is_cut_to_the_api_servers_limit(character: str) -> None:
    recorder = Recorder()
    recorder.record(message=character * 5000)

    await recorder.post()

    (event,) = recorder.api.events.values()
    assert len(event["message"].encode()) <= 1024
    assert event["message"].endswith("…")


def with_zombies(harness: Harness) -> list[Node]:
    """Make every node report a sandbox whose Pod no longer exists."""
    fleet = harness.state.fleet
    for node in fleet.nodes.values():
        gone = f"{node.facts.uid}-gone.1"
        harness.state.ledger.pod_ended(f"pod-{gone}", gone, node.facts.name)
        for sequence in range(2, 6):
            fleet.accept_report(a_report(node.facts.uid, sequence, sandboxes={gone: a_size()}), harness.now_s)
    return list(fleet.nodes.values())


async def test_every_node_with_zombies_eventually_gets_exactly_one_event() -> None:
    harness = Harness(a_fleet(*(a_node(f"node-{number}") for number in range(BURST + 3))))
    api = EventApi()
    nodes = with_zombies(harness)
    for _ in range(10):  # Checking a node for zombies many times must create only one Kubernetes Event.
        for node in nodes:
            report_zombies(harness.state, node)
    await harness.state.events.post(cast("Any", api), harness.state.metrics, harness.now_s)
    early = len(api.events)
    harness.now_s += 3 * REFILL_SECONDS
    for node in nodes:
        report_zombies(harness.state, node)
    await harness.state.events.post(cast("Any", api), harness.state.metrics, harness.now_s)

    assert early == BURST
    assert len(api.events) == len(nodes)
    assert not any("more like this" in event["message"] for event in api.events.values())


async def test_event_about_a_node_is_stored_in_the_default_namespace_and_refers_to_no_namespace() -> None:
    harness = Harness()
    api = EventApi()
    (node,) = with_zombies(harness)

    report_zombies(harness.state, node)
    await harness.state.events.post(cast("Any", api), harness.state.metrics, harness.now_s)

    (event,) = api.events.values()
    assert event["reason"] == "Zombies"
    assert event["metadata"]["namespace"] == "default"
    assert event["involvedObject"] == {"apiVersion": "v1", "kind": "Node", "name": "node-a", "uid": node.facts.uid}


# --- Events for Sandboxes that are pending for a long time ---


class PendingSandboxes:
    """Runs a reconciler whose only node is too small, and collects its Events."""

    def __init__(self) -> None:
        self.harness = Harness()
        self.phase_counts = PhaseCounts(lambda: self.harness.now_s)
        self.harness.state.stores.sandboxes.subscribe(self.phase_counts.apply)
        self.api = EventApi()

    async def apply(self, *names: str) -> None:
        for name in names:
            await self.harness.step(self.harness.apply(name, resources={"cpu": "1000", "memory": "1Gi"}))

    async def reported(self) -> list[str]:
        """Send Events for long-pending Sandboxes, and return the names of all Sandboxes that have an Event."""
        report_long_waits(self.harness.state, self.phase_counts)
        await self.harness.state.events.post(cast("Any", self.api), self.harness.state.metrics, self.harness.now_s)
        return [event["involvedObject"]["name"] for event in self.api.events.values()]


async def test_sandbox_that_is_pending_for_long_gets_one_event_with_its_status_message() -> None:
    pending = PendingSandboxes()
    await pending.apply("box")

    pending.harness.now_s += LONG_WAIT_SECONDS - 1
    early = await pending.reported()
    pending.harness.now_s += 2
    first = await pending.reported()
    pending.harness.now_s += 3600
    await pending.reported()

    assert early == []
    assert first == ["box"]
    (event,) = pending.api.events.values()
    assert event["reason"] == "NoEligibleNode"
    assert "has waited for more than 30 s: 0 of 1 nodes are eligible" in event["message"]
    assert event["count"] == 1


async def test_sandbox_that_is_pending_only_briefly_gets_no_event() -> None:
    pending = PendingSandboxes()
    await pending.apply("box")
    pending.harness.delete("box")

    pending.harness.now_s += LONG_WAIT_SECONDS + 1

    assert await pending.reported() == []


async def test_many_long_pending_sandboxes_all_get_events_within_the_rate_limit() -> None:
    pending = PendingSandboxes()
    names = [f"box-{number}" for number in range(BURST + 3)]
    await pending.apply(*names)
    pending.harness.now_s += LONG_WAIT_SECONDS + 1

    assert len(await pending.reported()) == BURST
    assert len(await pending.reported()) == BURST, "not before time has passed"
    pending.harness.now_s += 3 * REFILL_SECONDS
    assert sorted(await pending.reported()) == sorted(names)
    registry = pending.harness.state.metrics.registry
    dropped = registry.get_sample_value("sandberth_events_total", {"reason": "NoEligibleNode", "outcome": "left-out"})
    assert dropped in {None, 0.0}
