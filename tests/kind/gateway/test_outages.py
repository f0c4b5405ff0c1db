"""Tests what Sandboxes with allowed hosts notice of outages, of rollouts, and when their access is withdrawn."""

import shlex
import time

import pytest

from sandberth.kube import names
from tests.kind.gateway.callers import MODEL, answers, get, listed_evaluation, start, write_closed_task
from tests.kind.gateway.world import DEPLOYMENT, WHERE, WORLD
from tests.kind.installation import pods_of, roll_out, signal_processes

pytestmark = [pytest.mark.soak, pytest.mark.alone, pytest.mark.timeout(600)]

URL = f"https://{MODEL}/"
HELLO = f"hello from {MODEL}"


def wait_for_streams(cluster, name, count=1):
    cluster.wait(lambda: cluster.logs(WORLD, names.NAMESPACE).split().count(name) >= count, "open streams", 240)


class Traffic:
    """A Sandbox with an open stream, which also makes one call after another. It does not need the API server."""

    def __init__(self, cluster, client):
        self._cluster = cluster
        self.sandbox = start(client, [MODEL])
        calling = f"until [ -e /tmp/stop ]; do {shlex.join(get(URL))}; done > /tmp/calls; touch /tmp/stopped"
        streaming = f"{shlex.join(get(f'{URL}stream/{client.namespace}'))} > /tmp/stream"
        self.sandbox.exec(["sh", "-c", f"touch /tmp/calls /tmp/stream; {streaming} & {calling}"], detach=True)
        wait_for_streams(cluster, client.namespace)

    def calls(self):
        return self.sandbox.files.read("/tmp/calls").splitlines()

    def wait_for_calls(self, count):
        wanted = len(self.calls()) + count
        self._cluster.wait(lambda: len(self.calls()) >= wanted, f"{count} more calls", 120)

    def stop_calls(self):
        self.sandbox.exec(["sh", "-c", "touch /tmp/stop; until [ -e /tmp/stopped ]; do sleep 0.2; done"], timeout=60)
        return self.calls()

    def end_of_stream(self):
        return self._cluster.wait(lambda: self.sandbox.files.read("/tmp/stream"), "the stream ends").strip(".\n")

    def assert_unharmed(self):
        self.wait_for_calls(5)
        assert set(self.stop_calls()) == {HELLO}
        self._cluster.exec(WORLD, "touch", f"/tmp/files/{self.sandbox.namespace}", namespace=names.NAMESPACE)
        assert self.end_of_stream() == "complete"

    def interruption(self):
        return self.sandbox.set_allowed_hosts([MODEL], timeout=180).status.gateway.interruption


def test_control_plane_that_is_paused_for_a_minute_fails_no_call(cluster, client):
    traffic = Traffic(cluster, client)
    before = len(traffic.calls())

    cluster.docker.run("pause", cluster.control_plane)
    try:
        time.sleep(60)
    finally:
        cluster.docker.run("unpause", cluster.control_plane)
    cluster.wait(lambda: not cluster.kubectl("get", "--raw=/readyz", check=False).returncode, "the API server", 120)

    assert len(traffic.calls()) > before + 10
    assert not traffic.interruption()
    traffic.assert_unharmed()
    roll_out(cluster)


def test_rollout_of_the_gateway_fails_no_call_and_interrupts_nobody(cluster, client):
    traffic = Traffic(cluster, client)

    cluster.kubectl("rollout", "restart", DEPLOYMENT, *WHERE)
    roll_out(cluster, DEPLOYMENT)

    traffic.assert_unharmed()

    def is_an_old_replica_left():
        pods = [pod["metadata"] for pod in cluster.list("Pod", names.NAMESPACE)]
        return any(pod["name"].startswith(names.GATEWAY) and "deletionTimestamp" in pod for pod in pods)

    cluster.wait(lambda: not is_an_old_replica_left(), "the old replicas stop after their last stream")
    assert not traffic.interruption()


def test_killing_all_replicas_gives_errors_and_no_scores_in_harbor_and_inspect(cluster, namespace, harbor, user):
    stream = f"{URL}stream/{namespace}"
    write_closed_task(harbor, "closed", stream, check="grep -q complete /tmp/answer")

    with (
        harbor.start(f"--allow-agent-host={MODEL}") as job,
        user.start(*listed_evaluation(user, "complete", stream)) as evaluation,
    ):
        wait_for_streams(cluster, namespace, 2)
        for pod in pods_of(cluster, names.GATEWAY):
            signal_processes(cluster, pod, "KILL")
        output = job.communicate()[0] + evaluation.communicate()[0]

    assert harbor.results() == {"closed": "RuntimeRequestError"}, output
    (sample,) = user.log()["samples"]
    assert "gateway" in sample["error"]["message"]
    assert not {"C", "I"} & {score["value"] for score in sample.get("scores", {}).values()}
    roll_out(cluster, DEPLOYMENT)


def test_withdrawing_allow_internet_ends_new_calls_and_open_streams(cluster, client):
    traffic = Traffic(cluster, client)
    traffic.wait_for_calls(1)
    assert set(traffic.stop_calls()) == {HELLO}

    cluster.kubectl("label", "namespace", client.namespace, f"{names.ALLOW_INTERNET_LABEL}-")

    # The policy may drop the gateway's last packet, and then the stream ends with a timeout.
    assert traffic.end_of_stream() != "complete"
    assert answers(traffic.sandbox, URL) != [HELLO]
    assert names.ALLOW_INTERNET_LABEL in traffic.sandbox.refresh().status.gateway.interruption
