"""`sandberth doctor` finds nothing new while Sandboxes, pools and their namespaces come and go."""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from threading import Event

import pytest

from sandberth.kube import names
from tests.integration.support.cli import run_command
from tests.integration.support.harness import reporter_program, wait_for
from tests.integration.support.pools import SMALL, Pool
from tests.integration.support.reports import remove_reports

pytestmark = [pytest.mark.integration, pytest.mark.soak, pytest.mark.timeout(900)]
RUNS = 20
WORKERS = 3
KIND = names.SANDBOX_KIND
ISOLATED = SMALL | {"network": "Isolated"}
SPECS = {"warm": ISOLATED, "open": SMALL, "suspended": ISOLATED, "expired": ISOLATED, "deleted": ISOLATED}


def live_one_cycle(objects, namespace):
    def status(name):
        return objects.get(KIND, name, namespace).get("status", {})

    def reaches(name, phase):
        wait_for(lambda: status(name).get("phase") == phase, 60, f"{namespace}/{name} is {phase}")

    def change(name, **spec):
        objects.patch(KIND, name, {"spec": spec}, namespace)

    wait_for(lambda: objects.get("ServiceAccount", "default", namespace), what="the default service account")
    Pool(objects, namespace, ISOLATED, ready=2).full()
    for name, spec in SPECS.items():
        metadata = {"name": name, "namespace": namespace}
        objects.create({"apiVersion": names.API_VERSION, "kind": KIND, "metadata": metadata, "spec": spec})
    for name in SPECS:
        reaches(name, "Running")
    assert any(status(name)["placement"].get("pool") for name in SPECS)

    objects.delete(KIND, "deleted", namespace)
    change("expired", lifetime={"shutdownTime": datetime.now(UTC).strftime("%FT%TZ")})
    change("suspended", suspended=True)
    reaches("suspended", "Pending")
    change("suspended", suspended=False)
    reaches("suspended", "Running")
    reaches("expired", "Failed")
    objects.delete_all(names.SANDBOXPOOL_KIND, namespace)
    objects.delete_all(KIND, namespace)


def churn(objects, prefix, stop):
    """Go through one namespace after another until `stop` is set, and return their number."""
    cycles = 0
    while not stop.is_set():
        namespace = f"{prefix}-{cycles}"
        objects.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}})
        try:
            live_one_cycle(objects, namespace)
        finally:
            objects.delete("Namespace", namespace)
        cycles += 1
    return cycles


def problems(cluster):
    findings = json.loads(run_command(cluster.kubeconfig, "doctor", "--output=json").stdout)["findings"]
    return {each["check"]: each["message"] for each in findings if each["severity"] != "ok"}


@pytest.fixture
def reporter(cluster, objects, operator, tmp_path):
    program = reporter_program(
        cluster, tmp_path, "--metrics-host=127.0.0.1", "--metrics-port=0", "--usage=none", "--interval=5"
    )
    program.start()
    try:
        wait_for(lambda: "nodes" not in problems(cluster), 60, "all nodes are reported")
        yield
    finally:
        program.stop()
        operator.stop()
        remove_reports(objects)
        operator.restart()


def test_doctor_reports_nothing_false_while_sandboxes_and_pools_come_and_go(cluster, objects, reporter, unique_name):
    at_rest = problems(cluster)  # The test's operator and reporter have no Deployment.
    assert at_rest.keys().isdisjoint({"network", "left running", "old pods", "sandboxes", "pools"})
    stop = Event()
    found = []

    with ThreadPoolExecutor(WORKERS) as executor:
        workers = [executor.submit(churn, objects, f"{unique_name}-{number}", stop) for number in range(WORKERS)]
        try:
            for _ in range(RUNS):
                time.sleep(2)  # Spreads the runs over many node reports.
                found += [message for check, message in problems(cluster).items() if check not in at_rest]
        finally:
            stop.set()

    assert min(worker.result() for worker in workers) > 1
    assert found == []
