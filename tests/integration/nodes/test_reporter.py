"""Tests the API reporter on a real API server, with the permissions of its service account.

The operator is stopped, so the tests create any NodeCapacity that is missing. They also create the Pods of Sandboxes
themselves, on a node that accepts no other Pods.
"""

import signal
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random

import pytest

from sandberth.core.quantity import cpu_millicores, whole_bytes
from sandberth.kube import names
from sandberth.kube.resources.nodecapacity import StoredReport
from sandberth.kube.resources.reportlines import parse_line
from sandberth.lab.cluster.local import LocalCluster
from tests.integration.support.harness import Objects, Program, reporter_program, wait_for
from tests.integration.support.reports import ReporterSetup, remove_reports

pytestmark = [pytest.mark.integration, pytest.mark.usefixtures("no_operator")]

StartReporter = Callable[..., Program]
GIB = 2**30
LONG = "1h"  # With a very long report interval, the reporter reports only at its start and when it is triggered.


@pytest.fixture
def setup(cluster: LocalCluster, objects: Objects) -> ReporterSetup:
    return ReporterSetup(cluster, objects)


@pytest.fixture
def own_node(setup: ReporterSetup, namespace: str) -> Iterator[str]:
    """A tainted node with a unique name. Only Pods that set it as their nodeName run there."""
    name = f"node-of-{namespace}"
    setup.add_node(name)
    yield name
    for pod in setup.objects.list("Pod", namespace):
        setup.objects.delete("Pod", pod["metadata"]["name"], namespace)
    wait_for(lambda: not setup.objects.list("Pod", namespace), 60, "the node is empty")
    setup.objects.delete("Node", name)


@pytest.fixture
def start_reporter(cluster: LocalCluster, objects: Objects, tmp_path: Path) -> Iterator[StartReporter]:
    """A function that starts a reporter. After the test, all reporters are stopped and their reports are removed."""
    started: list[Program] = []

    def start(*options: str) -> Program:
        folder = tmp_path / f"reporter-{len(started)}"
        folder.mkdir()
        program = reporter_program(
            cluster, folder, "--metrics-host", "127.0.0.1", "--metrics-port", "0", "--usage", "none", *options
        )
        program.start()
        started.append(program)
        return program

    yield start
    codes = [program.stop() for program in started]
    remove_reports(objects)
    assert not any(codes), [program.log.read_text()[-2000:] for program in started]


def trigger(program: Program) -> None:
    assert program.process is not None
    program.process.send_signal(signal.SIGUSR1)


@pytest.mark.smoke
def test_api_reporter_writes_a_report_for_every_node_repeatedly(
    setup: ReporterSetup, start_reporter: StartReporter
) -> None:
    nodes = [f"node-{number}" for number in range(10)]
    for node in nodes:
        setup.ensure_capacity(node)

    start_reporter("--interval", "500ms", "--usage", "metrics")

    first = {node: setup.report_when(node, lambda report: report.interval_seconds == 0.5) for node in nodes}
    for node in nodes:
        epoch, sequence = first[node].version
        later = setup.report_when(node, lambda report, past=sequence: report.sequence > past)
        assert later.epoch == epoch
        assert later.node_uid == setup.node_uid(node)
        assert later.capacity is not None
        assert (later.capacity.cpu, later.capacity.memory) == ("192", "512Gi")
        assert later.used is None  # The local cluster does not serve metrics.k8s.io.
        assert later.complete


def test_api_reporter_can_report_the_sum_of_pod_requests_as_a_nodes_usage(
    setup: ReporterSetup, start_reporter: StartReporter, namespace: str, own_node: str
) -> None:
    setup.ensure_capacity(own_node)
    setup.add_pod(namespace, "other", own_node, "750m")

    start_reporter("--interval", LONG, "--usage", "requests")

    report = setup.report_when(own_node, lambda report: report.used is not None)
    assert report.used == report.requested == report.allocated
    assert (report.allocated.cpu, report.allocated.memory, report.pods) == ("750m", "1Gi", 1)


def test_older_reporter_stops_reporting_a_node_that_a_newer_reporter_takes_over(
    setup: ReporterSetup, start_reporter: StartReporter
) -> None:
    setup.ensure_capacity("node-0")
    older = start_reporter("--interval", "300ms")
    first = setup.report_when("node-0", lambda report: report.interval_seconds == 0.3)

    start_reporter("--interval", "400ms")

    taken = setup.report_when("node-0", lambda report: report.interval_seconds == 0.4)
    assert taken.epoch == first.epoch + 1
    wait_for(lambda: "Another reporter has taken over node node-0" in older.log.read_text())
    later = setup.report_when("node-0", lambda report: report.sequence > taken.sequence + 3)
    assert (later.epoch, later.interval_seconds) == (taken.epoch, 0.4)
    assert older.log.read_text().count("has taken over node node-0") == 1


def test_reporter_writes_a_report_at_once_when_a_nodecapacity_is_recreated(
    setup: ReporterSetup, start_reporter: StartReporter
) -> None:
    old = setup.ensure_capacity("node-1")
    start_reporter("--interval", LONG)
    setup.report_when("node-1", lambda report: report.interval_seconds == 3600)

    setup.remove_capacity("node-1")
    new = setup.ensure_capacity("node-1")

    assert new != old
    assert setup.report_when("node-1", lambda report: report.interval_seconds == 3600).version == (1, 1)


def test_recreated_node_is_reported_with_its_new_uid(
    setup: ReporterSetup, start_reporter: StartReporter, own_node: str
) -> None:
    setup.ensure_capacity(own_node)
    start_reporter("--interval", "200ms")
    old_uid = setup.report_when(own_node, lambda report: report.interval_seconds == 0.2).node_uid

    setup.objects.delete("Node", own_node)
    new_uid = setup.add_node(own_node)
    setup.remove_capacity(own_node)  # Delete the old NodeCapacity directly, because the garbage collector is slow.
    setup.ensure_capacity(own_node)

    assert new_uid != old_uid
    report = setup.report_when(own_node, lambda report: report.node_uid == new_uid)
    assert report.epoch == 1


def test_api_reporter_writes_a_node_report_at_once_on_sigusr1(
    setup: ReporterSetup, start_reporter: StartReporter
) -> None:
    setup.ensure_capacity("node-2")
    reporter = start_reporter("--interval", LONG)
    first = setup.report_when("node-2", lambda report: report.interval_seconds == 3600)

    trigger(reporter)

    assert setup.report_when("node-2", lambda report: report.version > first.version).epoch == first.epoch


def test_api_reporter_starts_a_new_series_of_reports_if_its_report_is_removed_from_a_nodecapacity(
    setup: ReporterSetup, start_reporter: StartReporter
) -> None:
    setup.ensure_capacity("node-3")
    start_reporter("--interval", "300ms")
    first = setup.report_when("node-3", lambda report: report.interval_seconds == 0.3)

    setup.objects.patch(names.NODECAPACITY_KIND, "node-3", {"status": {"report": None}}, status=True)

    assert setup.report_when("node-3", lambda report: report.epoch > first.epoch).interval_seconds == 0.3


def test_totals_in_a_node_report_agree_with_the_sandboxes_it_lists_even_while_pods_come_and_go(
    setup: ReporterSetup, start_reporter: StartReporter, namespace: str, own_node: str
) -> None:
    rng = Random(3)
    setup.ensure_capacity(own_node)
    setup.add_pod(namespace, "other", own_node, "750m")
    start_reporter("--interval", "100ms")
    setup.report_when(own_node, lambda report: report.pods == 1)
    seen: set[tuple[int, int]] = set()
    sizes: dict[str, str] = {}

    for number in range(30):
        name = f"box-{number}"
        uid = setup.add_sandbox(namespace, name)
        sizes[uid] = str(rng.randint(1, 4))
        setup.add_pod(namespace, name, own_node, "250m", owner_uid=uid, nominal=sizes[uid])
        if rng.random() < 0.4:
            setup.objects.delete("Pod", name, namespace)
            del sizes[uid]
        report = setup.report_when(own_node, lambda report: report.version not in seen)
        seen.add(report.version)
        assert_one_snapshot(report)

    def is_final(report: StoredReport) -> bool:
        return {parse_line(line).attempt_id for line in report.sandboxes} == {f"{uid}.1" for uid in sizes}

    final = setup.report_when(own_node, is_final, "all that is left is listed")
    assert_one_snapshot(final)
    assert {line.split(" ")[0]: line.split(" ")[1] for line in final.sandboxes} == {
        f"{uid}.1": f"{size}000" for uid, size in sizes.items()
    }


def assert_one_snapshot(report: StoredReport) -> None:
    """Assert that the report's totals equal its listed Sandboxes plus one other Pod of 750m and 1Gi."""
    entries = [parse_line(line) for line in report.sandboxes]
    assert cpu_millicores(report.allocated.cpu) == 750 + sum(entry.cpu_millicores for entry in entries)
    assert whole_bytes(report.allocated.memory) == GIB + sum(entry.memory_bytes for entry in entries)
    assert report.requested is not None
    assert cpu_millicores(report.requested.cpu) == 750 + 250 * len(entries)
    assert report.pods == 1 + len(entries)
