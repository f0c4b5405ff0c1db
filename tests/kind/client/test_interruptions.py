"""Ends a Sandbox or its connection during commands and copies. Each call must raise an error that names the cause."""

import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

from sandberth import Client, ExecInterrupted, SandboxEnded, SandboxFailed
from tests.integration.support.relay import relayed
from tests.kind.driver import IMAGE

# This fake `tar` stalls after 100 kB, so that uploads and downloads are still running when the test interrupts them.
STALLING_TAR = """#!/bin/sh
stall() { head -c 100000; touch /tmp/started.$1; sleep 600; }
case "$*" in
  *--version*) exec /usr/bin/tar "$@" ;;
  *-x*) stall upload | /usr/bin/tar "$@" ;;
  *) /usr/bin/tar "$@" | stall download ;;
esac
"""
COMMAND = ["sh", "-c", "trap 'exit 0' TERM; touch /tmp/started.$$; sleep 600 & wait"]
# PROGRAM exits with 0 on SIGTERM, and exceeds its memory limit once /tmp/grow exists.
PROGRAM = """
import os, signal, time
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
while not os.path.exists("/tmp/grow"): time.sleep(0.2)
time.sleep(1)
b"x" * 2**30
"""
FIELDS = {"command": ["python3", "-c", PROGRAM], "run_as": "AlwaysRoot", "cpu": "250m", "memory": "128Mi"}


@contextmanager
def running_calls(sandbox, folder, *, resumable=False):
    """Start a command, a stream, an upload and a download. Afterwards, fill the yielded list with their errors."""

    def stream():
        with sandbox.process(COMMAND, stdin=True) as process:
            return process.wait()

    sandbox.files.write("/usr/sbin/tar", STALLING_TAR, mode=0o755)
    sandbox.files.write("/tmp/large", bytes(1_000_000))
    (folder / "large").mkdir()
    (folder / "large/file").write_bytes(bytes(20_000_000))
    errors = []
    threads = ThreadPoolExecutor()
    calls = [
        threads.submit(sandbox.exec, COMMAND, timeout=300, resumable=resumable),
        threads.submit(stream),
        threads.submit(sandbox.files.upload, folder / "large", "/tmp/copy"),
        threads.submit(sandbox.files.download, "/tmp/large", folder / "copy"),
    ]
    threads.shutdown(wait=False)
    sandbox.exec(["sh", "-c", "until [ $(ls /tmp | grep -c started) = 4 ]; do sleep 0.1; done"], check=True)
    yield errors
    errors += [call.exception(timeout=150) or call.result() for call in calls]
    assert not (folder / "copy").exists()


def evict(cluster, sandbox):
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": sandbox.pod_name}}
    with cluster.api() as api:
        api.post(f"/api/v1/namespaces/{sandbox.namespace}/pods/{sandbox.pod_name}/eviction", eviction)


ENDINGS = {
    "deletion": (lambda _, sandbox: sandbox.delete(), "was deleted"),
    "expiry": (lambda _, sandbox: sandbox.stop(), "Expired"),
    "suspension": (lambda _, sandbox: sandbox.suspend(), "was suspended"),
    "eviction": (evict, "Evict"),
    "memory": (lambda _, sandbox: sandbox.exec(["touch", "/tmp/grow"]), "OOMKilled"),
    "disk": (lambda _, sandbox: sandbox.files.write("/tmp/full", bytes(80_000_000)), "ephemeral"),
}


@pytest.mark.timeout(300)
@pytest.mark.parametrize("way", [pytest.param(way, marks=[pytest.mark.soak] * (way == "disk")) for way in ENDINGS])
def test_running_execs_and_file_copies_raise_an_error_with_the_cause_if_their_sandbox_ends(
    cluster, client, tmp_path, way
):
    end, cause = ENDINGS[way]
    with (
        client.open(IMAGE, ephemeral_storage="50Mi" if way == "disk" else "1Gi", keep_alive=None, **FIELDS) as sandbox,
        running_calls(sandbox, tmp_path, resumable=True) as errors,
    ):
        end(cluster, sandbox)

    assert [(type(error), cause in str(error)) for error in errors] == [(SandboxEnded, True)] * 4, errors


@pytest.mark.soak
@pytest.mark.timeout(300)
def test_client_wait_exit_raises_if_the_pod_is_evicted_for_disk_usage(client):
    with client.open(IMAGE, ephemeral_storage="50Mi", **FIELDS) as sandbox:
        sandbox.files.write("/tmp/full", bytes(80_000_000))

        with pytest.raises(SandboxFailed, match="ephemeral"):
            sandbox.wait_exit()


def test_client_kills_a_running_exec_or_file_copy_and_raises_if_the_connection_breaks(cluster, namespace, tmp_path):
    kubeconfig = shutil.copyfile(cluster.kind.kubeconfig, tmp_path / "kubeconfig")
    with (
        closing(relayed(kubeconfig)) as relay,
        Client(kubeconfig=kubeconfig, namespace=namespace) as client,
        client.open(IMAGE, **FIELDS) as sandbox,
        running_calls(sandbox, tmp_path) as errors,
    ):
        relay.disconnect()

    assert {type(error) for error in errors} == {ExecInterrupted}, errors
    assert all("the connection broke" in str(error) and "it was killed" in str(error) for error in errors), errors


@pytest.mark.alone
def test_running_execs_and_file_copies_raise_an_error_if_the_kubelet_restarts(cluster, client, tmp_path):
    with client.open(IMAGE, **FIELDS) as sandbox:
        with running_calls(sandbox, tmp_path) as errors:
            cluster.on_node(sandbox.node, "systemctl", "restart", "kubelet")

        assert sandbox.exec(["true"]).exit_code == 0
    assert {type(error) for error in errors} == {ExecInterrupted}, errors
    assert all("connection" in str(error) for error in errors), errors


@pytest.mark.alone
def test_resumable_command_survives_a_restart_of_the_kubelet(cluster, client):
    script = "echo ran >>/tmp/runs; echo before; until [ -e /tmp/go ]; do sleep 0.1; done; echo after; exit 7"
    with client.open(IMAGE, **FIELDS) as sandbox, ThreadPoolExecutor() as threads:
        running = threads.submit(sandbox.exec, ["sh", "-c", script], timeout=150)
        sandbox.exec(["sh", "-c", "until [ -e /tmp/runs ]; do sleep 0.1; done"], check=True)

        cluster.on_node(sandbox.node, "systemctl", "restart", "kubelet")
        sandbox.files.write("/tmp/go", "")

        done = running.result()
        assert (done.stdout, done.exit_code, sandbox.files.read("/tmp/runs")) == ("before\nafter\n", 7, "ran\n")
