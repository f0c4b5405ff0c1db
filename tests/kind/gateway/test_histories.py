"""Tests that `hosts()` misses no last refusal, and that a flood of names costs the API server little."""

import re

import pytest

from sandberth.kube import names
from sandberth.kube.gatewayfeed import MAX_USED, NOT_LISTED
from tests.kind.driver import IMAGE
from tests.kind.gateway.callers import MODEL, SIZE, start
from tests.kind.installation import OPERATOR, pods_of, roll_out, signal_processes

pytestmark = [pytest.mark.soak, pytest.mark.alone, pytest.mark.timeout(600)]

FLOOD = "import socket\nfor number in range(100_000): socket.gethostbyname(f'n{number}.flood.test')"


def status_writes(cluster):
    """Return how often the status of any Sandbox has been written."""
    metrics = cluster.kubectl("get", "--raw=/metrics").stdout
    counter = r'^apiserver_request_total\{.*resource="sandboxes".*subresource="status".*\} (\d+)$'
    return sum(map(int, re.findall(counter, metrics, re.MULTILINE)))


def kill_operators(cluster):
    for pod in pods_of(cluster, OPERATOR):
        signal_processes(cluster, pod, "KILL")


def test_hosts_has_the_refusal_of_each_of_fifty_commands_also_under_a_new_leader(cluster, client):
    sandbox = start(client, [MODEL])
    missed = []

    for number in range(50):
        name = f"try{number}.test"
        assert sandbox.exec(["getent", "ahostsv4", name]).exit_code == 2
        if number == 25:
            kill_operators(cluster)
        if sandbox.hosts(timeout=180).refused[-1] != f"{name} {NOT_LISTED}":
            missed.append(name)

    assert missed == []
    roll_out(cluster)


def test_hosts_has_the_last_refusal_of_a_program_that_has_ended(client):
    lookups = [f"noise{number}.test" for number in range(20)]
    command = ["getent", "ahostsv4", *lookups, "last.test"]
    sandbox = client.create(image=IMAGE, command=command, allowed_hosts=[], **SIZE)

    sandbox.wait("finished", timeout=120)

    assert sandbox.hosts().refused[-1] == f"last.test {NOT_LISTED}"


def test_hundred_thousand_names_cause_a_bounded_status_and_a_bounded_number_of_writes(cluster, client):
    sandbox = client.create(image=IMAGE, command=["sleep", "600"], allowed_hosts=["*"], cpu=1, memory="128Mi")
    sandbox.wait(timeout=120)
    before = status_writes(cluster)

    sandbox.exec(["python3", "-c", FLOOD], timeout=500, check=True)
    record = sandbox.hosts()

    writes = status_writes(cluster) - before
    print(f"{writes} writes")
    assert (len(record.used), record.used_is_truncated) == (MAX_USED, True)
    assert 0 < writes <= MAX_USED + 2
    assert len(str(cluster.get(names.SANDBOX_KIND, sandbox.name, client.namespace)["status"])) < 10_000
