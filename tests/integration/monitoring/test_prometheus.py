"""Metrics, alerts and the Grafana dashboard on a real Prometheus: every query is valid and returns data."""

import json
import re
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.integration.conftest import Kubectl
from tests.integration.support.applying import an_image_spec
from tests.integration.support.harness import Objects, OperatorProgram, wait_for
from tests.integration.support.manual_reporter import ManualReporter
from tests.integration.support.node_group import NodeGroup
from tests.integration.support.prometheus import COMPONENT, ROOT, RULES, prometheus, promtool
from tests.support.exposition import labels_by_metric, value_of

pytestmark = pytest.mark.integration

ALERTS = {rule["alert"]: rule["expr"] for group in RULES["groups"] for rule in group["rules"]}
PANELS = [panel for panel in json.loads((COMPONENT / "dashboard.json").read_text())["panels"] if panel["type"] != "row"]
SELECTOR = re.compile(r"(?:sandberth|process)_[a-z_]+(?:\{[^}]*\})?")
VARIABLES = {"$__rate_interval": "10s", "$__range": "1m", "$node": ".*"}


@pytest.fixture
def node(node_group: NodeGroup, objects: Objects, operator: OperatorProgram) -> str:
    """A node with a report and one running Sandbox. A second Sandbox is too large for it and stays pending."""
    name = node_group.add_node()
    used = {"cpu": "500m", "memory": "1Gi"}
    ManualReporter(node_group, objects, operator).report(name, 1, 1, "0", used=used)
    node_group.apply("box")
    node_group.running("box")
    node_group.apply("large", an_image_spec(cpu="100"))
    node_group.refused("large")
    return name


@pytest.mark.smoke
def test_operator_metrics_reflect_the_current_nodes_and_sandboxes(node: str, operator: OperatorProgram) -> None:
    def waiting() -> float | None:
        return value_of(operator.metrics(), "sandberth_sandboxes_waiting", reason="NoEligibleNode")

    wait_for(waiting, what="the operator has its own last write")
    text = operator.metrics()

    assert len(labels_by_metric(text)) > 50
    assert value_of(text, "sandberth_leader") == 1
    assert value_of(text, "sandberth_node_sandboxes", node=node) == 1
    assert value_of(text, "sandberth_node_accounted_cpu_cores", node=node) == 1
    assert value_of(text, "sandberth_node_used_cpu_cores", node=node) == 0.5
    assert (value_of(text, "sandberth_sandboxes", phase="Running") or 0) >= 1
    assert (value_of(text, "sandberth_sandboxes_waiting", reason="NoEligibleNode") or 0) >= 1
    assert (value_of(text, "sandberth_longest_wait_seconds", reason="NoEligibleNode") or 0) > 0
    assert (value_of(text, "sandberth_start_seconds_count") or 0) >= 1
    assert (value_of(text, "sandberth_placing_seconds_count") or 0) >= 1
    assert (value_of(text, "sandberth_pod_start_seconds_count") or 0) >= 1
    creates = value_of(text, "sandberth_api_requests_total", verb="create", resource="pods", code="201")
    assert (creates or 0) >= 1


def test_metric_series_of_a_node_disappear_when_it_is_deleted(
    node_group: NodeGroup, operator: OperatorProgram, objects: Objects
) -> None:
    node = node_group.add_node()
    assert f'node="{node}"' in operator.metrics()

    objects.delete("Node", node)

    wait_for(lambda: f'node="{node}"' not in operator.metrics(), what="the series of a node that is gone have gone")


def test_sandbox_is_counted_once_in_the_start_time_histogram_and_once_in_the_lifetime_histogram(
    node_group: NodeGroup, operator: OperatorProgram, objects: Objects
) -> None:
    def counted() -> tuple[float, ...]:
        text = operator.metrics()
        lived = value_of(text, "sandberth_lifetime_seconds_count", end="Deleted") or 0
        return value_of(text, "sandberth_start_seconds_count") or 0, lived

    def operator_has_caught_up() -> bool:
        running = [each for each in objects.list("Sandbox") if each.get("status", {}).get("phase") == "Running"]
        return value_of(operator.metrics(), "sandberth_sandboxes", phase="Running") == len(running)

    node_group.add_node()
    wait_for(operator_has_caught_up, what="the operator has seen the deletions of earlier tests")
    starts, lives = counted()
    node_group.apply("box")
    node_group.running("box")
    wait_for(operator_has_caught_up, what="the operator has its own last write")
    node_group.delete("box")

    expected = (starts + 1, lives + 1)
    wait_for(lambda: counted() == expected, what=lambda: f"starts and lifetimes are {expected}, not {counted()}")


@pytest.mark.smoke
def test_metrics_and_alert_rules_pass_the_promtool_checks(operator: OperatorProgram, tmp_path: Path) -> None:
    rules = tmp_path / "rules.yml"
    rules.write_text(yaml.safe_dump(RULES))

    assert "SUCCESS" in promtool("check", "rules", "--lint-fatal", str(rules))
    ours = [line for line in operator.metrics().splitlines(keepends=True) if "process_" not in line]
    promtool("check", "metrics", text="".join(ours))


@pytest.mark.smoke
def test_prometheus_has_data_for_every_grafana_query_and_every_metric_that_an_alert_uses(
    node: str, operator: OperatorProgram, tmp_path: Path
) -> None:
    with prometheus(tmp_path, f"127.0.0.1:{operator.port}", RULES) as server:
        loaded = [rule["name"] for group in server.get("rules")["groups"] for rule in group["rules"]]
        panels = {(panel["title"], target["expr"]) for panel in PANELS for target in panel["targets"]}
        inputs = {(alert, selector) for alert, expr in ALERTS.items() for selector in SELECTOR.findall(expr)}
        # Drop the filters that match no series unless a request has failed, or a flag is set.
        inputs = {(alert, re.sub(r'\{code=.*|, value!="0"', "", selector)) for alert, selector in inputs}
        inputs = {(alert, selector) for alert, selector in inputs if not re.search("sandberth.gateway", selector)}

        for title, expression in sorted(panels | inputs):
            asked = expression
            for variable, value in VARIABLES.items():
                asked = asked.replace(variable, value)
            wait_for(lambda asked=asked: server.series(asked), 60, f"{title} has data: {asked}")

        wait_for(
            lambda: all(rule["health"] == "ok" for group in server.get("rules")["groups"] for rule in group["rules"]),
            what="every rule is evaluated",
        )
        assert sorted(loaded) == sorted(ALERTS)


# FIRING maps an alert to: its input series, a minute at which it must be silent, a minute at which it must fire,
# and its expected labels.
FIRING: dict[str, tuple[dict[str, str], int, int, dict[str, str]]] = {
    "SandberthOperatorDown": ({}, 4, 6, {"severity": "critical"}),
    "SandberthNoLeader": (
        {'sandberth_leader{instance="a"}': "1x4 0x20", 'sandberth_leader{instance="b"}': "0x24"},
        6,
        8,
        {"severity": "critical"},
    ),
    "SandberthGatewayLacksCpu": (
        {
            'sandberth_gateway_lag_seconds_total{pod="busy"}': "0x9 6+6x20",
            'sandberth_gateway_lag_seconds_total{pod="calm"}': "0+2x30",
            'sandberth_gateway_lag_seconds_total{pod="paused-once"}': "0x4 20x25",
        },
        13,
        17,
        {"severity": "warning", "pod": "busy"},
    ),
    "SandberthGatewayLacksMemory": (
        {
            'sandberth_gateway_reserved_bytes{pod="full"}': "50x9 95x20",
            'sandberth_gateway_capacity_bytes{pod="full"}': "100x30",
            'sandberth_gateway_reserved_bytes{pod="spike"}': "50x9 99x2 85x17",
            'sandberth_gateway_capacity_bytes{pod="spike"}': "100x30",
        },
        14,
        16,
        {"severity": "warning", "pod": "full"},
    ),
    "SandberthNoRoom": (
        {'sandberth_longest_wait_seconds{reason="NoEligibleNode"}': "0+60x20"},
        10,
        11,
        {"severity": "warning", "reason": "NoEligibleNode"},
    ),
    "SandberthPodsRefused": (
        {
            'sandberth_sandboxes_waiting{reason="RefusedByPolicy"}': "0x4 3x20",
            'sandberth_sandboxes_waiting{reason="QuotaExceeded"}': "9x24",
        },
        14,
        16,
        {"severity": "warning", "reason": "RefusedByPolicy"},
    ),
    "SandberthQuotaExceeded": (
        {'sandberth_sandboxes_waiting{reason="QuotaExceeded"}': "0x4 3x20"},
        14,
        16,
        {"severity": "info"},
    ),
    "SandberthNodeUnreachable": (
        {
            'sandberth_node_ready{node="used"}': "1x4 0x20",
            'sandberth_node_sandboxes{node="used"}': "20x24",
            'sandberth_node_ready{node="empty"}': "0x24",
            'sandberth_node_sandboxes{node="empty"}': "0x24",
        },
        9,
        11,
        {"severity": "warning", "node": "used"},
    ),
    "SandberthReportsStale": (
        {
            'sandberth_node_reports{freshness="Fresh"}': "10x4 8x20",
            'sandberth_node_reports{freshness="Stale"}': "0x4 2x20",
        },
        14,
        16,
        {"severity": "warning"},
    ),
    "SandberthQueueSlow": (
        {
            'sandberth_queue_oldest_seconds{lane="creates"}': "0x4 40x20",
            'sandberth_queue_oldest_seconds{lane="held"}': "100x24",
        },
        9,
        11,
        {"severity": "warning", "lane": "creates"},
    ),
    "SandberthCpuSaturated": (
        # A spike of five minutes does not fire the alert, and a short dip does not reset it.
        {'sandberth_node_cpu_saturated{node="a"}': "0x9 1x4 0x14 1x11 0 1x20"},
        21,
        49,
        {"severity": "warning"},
    ),
    "SandberthZombies": ({"sandberth_zombies": "0x4 1x30"}, 19, 21, {"severity": "warning"}),
    "SandberthFlagInvalid": (
        {'sandberth_flag_values_wrong{kind="InvalidFlag"}': "0x4 1x20"},
        9,
        11,
        {"severity": "warning", "kind": "InvalidFlag"},
    ),
    "SandberthApiErrors": (
        {
            'sandberth_api_requests_total{verb="create",resource="pods",code="201"}': "0+90x40",
            # The 403 responses simulate one tenant's exhausted quota, which must not fire the alert.
            'sandberth_api_requests_total{verb="create",resource="pods",code="403"}': "0+90x40",
            'sandberth_api_requests_total{verb="create",resource="pods",code="503"}': "0x10 0+20x30",
        },
        15,
        27,
        {"severity": "warning"},
    ),
    "SandberthImbalance": (
        {
            "sandberth_imbalance_cv": "0.1x4 0.8x60",
            'sandberth_nodes{state="fresh"}': "2x64",
            'sandberth_node_sandboxes{node="a"}': "30x64",
            'sandberth_node_sandboxes{node="b"}': "1x64",
        },
        34,
        36,
        {"severity": "info"},
    ),
    "SandberthShellRestarts": ({"sandberth_shell_restarts_total": "0x4 0+1x20"}, 5, 15, {"severity": "warning"}),
    "SandberthOperatorRestarts": (
        {
            'process_start_time_seconds{job="s",instance="a"}': "0+60x30",
            'sandberth_leader{job="s",instance="a"}': "1x30",
        },
        3,
        10,
        {"severity": "warning"},
    ),
    "SandberthLedgerDrift": (
        {
            'sandberth_ledger_drift_cpu_cores{view="metrics"}': "0x4 5x30",
            'sandberth_node_reconciled_cpu_cores{node="a"}': "10x34",
        },
        19,
        21,
        {"severity": "warning"},
    ),
}


def a_case(
    alert: str, given: dict[str, str], quiet: int, firing: int, labels: dict[str, str], *, interval: str = "1m"
) -> dict[str, Any]:
    return {
        "name": alert,
        "interval": interval,
        "input_series": [{"series": series, "values": values} for series, values in given.items()],
        "alert_rule_test": [
            {"eval_time": f"{quiet}m", "alertname": alert, "exp_alerts": []},
            {"eval_time": f"{firing}m", "alertname": alert, "exp_alerts": [{"exp_labels": labels}]},
        ],
    }


def check(cases: list[dict[str, Any]], folder: Path) -> None:
    """Run alert test cases with `promtool test rules`."""
    bare = [
        {**group, "rules": [{k: v for k, v in rule.items() if k != "annotations"} for rule in group["rules"]]}
        for group in RULES["groups"]
    ]
    (folder / "rules.yml").write_text(yaml.safe_dump({"groups": bare}))
    tests = folder / "tests.yml"
    tests.write_text(yaml.safe_dump({"rule_files": ["rules.yml"], "evaluation_interval": "1m", "tests": cases}))
    promtool("test", "rules", str(tests))


def test_prometheus_alerts_fire_only_after_their_configured_delay(
    tmp_path: Path,
) -> None:
    check([a_case(alert, *case) for alert, case in FIRING.items()], tmp_path)


def test_gateway_that_is_on_time_but_uses_its_whole_core_lacks_cpu(tmp_path: Path) -> None:
    given = {
        'process_cpu_seconds_total{job="sandberth-gateway-metrics",pod="busy"}': "0x9 58+58x20",
        'process_cpu_seconds_total{job="sandberth-gateway-metrics",pod="calm"}': "0+45x30",
        'process_cpu_seconds_total{job="another",pod="operator"}': "0+60x30",
    }
    check([a_case("SandberthGatewayLacksCpu", given, 13, 17, {"severity": "warning", "pod": "busy"})], tmp_path)


def test_gateway_alert_fires_if_a_replica_is_down_or_gets_no_lists_or_if_sandboxes_wait_for_a_gateway(tmp_path):
    causes = {
        'up{job="sandberth-gateway-metrics"}': "1x9 0x20",
        "sandberth_gateway_operator_connected": "1x9 0x20",
        'sandberth_sandboxes_waiting{reason="GatewayMissing"}': "0x9 1x20",
    }
    alert = "SandberthGatewayUnavailable"

    check([a_case(alert, {key: value}, 14, 16, {"severity": "warning"}) for key, value in causes.items()], tmp_path)


def test_gateway_memory_alert_fires_for_one_shed_connection_and_ends_by_itself(tmp_path):
    series = {'sandberth_gateway_shed_connections_total{pod="a"}': "0x9 1x30"}

    check([a_case("SandberthGatewayLacksMemory", series, 26, 16, {"severity": "warning", "pod": "a"})], tmp_path)


@pytest.mark.parametrize(("target_load", "fires"), [("0", True), ("75", False)])
def test_imbalance_alert_is_off_with_a_target_load(tmp_path: Path, target_load: str, fires: bool) -> None:
    series, *rest = FIRING["SandberthImbalance"]
    flag = {f'sandberth_flag{{key="best-of-k-target-load",value="{target_load}"}}': "1x64"}
    case = a_case("SandberthImbalance", series | flag, *rest)
    if not fires:
        case["alert_rule_test"][-1]["exp_alerts"] = []

    check([case], tmp_path)


@pytest.mark.parametrize("replica", ["leader", "standby"])
def test_finished_sandboxes_alert_fires_once_any_one_replica_holds_over_20000(tmp_path: Path, replica: str) -> None:
    series = {'sandberth_leader{instance="leader"}': "1x20", 'sandberth_leader{instance="standby"}': "0x20"}
    for instance in ("leader", "standby"):
        series[f'sandberth_sandboxes{{instance="{instance}",phase="Running"}}'] = "30000x20"
        series[f'sandberth_sandboxes{{instance="{instance}",phase="Succeeded"}}'] = "15000x20"
        series[f'sandberth_sandboxes{{instance="{instance}",phase="Failed"}}'] = "5000x20"
    series[f'sandberth_sandboxes{{instance="{replica}",phase="Failed"}}'] = "5000x4 5001x15"

    case = a_case("SandberthManyFinishedSandboxes", series, 9, 11, {"severity": "warning"})

    check([case], tmp_path)


def test_restart_alert_fires_even_if_prometheus_scrapes_each_operator_process_only_once(tmp_path: Path) -> None:
    # Simulate a crash-looping operator: its start time metric disappears and returns with a new value every minute.
    lives = " ".join(f"stale {start}" for start in range(0, 3600, 60))
    series = {
        'process_start_time_seconds{job="s",instance="a"}': lives,
        'sandberth_leader{job="s",instance="a"}': "stale 0 " * 60,
        'process_start_time_seconds{job="another",instance="a"}': "0+30x120",
    }

    case = a_case("SandberthOperatorRestarts", series, 3, 10, {"severity": "warning"}, interval="30s")

    check([case], tmp_path)


def test_kustomize_monitoring_component_adds_a_service_a_servicemonitor_alert_rules_and_a_dashboard(
    kubectl: Kubectl, tmp_path: Path
) -> None:
    overlay = tmp_path / "kustomization.yaml"
    base = Path("../" * len(tmp_path.resolve().parts[1:])) / str(ROOT.resolve()).lstrip("/") / "manifests"
    overlay.write_text(yaml.safe_dump({"resources": [f"{base}/base"], "components": [f"{base}/components/monitoring"]}))

    made = [item for item in yaml.safe_load_all(kubectl("kustomize", str(tmp_path)).stdout) if item]

    ours = {
        (item["kind"], item["metadata"]["name"]): item
        for item in made
        if item["kind"] in {"Service", "ServiceMonitor", "PrometheusRule"} or "dashboard" in item["metadata"]["name"]
    }
    assert set(ours) == {
        ("Service", "sandberth-network-check"),
        ("Service", "sandberth-operator-metrics"),
        ("ServiceMonitor", "sandberth-operator"),
        ("PrometheusRule", "sandberth"),
        ("ConfigMap", "sandberth-dashboard"),
    }
    assert {item["metadata"]["namespace"] for item in ours.values()} == {"sandberth-system"}
    dashboard = ours["ConfigMap", "sandberth-dashboard"]
    assert dashboard["metadata"]["labels"]["grafana_dashboard"] == "1"
    assert json.loads(dashboard["data"]["sandberth.json"])["uid"] == "sandberth"
