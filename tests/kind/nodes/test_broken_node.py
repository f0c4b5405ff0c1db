"""A worker whose network plugin or container runtime is really broken stays Ready, but must not swallow Sandboxes."""

import itertools
import subprocess
import sys
from contextlib import contextmanager

import pytest

from sandberth.kube import names
from tests.kind.driver import a_sandbox
from tests.kind.installation import condition, is_ready

pytestmark = pytest.mark.alone

# The first script fails to tear a Pod down too, so its kubelet never confirms a delete.
BREAKAGES = {
    "network plugin": ("/opt/cni/bin/ptp", 'echo "no addresses left" >&2; exit 1'),
    "runtime": ("$(command -v runc)", 'case " $* " in *" create "*) exit 1;; esac; exec "$0.working" "$@"'),
}


@contextmanager
def broken(cluster, node, what):
    """Replace a program of a node with a script that fails."""
    program, script = BREAKAGES[what]
    replace = (
        'printf "#!/bin/sh\\n%s\\n" "$1" > "$p.new" && chmod +x "$p.new" && ln "$p" "$p.working" && mv "$p.new" "$p"'
    )
    cluster.on_node(node, "sh", "-c", f"p={program}; {replace}", "sh", script)
    try:
        yield
    finally:
        cluster.on_node(node, "sh", "-c", f'p={program}; mv "$p.working" "$p"')


def doctor(cluster):
    command = [sys.executable, "-m", "sandberth", "doctor", "--kubeconfig", cluster.kind.kubeconfig, "--output=json"]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=60).stdout


@pytest.mark.parametrize("what", BREAKAGES)
def test_sandboxes_leave_a_worker_that_cannot_start_them_and_return_after_its_repair(cluster, namespace, what):
    working, bad = cluster.workers
    wish = {"placement": {"preferredNode": bad}, "recovery": "Never"}
    numbers = itertools.count()

    def node_of_another():
        name = f"later-{next(numbers)}"
        cluster.apply(a_sandbox(name, **wish), namespace)
        node = cluster.wait_for_phase(name, namespace=namespace)["status"]["nodeName"]
        cluster.kubectl("delete", names.SANDBOXES, name, "--namespace", namespace)
        return node

    def is_failing():
        # A missing address may be a hiccup, so it can take further Sandboxes to prove the fault.
        assert what == "runtime" or node_of_another() == working
        return condition(cluster, bad, "Schedulable") == ("False", "StartsFailing")

    with broken(cluster, bad, what):
        cluster.apply([a_sandbox(f"box-{number}", **wish) for number in range(3)], namespace)

        for number in range(3):
            assert cluster.wait_for_phase(f"box-{number}", namespace=namespace)["status"]["nodeName"] == working
        cluster.wait(is_failing, f"{bad} is failing")
        assert is_ready(cluster.get("Node", bad))
        assert f"starts fail on {bad};" in doctor(cluster)

    cluster.wait(lambda: node_of_another() == bad, f"a Sandbox runs on {bad}", 90, namespace)
    cluster.wait(lambda: condition(cluster, bad, "Schedulable")[0] == "True", f"{bad} is no longer failing")
