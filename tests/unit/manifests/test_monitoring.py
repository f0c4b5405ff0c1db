"""Tests that the dashboard, alerts and ServiceMonitor refer to metrics, ports and runbook entries that exist."""

import json
import re
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.exposition import metrics_in

ROOT = Path(__file__).parents[3]
COMPONENT = ROOT / "manifests/components/monitoring"
DASHBOARD: dict[str, Any] = json.loads((COMPONENT / "dashboard.json").read_text())
PANELS: list[dict[str, Any]] = [panel for panel in DASHBOARD["panels"] if panel["type"] != "row"]
ROWS: list[dict[str, Any]] = [panel for panel in DASHBOARD["panels"] if panel["type"] == "row"]
METRICS_PAGE = (ROOT / "docs/reference/metrics.md").read_text()
OPERATOR_METRICS = METRICS_PAGE.partition("## Reporter and extender")[0]
DOCUMENTED = set(re.findall(r"`((?:sandberth|process)_[a-z_]+)[`{]", OPERATOR_METRICS))
GATEWAY_METRICS = set(re.findall(r"`(sandberth_gateway_[a-z_]+)`", METRICS_PAGE))


def document(name: str) -> dict[str, Any]:
    loaded: dict[str, Any] = yaml.safe_load((COMPONENT / name).read_text())
    return loaded


ALERTS: list[dict[str, Any]] = [
    rule for group in document("prometheusrule.yaml")["spec"]["groups"] for rule in group["rules"]
]


def expressions() -> list[str]:
    return [rule["expr"] for rule in ALERTS] + [target["expr"] for panel in PANELS for target in panel["targets"]]


def test_alerts_and_dashboard_query_only_documented_metrics() -> None:
    queried = {name for expression in expressions() for name in metrics_in(expression)}

    assert len(queried) > 40
    assert queried - DOCUMENTED <= GATEWAY_METRICS, "test_metrics holds the page and the program together"


@pytest.mark.parametrize("rule", ALERTS, ids=lambda rule: rule["alert"])
def test_alert_has_a_severity_a_description_and_a_runbook_link(rule: dict[str, Any]) -> None:
    page, _, anchor = rule["annotations"]["runbook_url"].partition("#")
    headings = {
        line.removeprefix("## ").lower() for line in (ROOT / page).read_text().splitlines() if line.startswith("## ")
    }

    assert rule["alert"].startswith("Sandberth")
    assert rule["labels"]["severity"] in {"critical", "warning", "info"}
    assert rule["annotations"].keys() == {"summary", "description", "runbook_url"}
    assert anchor == rule["alert"].lower()
    assert anchor in headings


def test_grafana_panels_have_descriptions_and_do_not_overlap() -> None:
    ids = [panel["id"] for panel in DASHBOARD["panels"]]
    cells: set[tuple[int, int]] = set()

    assert DASHBOARD["uid"] == "sandberth"
    assert {"Placement", "Accounting", "Nodes", "Latency", "Flow", "API server", "Sandboxes"} <= {
        row["title"] for row in ROWS
    }
    assert len(ids) == len(set(ids))
    for panel in PANELS:
        assert panel["title"]
        assert panel["description"], panel["title"]
        assert panel["targets"], panel["title"]
        place = panel["gridPos"]
        taken = {
            (x, y)
            for x in range(place["x"], place["x"] + place["w"])
            for y in range(place["y"], place["y"] + place["h"])
        }
        assert not taken & cells, panel["title"]
        assert max(x for x, _ in taken) < 24
        cells |= taken


def test_grafana_panels_use_the_datasource_variable() -> None:
    variables = {variable["name"]: variable for variable in DASHBOARD["templating"]["list"]}
    sources = {json.dumps(source) for source in re.findall(r'"uid": "([^"]+)"', json.dumps(PANELS))}

    assert variables["datasource"]["type"] == "datasource"
    assert sources == {'"${datasource}"'}


def test_service_and_service_monitor_select_the_operator_metrics_port() -> None:
    service = document("service.yaml")
    monitor = document("servicemonitor.yaml")
    deployment = yaml.safe_load((ROOT / "manifests/base/operator.yaml").read_text().split("\n---\n")[0])
    template = deployment["spec"]["template"]

    assert service["spec"]["selector"].items() <= template["metadata"]["labels"].items()
    assert service["spec"]["ports"][0]["targetPort"] == template["spec"]["containers"][0]["ports"][0]["name"]
    assert monitor["spec"]["selector"]["matchLabels"].items() <= service["metadata"]["labels"].items()
    assert monitor["spec"]["endpoints"][0]["port"] == service["spec"]["ports"][0]["name"]


def test_grafana_dashboard_configmap_has_the_discovery_label() -> None:
    generated = document("kustomization.yaml")["configMapGenerator"][0]

    assert generated["files"] == ["sandberth.json=dashboard.json"]
    assert generated["options"] == {"disableNameSuffixHash": True, "labels": {"grafana_dashboard": "1"}}
