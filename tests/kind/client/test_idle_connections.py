"""Tests that commands, forwarded ports and followed logs survive idle timeouts and broken connections."""

import shutil
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest

from sandberth import Client, SandboxEnded
from tests.integration.support.relay import relayed
from tests.kind.driver import IMAGE
from tests.kind.programs import ECHO

IDLE_SECONDS = 20
SILENT_SECONDS = 90
SMALL = {"cpu": "50m", "memory": "64Mi"}
# The PAUSING script stops in the middle of a 40 kB line. The container runtime logs such a line in 16 KiB parts, so a
# reader of the log gets an incomplete line.
PAUSING = "seq 2000; printf %40000s x; until [ -e /tmp/go ]; do sleep 0.1; done; echo; seq 2000; printf end"
NUMBERS = b"".join(b"%d\n" % number for number in range(1, 2001))
PAUSING_OUTPUT = NUMBERS + b"x".rjust(40_000) + b"\n" + NUMBERS + b"end"


@pytest.fixture
def kubeconfig(cluster, tmp_path):
    return shutil.copy(cluster.kind.kubeconfig, tmp_path / "kubeconfig")


@pytest.fixture
def relay(kubeconfig):
    with closing(relayed(kubeconfig, IDLE_SECONDS)) as relay:
        yield relay


@pytest.fixture
def relayed_client(relay, kubeconfig, namespace):
    with Client(kubeconfig=kubeconfig, namespace=namespace) as client:
        yield client


def read_until_the_pause(chunks):
    output = b""
    while len(output) < len(NUMBERS) + 2 * 16_384:
        output += next(chunks)
    return output


@pytest.mark.soak
def test_idle_execs_port_forwards_and_log_streams_survive_a_proxy_that_closes_idle_connections(
    relay, relayed_client, kubeconfig, namespace
):
    silent = ["sh", "-c", f"echo before; sleep {SILENT_SECONDS}; echo after; exit 3"]

    def by_exec():
        result = sandbox.exec(silent, timeout=200)
        return result.stdout_bytes, result.exit_code

    def by_process():
        with sandbox.process(silent) as process:
            return b"".join(chunk.data for chunk in process), process.wait()

    def by_command_line(command, *arguments):
        argv = [sys.executable, "-m", "sandberth", command, "--kubeconfig", kubeconfig, "-n", namespace, *arguments]
        done = subprocess.run([*argv, *silent], stdout=subprocess.PIPE, timeout=200, check=False)
        return done.stdout, done.returncode

    def by_log():
        with relayed_client.sandbox(image=IMAGE, command=silent, until="running", **SMALL) as logging:
            return b"".join(logging.log_bytes(follow=True)), logging.wait_exit().code

    def by_port():
        with sandbox.process(["python3", "-c", ECHO]) as server:
            next(iter(server))
            with socket.create_connection(sandbox.port(8080), timeout=60) as connection:
                connection.sendall(b"2\na")
                time.sleep(SILENT_SECONDS)
                connection.sendall(b"b")
                return connection.recv(2)

    with relayed_client.open(IMAGE) as sandbox, ThreadPoolExecutor(6) as threads:
        port = threads.submit(by_port)
        calls = {
            "exec": threads.submit(by_exec),
            "process": threads.submit(by_process),
            "log": threads.submit(by_log),
            "sandberth exec": threads.submit(by_command_line, "exec", sandbox.name, "--"),
            "sandberth run": threads.submit(by_command_line, "run", "--cpu", "50m", "--entrypoint", "", IMAGE),
        }
        results = {name: call.exception() or call.result() for name, call in calls.items()}

        assert results == dict.fromkeys(calls, (b"before\nafter\n", 3))
        assert port.result() == b"ab"
    assert relay.idle_closes >= SILENT_SECONDS // IDLE_SECONDS


def test_following_a_log_neither_loses_nor_repeats_bytes_if_the_connection_breaks(client, relay, relayed_client):
    with client.sandbox(image=IMAGE, command=["sh", "-c", PAUSING], until="running", **SMALL) as sandbox:
        chunks = relayed_client.get(sandbox.name).log_bytes(follow=True)
        output = read_until_the_pause(chunks)

        relay.disconnect()
        with suppress(SandboxEnded):  # On a busy node, the program may end before the exit code arrives.
            sandbox.exec(["touch", "/tmp/go"])

        assert output + b"".join(chunks) == PAUSING_OUTPUT
        assert list(sandbox.logs(follow=True, tail=2)) == ["2000", "end"]
        assert list(sandbox.logs(follow=True, tail=0)) == []


@pytest.mark.alone
def test_following_a_log_neither_loses_nor_repeats_bytes_if_the_kubelet_restarts(cluster, client):
    with client.sandbox(image=IMAGE, command=["sh", "-c", PAUSING], until="running", **SMALL) as sandbox:
        chunks = sandbox.log_bytes(follow=True)
        output = read_until_the_pause(chunks)
        # Let the Sandbox's program end in two seconds, while the kubelet restarts.
        sandbox.exec(["sh", "-c", "(sleep 1.5; touch /tmp/go) >/dev/null 2>&1 &"])

        cluster.on_node(sandbox.node, "systemctl", "restart", "kubelet")

        assert output + b"".join(chunks) == PAUSING_OUTPUT
