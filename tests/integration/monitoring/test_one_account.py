"""kubectl, the commands, the dashboard, the log, the Events and the alerts name the same cause for each fault.

The cluster has a tainted control plane, and a dedicated pool of two nodes with Sandboxes on each.
"""

import json
import os
import re
import subprocess
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import NamedTuple

import pytest

from sandberth.cli.doctor.checks import waiting
from sandberth.kube import names
from sandberth.lab.burst.localcluster import restart_reporter
from sandberth.lab.cluster import services
from sandberth.lab.cluster.local import LocalCluster
from tests.integration.support.applying import wait_for_policies
from tests.integration.support.browser import chromium, visit
from tests.integration.support.cli import run_command
from tests.integration.support.harness import Objects, wait_for
from tests.integration.support.prometheus import assert_alerts
from tests.released.objects import a_home
from tests.support.exposition import value_of
from tests.support.recovery import recreating

pytestmark = pytest.mark.integration

POOL = ("node-1", "node-2")
PER_NODE = 16  # The alert for imbalance needs over ten Sandboxes for each node of the cluster.
ACCOUNTING = "sandbox-placement-optimistic-resource-accounting"
NO_DRIFT = 'drift_cpu_cores{view="metrics"} 0.0'
TOLERATIONS = [{"key": "dedicated", "operator": "Exists"}]


class Site:
    """The cluster, with a method for each view of it that returns its text."""

    def __init__(self, cluster, objects, visitor):
        self.cluster = cluster
        self.objects = objects
        self.visitor = visitor
        self._log_start = 0

    def kubectl(self, command):
        argv = [self.cluster.kubectl, "--kubeconfig", self.cluster.kubeconfig, *command.split()]
        return subprocess.check_output(argv, text=True, timeout=60)

    def sandberth(self, command):
        with ThreadPoolExecutor(1) as thread:  # Playwright's event loop occupies this one.
            return thread.submit(run_command, self.cluster.kubeconfig, *command.split()).result().stdout

    def create(self, namespace, name, spec):
        body = {"apiVersion": names.API_VERSION, "kind": names.SANDBOX_KIND, "spec": recreating(spec)}
        self.objects.create(body | {"metadata": {"name": name, "namespace": namespace}})

    def forget_log(self):
        self._log_start += len(self.log())

    def log(self):
        return (self.cluster.directory / "logs/operator.log").read_text()[self._log_start :]

    def sandboxes(self):
        return self.kubectl("get sandboxes -A")

    def capacities(self):
        return self.kubectl("get nodecapacities")

    def conditions(self):
        return self.kubectl("get nodecapacities,sandboxes -A -o jsonpath={..conditions[*].message}")

    def events(self):
        return self.kubectl("get events -A --field-selector source=sandberth-operator --ignore-not-found")

    def top(self):
        return self.sandberth("top")

    def doctor(self):
        """Return only its complaints."""
        findings = json.loads(self.sandberth("doctor --toleration dedicated --output json"))["findings"]
        return "\n".join(each["message"] for each in findings if each["severity"] != "ok")

    def dashboard(self):
        return self.visitor.page.locator("body").inner_text()

    def metrics(self):
        return services.metrics(self.cluster)

    def metrics_while_reporting(self):
        services.report_now(self.cluster)
        return self.metrics()

    def wait_until_shown(self, view, pattern):
        read = getattr(self, view)
        wait_for(lambda: re.search(pattern, read()), 60, lambda: f"{view} shows {pattern!r}:\n{read()[-3000:]}")

    def wait_until_healthy(self):
        self.wait_until_shown("dashboard", r"(?s)none is waiting.*\b2 of 3.*none is stale.*\b0\.000")
        self.wait_until_shown("metrics_while_reporting", NO_DRIFT)


def a_spec(**placement):
    placement["tolerations"] = TOLERATIONS
    return {"image": "busybox", "resources": {"cpu": "1", "memory": "1Gi"}, "placement": placement}


def on(node):
    return a_spec(nodeSelector={"kubernetes.io/hostname": node})


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    name = f"account-{os.getpid()}"
    try:
        cluster = LocalCluster.up(name, nodes=3, audit=False)
        services.install(cluster)
        services.start_operator(cluster)
        objects = Objects(cluster, tmp_path_factory.mktemp("discovery") / "cache.json")
        with chromium() as browser, visit(browser, services.page_url(cluster)) as visitor:
            site = Site(cluster, objects, visitor)
            services.start_reporter(site.cluster)
            a_home(objects, "team")
            site.kubectl("taint node node-0 node-role.kubernetes.io/control-plane:NoSchedule")
            wait_for_policies(objects)
            for node in POOL:
                site.kubectl(f"taint node {node} dedicated=sandboxes:NoSchedule")
                site.kubectl(f"label node {node} dedicated=sandboxes")
                for number in range(PER_NODE):
                    site.create("default", f"{node}-{number}", on(node))
            site.wait_until_shown("metrics", f'sandboxes{{phase="Running"}} {2 * PER_NODE}')
            yield site
    finally:
        LocalCluster(name).down()


def test_no_view_complains_about_the_healthy_cluster(site, tmp_path):
    site.wait_until_healthy()
    site.wait_until_shown("doctor", r"\A\Z")
    site.wait_until_shown("conditions", "it takes Sandboxes that tolerate dedicated=sandboxes:NoSchedule")
    site.wait_until_shown("capacities", r"REASON +USED-MEMORY\n.*\nnode-1 +False +192 .* Tainted +16Gi")

    pool = site.sandberth("top -l dedicated=sandboxes")

    site.visitor.screenshot("account-healthy")
    assert "2 nodes, 2 schedulable (2 with a toleration)" in pool
    assert re.search(r"node-1 +Tainted +16 +0\.\d+", pool)
    assert "occupied: CV 0.000" in site.top()
    assert value_of(site.metrics(), "sandberth_imbalance_cv") == 0
    assert "dedicated" in site.visitor.row("node-1").inner_text()
    assert site.visitor.page.locator("#problems").is_hidden()
    assert site.visitor.page.locator("[data-tone=warn]:visible, [data-tone=bad]:visible").count() == 0
    assert "WARNING" not in site.log()
    assert site.events() == ""
    assert "no node takes Sandboxes" not in site.sandberth("doctor")
    assert "no node takes Sandboxes" in site.sandberth("doctor --toleration other")
    assert_alerts(site.metrics(), set(), tmp_path)


@contextmanager
def more_sandboxes(site, count, spec):
    for number in range(count):
        site.create("team", f"box-{number}", spec)
    yield
    site.objects.delete_all(names.SANDBOX_KIND, "team")
    wait_for(lambda: not site.objects.list("Pod", "team"), what="the Pods are gone")


@contextmanager
def changed_by(command, undo, site):
    site.kubectl(command)
    yield
    site.kubectl(undo)


def change(command, undo):
    return partial(changed_by, command, undo)


@contextmanager
def full_quota(site):
    site.kubectl("-n team create quota small --hard limits.cpu=2")
    site.kubectl("-n team wait quota/small --for jsonpath={.status.used}")
    with more_sandboxes(site, 5, a_spec()):
        yield
    site.kubectl("-n team delete quota small")


def missing_service_account(site):
    container = {"name": "main", "image": "busybox", "resources": {"requests": {"cpu": "1", "memory": "1Gi"}}}
    pod = {"serviceAccountName": "absent", "tolerations": TOLERATIONS, "containers": [container]}
    return more_sandboxes(site, 1, {"podTemplate": {"spec": pod}})


@contextmanager
def lost_permission(site):
    role = names.OPERATOR_SERVICE_ACCOUNT
    rules = site.objects.get("ClusterRole", role)["rules"]
    fewer = [
        rule | {"verbs": sorted(set(rule["verbs"]) - {"create"})} if rule["resources"] == ["pods"] else rule
        for rule in rules
    ]
    site.objects.patch("ClusterRole", role, {"rules": fewer})
    site.wait_until_shown("doctor", "may not create pods")
    with more_sandboxes(site, 2, a_spec()):
        yield
    site.objects.patch("ClusterRole", role, {"rules": rules})


@contextmanager
def stopped_reporter(site):
    restart_reporter(site.cluster, "requests", interval_seconds=1)  # So its reports become stale within seconds.
    wait_for(lambda: site.kubectl("get nodecapacities -o jsonpath={..intervalSeconds}") == "1 1 1", 60)
    services.stop(site.cluster, services.REPORTER)
    yield
    services.start_reporter(site.cluster)


@contextmanager
def mistyped_flag(site):
    services.set_flags(site.cluster, {ACCOUNTING: "false"})
    site.objects.patch("ConfigMap", names.FLAGS_CONFIGMAP, {"data": {ACCOUNTING: "ture"}}, names.NAMESPACE)
    yield
    site.sandberth(f"flags unset {ACCOUNTING}")
    site.wait_until_shown("dashboard", "optimistic mode")


@contextmanager
def flag_set_and_unset(site):
    services.set_flags(site.cluster, {"best-of-k-alpha": "70"})
    site.sandberth("flags unset best-of-k-alpha")
    yield
    assert "is not set any more" not in site.log()


class Fault(NamedTuple):
    """`cause` is a context manager, and `views` has a pattern for each method of `Site` that must show it."""

    cause: Callable
    views: dict[str, str]
    alert: str = ""
    placements: int = 0


def rejection(count, reason, error):
    return {
        "log": rf"WARNING .* wait.* in namespace team \({reason}\).*{error}",
        "dashboard": rf"(?s){count} {reason}.*{error}",
        "metrics": f'sandboxes_waiting{{reason="{reason}"}} {count}',
        "sandboxes": f"Pending .*{reason}",
        "conditions": error,
        "doctor": f"{count} Sandbox.*{reason}.*{error}",
    }


def closed(reason, message):
    return {
        "capacities": f"node-1 +False .*{reason}",
        "conditions": message,
        "top": f"node-1 +{reason}",
        "dashboard": f"1 {reason.lower()}",
    }


LIMIT = 'patch nodecapacity node-1 --type merge -p {"spec":{"maxSandboxes":%s}}'
READY = "annotate node node-2 kwok.sandberth.test/ready"
DEAD = f"node-2.* is not ready, so {PER_NODE} Sandboxes there are unreachable"
STALE = "its report is stale"
FAULTS = {
    "quota": Fault(full_quota, rejection(3, "QuotaExceeded", "exceeded quota: small"), "SandberthQuotaExceeded", 2),
    "service-account": Fault(
        missing_service_account, rejection(1, "RefusedByPolicy", '"absent" not found'), "SandberthPodsRefused"
    ),
    "permission": Fault(
        lost_permission, rejection(2, "RefusedByPolicy", 'cannot create resource "pods"'), "SandberthPodsRefused"
    ),
    "imbalance": Fault(
        partial(more_sandboxes, count=1, spec=on("node-1") | {"resources": {"cpu": "48", "memory": "1Gi"}}),
        {
            "top": "occupied: CV 0.600",
            "dashboard": "0.600",
            "metrics_while_reporting": rf"(?s){NO_DRIFT}.*_cv 0.(6|5999)",
        },
        "SandberthImbalance",
        placements=1,
    ),
    "cordon": Fault(change("cordon node-1", "uncordon node-1"), closed("Cordoned", "kubectl uncordon node-1")),
    "limit": Fault(change(LIMIT % "0", LIMIT % "null"), closed("Full", "spec.maxSandboxes .* is 0")),
    "mistyped-flag": Fault(
        mistyped_flag,
        {
            "log": "WARNING .*ture",
            "events": "InvalidFlag .*ture",
            "dashboard": "(?s)metrics mode.*ture",
            "top": "metrics mode",
            "doctor": "(?s)ture.*accounting is off",
        },
        "SandberthFlagInvalid",
    ),
    "unset-flag": Fault(flag_set_and_unset, {"log": "Flags changed: best-of-k-alpha: 70 -> 50\n"}),
    "dead-node": Fault(
        change(f"{READY}=Unknown", f"{READY}-"),
        {
            "log": f"WARNING .*{DEAD}",
            "dashboard": DEAD,
            "events": f"NodeUnreachable +node/{DEAD}",
            "sandboxes": "node-2 .*NodeUnreachable",
            "capacities": "node-2 .*NodeNotReady",
            "top": "node-2 +NodeNotReady",
            "doctor": f"{PER_NODE} Sandboxes on a node that is not ready: node-2",
        },
        "SandberthNodeUnreachable",
    ),
    "reporter": Fault(
        stopped_reporter,
        {
            "dashboard": f"node-1: {STALE}",
            "log": f"WARNING .*node-1: {STALE}",
            "conditions": STALE,
            "top": "node-1 +Tainted,Stale",
            "doctor": "has a stale report",
            "metrics": 'freshness="Stale"} 3',
        },
        "SandberthReportsStale",
    ),
}


@pytest.fixture
def fault(site, name):
    site.wait_until_healthy()
    site.forget_log()
    with FAULTS[name].cause(site):
        yield FAULTS[name]


@pytest.mark.parametrize("name", FAULTS)
def test_all_views_name_the_same_cause(site, name, fault, tmp_path, monkeypatch):
    monkeypatch.setattr(waiting, "LONG_SECONDS", 0)  # Otherwise doctor would keep quiet for a minute.

    for view, pattern in fault.views.items():
        site.wait_until_shown(view, pattern)

    site.visitor.screenshot(f"account-{name}")
    assert_alerts(site.metrics(), {fault.alert} - {""}, tmp_path)
    assert site.log().count(" goes to ") == fault.placements


def test_cpu_column_follows_the_node_even_if_the_report_does_not(site):
    services.stop(site.cluster, services.REPORTER)

    site.objects.patch("Node", "node-1", {"status": {"allocatable": {"cpu": "96"}}}, status=True)

    site.wait_until_shown("capacities", "node-1 +False +96 ")
