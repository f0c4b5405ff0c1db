"""Runs the examples of docs/agents.md that need no proxy, with a stand-in for the agent."""

import re
from pathlib import Path

import pytest

from sandberth import Client
from sandberth.kube import names
from tests.kind.driver import IMAGE
from tests.kind.gateway.callers import MODEL, start
from tests.kind.gateway.world import WORLD

pytestmark = [pytest.mark.soak, pytest.mark.timeout(400)]

PAGE = Path(__file__).parents[3] / "docs/agents.md"


def run_example(words, replacements, **variables):
    """Run the only Python block that has these words."""
    (code,) = (each for each in re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL) if words in each)
    for old, new in replacements.items():
        assert old in code
        code = code.replace(old, new)
    exec(code, variables)


def as_agent(*command):
    return {'["my-agent"]': f"{list(command)!r}, check=True"}


def test_agent_trusts_a_private_ca_only_with_the_variables(cluster, client, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("ca.crt").write_text(cluster.exec(WORLD, "cat", "/tmp/files/cert.pem", namespace=names.NAMESPACE))
    sandbox = start(client, [MODEL])
    fetch = ["python3", "-c", f"import urllib.request; urllib.request.urlopen('https://{MODEL}/')"]

    run_example("SSL_CERT_FILE", as_agent(*fetch), sandbox=sandbox)

    assert "CERTIFICATE_VERIFY_FAILED" in sandbox.exec(fetch).stderr


def test_agent_gets_a_secret_as_a_variable_and_can_read_its_cpu_time(cluster, client):
    cluster.kubectl("create", "secret", "generic", "git", "--from-literal=token=made-up", "-n", client.namespace)
    has_cpu_time = "grep -s usage_usec /sys/fs/cgroup/cpu.stat || grep [1-9] /sys/fs/cgroup/cpuacct/cpuacct.usage"
    agent = as_agent("sh", "-ec", f'test "$GIT_TOKEN" = made-up; {has_cpu_time}')

    run_example("secretKeyRef", agent | {"my-agent:1.0": IMAGE, "github.com": MODEL}, client=client)


def test_new_driver_collects_the_result_of_an_agent(cluster, client):
    command = ["sh", "-c", "sleep 3; getent ahostsv4 other.test; echo done; exit 7"]
    fields = {"cpu": "200m", "memory": "64Mi", "allowed_hosts": [], "keep_alive": True}
    with Client(kubeconfig=cluster.kind.kubeconfig, namespace=client.namespace) as first_driver:
        first_driver.create(name="agent", image=IMAGE, command=command, **fields)

    agent = client.get("agent", keep_alive=True).wait("finished", timeout=None)

    assert (agent.wait_exit().code, agent.logs()) == (7, "done\n")
    assert agent.hosts().refused == ("other.test is not in spec.allowedHosts",)
