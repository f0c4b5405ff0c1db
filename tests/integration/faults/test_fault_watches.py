"""Broken watches: the operator misses no change and recovers without a restart."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from sandberth.kube import names
from sandberth.lab.cluster.local import LocalCluster
from tests.integration.conftest import Kubectl
from tests.integration.support.faulty import STREAMS, Faulty, faulty_operator
from tests.integration.support.harness import Objects, OperatorProgram, restart_control_plane, wait_for
from tests.integration.support.sandboxes import Sandboxes, ready_pod
from tests.long.chaos.rules import Fault, Rule

pytestmark = pytest.mark.integration

HEALED_SECONDS = 90


@pytest.fixture
def sandboxes(objects: Objects, namespace: str, faulty: Faulty) -> Iterator[Sandboxes]:
    faulty.wait_for_watches()
    yield Sandboxes(objects, namespace)
    faulty.network.heal()


def attempt(sandboxes: Sandboxes, name: str) -> int | None:
    number: int | None = (sandboxes.status(name).get("placement") or {}).get("attempt")
    return number


def an_error(code: int, reason: str) -> dict[str, Any]:
    return {"type": "ERROR", "object": Rule(Fault.STATUS, status=code, reason=reason).status_object()}


def refused(status: int) -> Callable[[Faulty], object]:
    """Return a fault that resets all watches and fails the next two attempts on each resource with this status."""

    def strike(faulty: Faulty) -> None:
        faulty.proxy.rules = [
            Rule(Fault.STATUS, ("watch",), (stream,), status=status, count=2) for stream in sorted(STREAMS)
        ]
        faulty.network.reset_watches()

    return strike


BREAKS: dict[str, Callable[[Faulty], object]] = {
    "reset": lambda faulty: faulty.network.reset_watches(),
    "410-in-the-stream": lambda faulty: faulty.network.inject_event(an_error(410, "Expired")),
    "500-in-the-stream": lambda faulty: faulty.network.inject_event(an_error(500, "InternalError")),
    "504-in-the-stream": lambda faulty: faulty.network.inject_event(an_error(504, "Timeout")),
    "an-empty-bookmark": lambda faulty: faulty.network.inject_event({"type": "BOOKMARK", "object": {"metadata": {}}}),
    "410-as-the-answer": refused(410),
    "403-as-the-answer": refused(403),
    "429-as-the-answer": refused(429),
    "503-as-the-answer": refused(503),
}


@pytest.mark.parametrize("how", BREAKS)
def test_operator_recovers_from_broken_watches_without_a_restart(
    sandboxes: Sandboxes, faulty: Faulty, how: str
) -> None:
    sandboxes.apply("before")
    ready_pod(sandboxes, "before")
    process = faulty.program.process

    BREAKS[how](faulty)
    sandboxes.apply("after")
    sandboxes.delete("before")

    ready_pod(sandboxes, "after")
    sandboxes.is_gone("before")
    faulty.wait_for_watches()
    assert faulty.is_running()
    assert faulty.program.process is process
    assert faulty.program.probe("livez") == 200
    assert sandboxes.one_pod_each()


@pytest.mark.smoke
def test_objects_deleted_during_a_watch_outage_are_noticed_after_the_relist(
    sandboxes: Sandboxes, objects: Objects, faulty: Faulty, cluster: LocalCluster
) -> None:
    # Keep Pods off the node that the test deletes, because Kubernetes takes a minute to remove such a node's Pods.
    cluster.add_node("vanishing", taints=[{"key": "example.com/empty", "effect": "NoSchedule"}])
    for name in ("stays", "deleted", "lost"):
        sandboxes.apply(name)
        ready_pod(sandboxes, name)
    wait_for(lambda: faulty.metric("sandberth_sandboxes") == 3, what="the operator knows all three")
    nodes = len(objects.list("Node"))
    wait_for(lambda: objects.get(names.NODECAPACITY_KIND, "vanishing"), what="the node has its NodeCapacity")
    faulty.proxy.rules = [Rule(Fault.DROP, ("watch", "list"))]
    faulty.network.reset_watches()

    sandboxes.delete("deleted")
    sandboxes.delete_pod("lost")
    objects.delete("Node", "vanishing")
    wait_for(lambda: sandboxes.pod("lost") is None, what="its Pod has gone")
    gone = an_error(410, "Expired")["object"]
    faulty.proxy.rules = [
        Rule(Fault.STATUS, ("watch",), (stream,), status=gone["code"], count=1) for stream in sorted(STREAMS)
    ]

    sandboxes.is_gone("deleted")
    wait_for(lambda: attempt(sandboxes, "lost") == 2, HEALED_SECONDS, "it has a new Pod")
    wait_for(lambda: faulty.metric("sandberth_sandboxes") == 2, HEALED_SECONDS, "the operator knows that one has gone")
    known = 'sandberth_nodes{state="%s"}'
    wait_for(
        lambda: sum(faulty.metric(known % state) for state in ("fresh", "second-choice", "barred")) == nodes - 1,
        HEALED_SECONDS,
        "the operator knows that the node has gone",
    )
    assert faulty.is_running()


@pytest.mark.parametrize("how", ["410-in-the-stream", "410-as-the-answer"])
def test_flags_that_change_during_a_watch_outage_apply_after_the_relist(
    objects: Objects, faulty: Faulty, kubectl: Kubectl, how: str
) -> None:
    def sample_size_is(value: str) -> bool:
        return faulty.metric(f'sandberth_flag{{key="best-of-k-sample-size",value="{value}"}}') == 1

    @contextmanager
    def outage() -> Iterator[None]:
        """Hide changes of the flags from the operator's watch, and then let that expire."""
        faulty.wait_for_watches()
        faulty.network.silence("configmaps")
        yield
        BREAKS[how](faulty)

    flags = (names.FLAGS_CONFIGMAP, "-n", names.NAMESPACE)
    with outage():
        objects.patch("ConfigMap", names.FLAGS_CONFIGMAP, {"data": {"best-of-k-sample-size": "7"}}, names.NAMESPACE)
    wait_for(lambda: sample_size_is("7"), what="the edit applies")

    with outage():
        kubectl("delete", "configmap", *flags)
    wait_for(lambda: sample_size_is("3"), what="the flag is back at its default")

    with outage():
        kubectl("create", "configmap", *flags, "--from-literal=best-of-k-sample-size=5")
    wait_for(lambda: sample_size_is("5"), what="the new ConfigMap applies")

    faulty.wait_for_watches()
    objects.patch("ConfigMap", names.FLAGS_CONFIGMAP, {"data": None}, names.NAMESPACE)
    wait_for(lambda: sample_size_is("3"), what="the watch delivers changes again")


@pytest.mark.soak
def test_half_open_watches_recover_within_90_seconds_and_sandboxes_created_meanwhile_run(
    sandboxes: Sandboxes, faulty: Faulty, kubectl: Kubectl
) -> None:
    began = time.monotonic()
    assert faulty.network.silence() >= len(STREAMS)

    for number in range(50):
        sandboxes.apply(f"box-{number}")

    sandboxes.all_run(50, HEALED_SECONDS)
    faulty.wait_for_watches()
    print(f"healed after {time.monotonic() - began:.1f} s")
    assert time.monotonic() - began < HEALED_SECONDS
    assert sandboxes.one_pod_each()
    assert faulty.is_running()
    kubectl("delete", "sandboxes", "--all", "-n", sandboxes.namespace, "--wait=false")


def test_slow_list_responses_delay_operator_readiness_but_not_liveness(
    cluster: LocalCluster, tmp_path: Path, sandboxes: Sandboxes, operator: OperatorProgram, faulty: Faulty
) -> None:
    faulty.program.kill()
    with faulty_operator(cluster, tmp_path) as slow:
        slow.proxy.rules = [Rule(Fault.THROTTLE, ("list",), bytes_per_second=8_000)]
        slow.program.start()
        wait_for(lambda: slow.program.probe("livez") == 200, what="it is alive")
        assert slow.program.probe("readyz") == 503
        sandboxes.apply()

        wait_for(lambda: slow.program.probe("readyz") == 200, 120, "it is ready in the end")
        ready_pod(sandboxes)
        assert slow.program.probe("livez") == 200
    faulty.program.restart()


@pytest.mark.parametrize("program", ["kube-apiserver", "etcd"])
def test_watches_recover_after_the_api_server_or_etcd_crashes(
    sandboxes: Sandboxes, faulty: Faulty, cluster: LocalCluster, program: str
) -> None:
    sandboxes.apply("before")
    ready_pod(sandboxes, "before")
    process = faulty.program.process

    cluster.stop_program(program, crash=True)
    cluster.start_program(program)
    wait_for(lambda: restart_control_plane(cluster), 60, "the control plane is back")
    sandboxes.delete_pod("before")
    sandboxes.apply("after")

    sandboxes.has_phase("Running", "after", HEALED_SECONDS)
    wait_for(lambda: attempt(sandboxes, "before") == 2, HEALED_SECONDS, "it has a new Pod")
    faulty.wait_for_watches()
    assert faulty.program.process is process
    assert faulty.is_running()
