"""Tests the value of each per-node metric, as Prometheus' own parser reads it."""

from prometheus_client.parser import text_string_to_metric_families

from sandberth.control.nodes.metrics import exposition
from sandberth.core.resources import Requests
from sandberth.flags import Flags
from tests.support.builders import GIB, NOW_S, a_fleet, a_node, a_pod, a_report, a_size, settings_of


def scrape(fleet, name="node-a", **options):
    text = exposition(fleet, NOW_S + 7, Flags().parameters, **options)
    return {
        sample.name.removeprefix("sandberth_node_"): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
        if sample.labels == {"node": name}
    }


def a_busy_node():
    """Return a node with a reported Sandbox, one that only the report knows, an unconfirmed warm Pod and a create."""
    fleet = a_fleet()
    ledger = fleet.ledger
    ledger.pod_observed(
        a_pod("running.1", pod_uid="running", nominal=a_size(9000, 2 * GIB), requests=Requests(100, 10))
    )
    listed = {"running.1": a_size(9000, 2 * GIB), "without-pod.1": a_size(125, GIB)}
    report = a_report(sequence=2, allocated=a_size(9500, 4 * GIB), used=a_size(7700, 5 * GIB), sandboxes=listed)
    fleet.accept_report(report, NOW_S)
    ledger.create_answered(a_pod("warm.1", pod_uid="warm", nominal=a_size(500, GIB), requests=Requests(200, 20)), 9)
    ledger.set_warm("warm.1", warm=True)
    ledger.reserve("new.1", "uid-of-node-a", a_size(250, 3 * GIB), Requests(400, 40))
    return fleet


def test_each_metric_has_its_own_figure_in_its_unit():
    fleet = a_busy_node()
    fleet.set_settings("uid-of-node-a", settings_of(overcommit_percent=250))

    assert scrape(fleet) == {
        "ready": 1,
        "schedulable": 1,
        "report_age_seconds": 7,
        "sandboxes": 2,
        "starting_sandboxes": 1,
        "warm_pods": 1,
        "overcommit_ratio": 2.5,
        "allocatable_cpu_cores": 8,
        "allocatable_memory_bytes": 32 * GIB,
        "accounted_cpu_cores": 10.25,
        "accounted_memory_bytes": 8 * GIB,
        "reconciled_cpu_cores": 9.875,
        "reported_cpu_cores": 9.5,
        "reported_memory_bytes": 4 * GIB,
        "in_progress_cpu_cores": 0.25,
        "in_progress_memory_bytes": 3 * GIB,
        "unconfirmed_cpu_cores": 0.5,
        "unconfirmed_memory_bytes": GIB,
        "requested_cpu_cores": 0.7,
        "requested_memory_bytes": 70,
        "used_cpu_cores": 7.7,
        "used_memory_bytes": 5 * GIB,
        "cpu_saturated": 1,
    }


def test_standby_derives_the_accounted_cpu_from_the_pods_that_it_sees():
    fleet = a_fleet()
    fleet.ledger.pod_observed(a_pod())

    assert scrape(fleet)["accounted_cpu_cores"] == 0
    assert scrape(fleet, is_standby=True)["accounted_cpu_cores"] == 1


def test_figures_that_a_node_has_not_reported_are_left_out():
    everything = scrape(a_busy_node()).keys()
    usage = {"used_cpu_cores", "used_memory_bytes"}
    report = {"report_age_seconds", "reported_cpu_cores", "reported_memory_bytes"}

    assert everything - scrape(a_fleet()).keys() == usage
    assert everything - scrape(a_fleet(reported=False)).keys() == usage | report


def test_node_that_is_not_ready_says_so_whatever_its_name():
    name = 'a\\n "b"\nc'

    shown = scrape(a_fleet(a_node(name, ready=False)), name)

    assert (shown["ready"], shown["schedulable"], shown["cpu_saturated"], shown["overcommit_ratio"]) == (0, 0, 0, 4)


def test_each_metric_is_a_gauge_with_a_sentence_as_its_help():
    families = list(text_string_to_metric_families(exposition(a_fleet(), NOW_S, Flags().parameters)))

    assert {(family.type, family.documentation[-1]) for family in families} == {("gauge", ".")}
