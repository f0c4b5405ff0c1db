"""Tests the example's key proxy with the official SDKs, under the Pod Security level restricted."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from sandberth import Client
from sandberth.kube import names
from tests.kind.agents.images import SDKS, load_sdks
from tests.kind.agents.proxy import LABELS, KeyProxy
from tests.kind.driver import IMAGE, new_namespace
from tests.kind.gateway.callers import RESTRICTED
from tests.kind.pools import SIZE as SMALL
from tests.kind.programs import reached, wait_until_all_are_reached
from tests.long.gvisor.node import RUNTIME, RUNTIME_CLASS, UNDER_GVISOR

pytestmark = pytest.mark.timeout(600)

SIZE = {"cpu": "800m", "memory": "384Mi"}
STREAM = ["python3", "-c", Path(__file__).with_name("streaming.py").read_text()]
STREAMED = [f"{call} streamed one two three" for call in ("messages", "completions", "responses")]
# For each "METHOD PATH", this prints the status and the body.
_SEND = """
import http.client, json, sys
headers = {"Host": "other.test", "x-api-key": "own", "authorization": "own", "cookie": "own", "anthropic-beta": "new"}
for line in sys.argv[2:]:
    proxy = http.client.HTTPConnection(sys.argv[1], 8080, timeout=30)
    proxy.request(*line.split(), "{}", headers)
    answer = proxy.getresponse()
    print(json.dumps([answer.status, str(answer.headers) + answer.read().decode()]))
"""
# `make test-gvisor` leaves out soak tests, but should try every way.
rarely = () if UNDER_GVISOR else pytest.mark.soak


@pytest.fixture(scope="module")
def sdks(cluster):
    load_sdks(cluster)


@pytest.fixture
def proxy(cluster, namespace, tmp_path):
    cluster.kubectl("label", "namespace", namespace, RESTRICTED)
    return KeyProxy(cluster, namespace, tmp_path)


def fill_pool(cluster, namespace, proxy):
    """Create a pool whose template has the label and the variables, and return its Pod."""
    variables = [{"name": name, "value": value} for name, value in proxy.variables.items()]
    spec = {"image": SDKS, "network": "Isolated", "env": variables, "resources": SIZE, **RUNTIME}
    template = {"metadata": {"labels": LABELS}, "spec": spec}
    pool = {"apiVersion": names.API_VERSION, "kind": names.SANDBOXPOOL_KIND, "metadata": {"name": "pool"}}
    cluster.apply(pool | {"spec": {"ready": 1, "start": "OnClaim", "template": template}}, namespace)
    proxy.kubectl("wait", "--for=condition=Ready", "sandboxpool/pool", "--timeout=110s")
    return next(pod for pod in cluster.list("Pod", namespace) if pod["metadata"]["name"].startswith("pool-"))


def statuses(sandbox, proxy, *lines):
    output = sandbox.exec(["python3", "-c", _SEND, proxy.address, *lines], check=True).stdout
    assert not any(key in output for key in proxy.keys.values())
    return [json.loads(line)[0] for line in output.splitlines()]


@pytest.mark.usefixtures("sdks")
@pytest.mark.parametrize("start", ["warm", pytest.param("cold", marks=rarely)])
def test_both_sdks_stream_from_an_opened_sandbox_that_lacks_the_keys(cluster, client, proxy, start):
    node = fill_pool(cluster, client.namespace, proxy)["spec"]["nodeName"] if start == "warm" else None
    fields = {"network": "Isolated", "labels": LABELS, "env": proxy.variables, "preferred_node": node}

    with client.open(SDKS, **fields, **SIZE) as sandbox:
        result = sandbox.exec(STREAM, timeout=200)
        objects = proxy.kubectl("get", f"sandbox/{sandbox.name}", f"pod/{sandbox.pod_name}", "--output=yaml")

    assert result.stdout.splitlines() == STREAMED, result.stderr
    assert sandbox.pod_name.startswith("pool-") == (start == "warm")
    assert not any(key in objects for key in proxy.keys.values())


@pytest.mark.usefixtures("sdks")
@pytest.mark.parametrize("start", [pytest.param(each, marks=rarely) for each in ("warm", "cold")])
def test_both_sdks_stream_from_run(cluster, client, proxy, start):
    if start == "warm":
        fill_pool(cluster, client.namespace, proxy)
    options = [f"--kubeconfig={cluster.kind.kubeconfig}", f"--namespace={client.namespace}", "--name=agent", "--keep"]
    options += ["--network=Isolated", "--label=uses-key-proxy=true", "--entrypoint="]
    options += [f"--{name}={value}" for name, value in SIZE.items()]
    options += [f"--env={name}={value}" for name, value in proxy.variables.items()]
    options += [f"--runtime-class={RUNTIME_CLASS}"] if UNDER_GVISOR else []
    command = [sys.executable, "-m", "sandberth", "run", *options, SDKS, "--", *STREAM]

    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=300)

    assert (done.returncode, done.stdout.splitlines()) == (0, STREAMED), done.stderr
    assert client.get("agent").pod_name.startswith("pool-") == (start == "warm"), done.stderr


def test_proxy_passes_only_model_calls_of_labelled_closed_sandboxes_to_a_verified_host(cluster, client, proxy):
    target = {"proxy": (proxy.address, 8080)}
    mock = {"mock": (cluster.get("Pod", "mock", client.namespace)["status"]["podIP"], 8443)}
    with (
        new_namespace(cluster) as other,
        Client(kubeconfig=cluster.kind.kubeconfig, namespace=other) as stranger,
        client.open(IMAGE, network="Isolated", labels=LABELS, **SMALL) as agent,
        client.open(IMAGE, network="Isolated", **SMALL) as unlabelled,
        client.open(IMAGE, labels=LABELS, **SMALL) as open_one,
        stranger.open(IMAGE, network="Isolated", labels=LABELS, **SMALL) as foreign,
    ):
        # The other namespace lets its Sandboxes out, so only the proxy's own policy stops them.
        spec = {"podSelector": {}, "policyTypes": ["Egress"], "egress": [{}]}
        policy = {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "out"}}
        cluster.apply(policy | {"spec": spec}, other)
        wait_until_all_are_reached(cluster, agent, target)
        for sandbox in (open_one, foreign):
            wait_until_all_are_reached(cluster, sandbox, mock)

        assert [reached(each, target) for each in (unlabelled, open_one, foreign)] == [set()] * 3
        assert reached(agent, mock) == set()

        others = ("GET /v1/responses", "DELETE /v1/messages", "POST /v1/files", "POST /v1/messages/%2e%2e/files")
        assert statuses(agent, proxy, *others, "GET /tmp/nginx.conf") == [403] * 5
        assert statuses(agent, proxy, "POST /v1/messages/count_tokens?beta=true", "POST /v1/embeddings") == [200] * 2
        to_anthropic, to_openai = proxy.take_requests()
        assert (to_anthropic["path"], to_openai["path"]) == ("/v1/messages/count_tokens?beta=true", "/v1/embeddings")
        assert to_anthropic["headers"]["anthropic-beta"] == "new"
        assert "own" not in {*to_anthropic["headers"].values(), *to_openai["headers"].values()}

        for certificate in ("other-name", "other-issuer"):
            proxy.serve_certificate(certificate)
            assert statuses(agent, proxy, "POST /v1/messages", "POST /v1/responses") == [502] * 2
        assert proxy.take_requests() == []

    keep_alive = proxy.kubectl("exec", "deployment/key-proxy", "--", "cat", "/proc/sys/net/ipv4/tcp_keepalive_time")
    assert int(keep_alive) == 60
    log = proxy.kubectl("logs", "deployment/key-proxy")
    assert "certificate" in log
    assert not any(key in log for key in proxy.keys.values())
