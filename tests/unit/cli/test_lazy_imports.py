"""Runs the installed executable, whose imports are all lazy, where a late or missing import would show.

Tests that run a command in their own process cannot see such faults. The commands that need a container succeed in
tests/kind/client/test_shell.py, and `dashboard` and completion have files of their own.
"""

import asyncio
import json
import os
import shutil
import subprocess
import sys
from contextlib import suppress
from functools import partial

import pytest

from tests.released.outputs import a_cluster, a_kubeconfig, api_reply
from tests.support.certificates import self_signed
from tests.support.http_fake import Reply, http_fake
from tests.support.processes import SANDBERTH
from tests.support.scripted_server import status
from tests.unit.client.local_node import LocalNode, local_sandbox

pytestmark = pytest.mark.slow

EXEC_API = "client.authentication.k8s.io/v1"
CREDENTIAL = json.dumps({"apiVersion": EXEC_API, "kind": "ExecCredential", "status": {"token": "secret"}})
PLUGIN = {"apiVersion": EXEC_API, "interactiveMode": "Never", "command": "echo", "args": [CREDENTIAL]}
LISTED = "sandbox.sandberth.dev/runs\nsandbox.sandberth.dev/waits\n"


@pytest.fixture
def pair(tmp_path):
    return self_signed(tmp_path, "localhost", "127.0.0.1")


@pytest.fixture
def server(pair):
    with http_fake(pair) as fake:
        fake.otherwise = partial(api_reply, a_cluster())
        yield fake


@pytest.fixture
def sandberth(server, pair, tmp_path):
    def run(command, *, user=None, cluster=None):
        kubeconfig = a_kubeconfig(server.url) | {"users": [{"name": "u", "user": user or {}}]}
        kubeconfig["contexts"][0]["context"]["user"] = "u"
        kubeconfig["clusters"][0]["cluster"] |= {"certificate-authority": str(pair.certificate), **(cluster or {})}
        (tmp_path / "config").write_text(json.dumps(kubeconfig))
        return completed([SANDBERTH, *command.split()], KUBECONFIG=str(tmp_path / "config"))

    return run


def completed(argv, **variables):
    environment = os.environ | variables
    return subprocess.run(argv, env=environment, input="", capture_output=True, text=True, check=False, timeout=120)


@pytest.mark.parametrize(
    ("command", "code", "text"),
    [
        ("list -o yaml", 0, "name: runs"),
        ("wait runs --for running", 0, "runs"),
        ("doctor", 1, "operator"),
        ("top", 0, "SCORE"),
        ("explain waits", 0, "Pending"),
        ("explain runs -o json", 0, '"phase": "Running"'),
        ("what-if --cpu 2", 0, "free"),
        ("version", 0, "sandberth:dev"),
        ("flags", 0, "best-of-k-alpha"),
    ],
)
def test_command_prints_what_it_has_read(sandberth, command, code, text):
    done = sandberth(command)

    assert "Traceback" not in done.stderr
    assert done.returncode == code, done.stderr
    assert text in done.stdout


@pytest.mark.parametrize(
    "command",
    ["run image", "logs a", "cp a:b c", "port-forward a 80", "suspend a", "resume a", "flags set best-of-k-alpha=5"],
)
def test_command_explains_a_rejected_login(sandberth, server, command):
    server.otherwise = Reply(status(401, "Unauthorized"), 401)

    done = sandberth(command, user={"token": "expired"})

    assert done.returncode == (125 if command.startswith("run") else 1)
    assert done.stderr.startswith("sandberth: ")
    assert "401" in done.stderr
    assert "Traceback" not in done.stderr


def test_list_reports_a_connection_that_breaks_within_the_response(sandberth, server):
    server.otherwise = Reply({"items": []}, how="cut")

    done = sandberth("list")

    assert done.returncode == 1
    assert done.stderr.startswith(f"sandberth: no response from the API server {server.url}")


def test_list_reports_a_server_certificate_for_another_name(sandberth):
    done = sandberth("list", cluster={"tls-server-name": "other.test"})

    assert done.returncode == 1
    assert done.stderr.startswith("sandberth: ")
    assert "certificate" in done.stderr


async def test_exec_kills_its_command_and_says_so_if_the_connection_breaks(tmp_path):
    node = LocalNode(["/bin/sh"], tmp_path)
    async with local_sandbox(node, relayed=True):
        (tmp_path / "config").write_text(json.dumps(a_kubeconfig(f"http://127.0.0.1:{node.relay.port}")))
        argv = [SANDBERTH, "exec", "--kubeconfig", tmp_path / "config", "box", "--", "sh", "-c", "echo one; sleep 200"]
        process = await asyncio.create_subprocess_exec(*argv, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        assert await process.stdout.readline() == b"one\n"

        node.relay.disconnect()
        _, errors = await process.communicate()

    assert process.returncode == 1
    assert errors == b"sandberth: the connection broke before sh returned an exit code; it was killed\n"


@pytest.mark.parametrize("user", [{"token": "secret"}, {"tokenFile": "token"}, {"exec": PLUGIN}], ids=", ".join)
def test_command_sends_the_token_of_each_kind_of_login(sandberth, server, tmp_path, user):
    (tmp_path / "token").write_text("secret")

    done = sandberth("list -o name", user=user)

    assert done.stdout == LISTED, done.stderr
    assert {request.headers["Authorization"] for request in server.seen} == {"Bearer secret"}


def test_command_logs_in_with_a_client_certificate(sandberth, server, pair):
    server.require_client_certificate(pair)

    done = sandberth("list -o name", user={"client-certificate": str(pair.certificate), "client-key": str(pair.key)})

    assert done.stdout == LISTED, done.stderr


@pytest.mark.parametrize(
    ("user", "text"),
    [
        ({"auth-provider": {"name": "oidc"}}, "'auth-provider', which is not supported"),
        ({"exec": PLUGIN | {"command": "false"}}, "false"),
    ],
)
def test_command_explains_a_login_that_it_cannot_use(sandberth, server, user, text):
    done = sandberth("list", user=user)

    assert (done.returncode, len(done.stderr.splitlines()), server.seen) == (1, 1, [])
    assert text in done.stderr


def test_command_in_a_pod_logs_in_as_its_service_account(server, pair, tmp_path):
    (tmp_path / "token").write_text("secret")
    shutil.copy(pair.certificate, tmp_path / "ca.crt")
    # Only root could write to the real folder. Replacing its name imports modules, so the mode must be set before.
    code = f"""
import pathlib, runpy, sys
sys.set_lazy_imports("all")
from sandberth.kube.api import kubeconfig
kubeconfig.SERVICE_ACCOUNT = pathlib.Path({str(tmp_path)!r})
runpy.run_path({str(SANDBERTH)!r}, run_name="__main__")
"""
    address = {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": str(server.port)}

    done = completed([sys.executable, "-c", code, "list", "-o", "name"], **address)

    assert done.stdout == LISTED, done.stderr
    assert {request.headers["Authorization"] for request in server.seen} == {"Bearer secret"}


async def test_command_reaches_the_api_server_through_a_proxy(sandberth, server):
    heads = []

    async def copy(source, target):
        with suppress(ConnectionError):
            while data := await source.read(65_536):
                target.write(data)
        target.close()

    async def tunnel(reader, writer):
        heads.append(await reader.readuntil(b"\r\n\r\n"))
        server_reader, server_writer = await asyncio.open_connection("127.0.0.1", server.port)
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        await asyncio.gather(copy(reader, server_writer), copy(server_reader, writer))

    async with await asyncio.start_server(tunnel, "127.0.0.1") as proxy:
        url = f"http://user:password@localhost:{proxy.sockets[0].getsockname()[1]}"
        done = await asyncio.to_thread(sandberth, "list -o name", cluster={"proxy-url": url})

    assert done.stdout == LISTED, done.stderr
    assert b"Proxy-Authorization: Basic" in heads[0]
