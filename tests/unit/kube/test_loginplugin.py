"""Tests the exec login plugins of a kubeconfig: the input that they get, and how their output is used."""

import asyncio
import json
import os
import pty
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import yaml

from sandberth.client import AsyncClient
from sandberth.kube.api.client import Client
from sandberth.kube.api.kubeconfig import ClusterAccess, KubeconfigError, cluster_access
from sandberth.kube.api.kubeconfigfiles import NamedEntry
from sandberth.kube.api.loginplugin import Issued, LoginCommand, LoginError, LoginToken
from tests.support.scripted_server import scripted_server, status

V1 = "client.authentication.k8s.io/v1"
COUNTING = ("echo x >> calls", "n=$(grep -c x calls)")
CLUSTER = {"server": "https://127.0.0.1:8001", "proxy-url": "http://p"}


def a_program(folder: Path, *lines: str) -> str:
    """Write a login plugin next to the kubeconfig, and return its relative path."""
    file = folder / "login"
    file.write_text("\n".join(["#!/bin/sh", *lines]))
    file.chmod(0o755)
    return "./login"


def credential(**fields: Any) -> str:
    return json.dumps({"apiVersion": V1, "kind": "ExecCredential", "status": fields})


def a_command(folder: Path, *lines: str, **spec: Any) -> LoginCommand:
    whole = {"apiVersion": V1, "command": a_program(folder, *lines), "interactiveMode": "Never"} | spec
    user = NamedEntry(folder / "config", "user", "u", {"exec": whole})
    return LoginCommand.from_kubeconfig(user, NamedEntry(folder / "config", "cluster", "c", CLUSTER))


def test_login_plugin_works_with_api_version_v1_but_is_rejected_with_v1alpha1(tmp_path: Path) -> None:
    login = {
        "apiVersion": V1,
        "interactiveMode": "Never",
        "command": a_program(tmp_path, f"echo '{credential(token='secret')}'"),
    }
    document = {
        "current-context": "here",
        "contexts": [{"name": "here", "context": {"cluster": "c", "user": "u"}}],
        "clusters": [{"name": "c", "cluster": CLUSTER | {"proxy-url": None}}],
        "users": [{"name": "u", "user": {"exec": login}}],
    }
    (tmp_path / "config").write_text(yaml.safe_dump(document))

    assert cluster_access(tmp_path / "config").tokens.token() == "secret"

    login["apiVersion"] = "client.authentication.k8s.io/v1alpha1"
    (tmp_path / "config").write_text(yaml.safe_dump(document))
    with pytest.raises(KubeconfigError, match=r"user 'u': exec\.apiVersion is .*v1alpha1"):
        cluster_access(tmp_path / "config")


def test_login_plugin_receives_its_arguments_environment_and_exec_info(tmp_path: Path) -> None:
    script = (
        'test "$1 $WHO" = "get me" || exit 9',
        'echo "$KUBERNETES_EXEC_INFO" > told',
        f"echo '{credential(token='t')}'",
    )
    lines = (f"cd {tmp_path}", *script)
    command = a_command(tmp_path, *lines, args=["get"], env=[{"name": "WHO", "value": "me"}], provideClusterInfo=True)

    assert command.run() == Issued("t")

    told = json.loads((tmp_path / "told").read_text())
    assert (told["apiVersion"], told["kind"]) == (V1, "ExecCredential")
    assert told["spec"] == {
        "interactive": False,
        "cluster": CLUSTER,
    }


def test_login_plugin_runs_again_a_minute_before_its_token_expires_and_not_for_each_request_after_that(
    tmp_path: Path,
) -> None:
    expiring = credential(token="$n", expirationTimestamp="1970-01-01T00:10:00Z").replace('"', '\\"')
    now = 0.0
    command = a_command(tmp_path, f"cd {tmp_path}", *COUNTING, f'echo "{expiring}"')
    tokens = LoginToken(command, clock=lambda: now)

    seen = [tokens.token()]
    now = 539.0
    seen.append(tokens.token())
    now = 541.0
    seen.append(tokens.token())
    now = 599.0
    seen.append(tokens.token())
    now = 600.0
    seen.append(tokens.token())

    assert seen == ["1", "1", "2", "2", "3"]


async def test_login_plugin_runs_again_after_a_401_response(tmp_path: Path) -> None:
    lines = (
        f"cd {tmp_path}",
        "echo x >> calls",
        "n=$(grep -c x calls)",
        f"printf '{credential(token='%s')}' $n",
    )
    tokens = LoginToken(a_command(tmp_path, *lines))
    async with scripted_server() as server:
        server.answer(status(401, "Unauthorized"), status=401).answer({"kind": "Pod"})

        async with Client(ClusterAccess(server.url, tokens=tokens)) as client:
            await client.get("/api/v1/pods/one")

    assert [request.headers["Authorization"] for request in server.seen] == ["Bearer 1", "Bearer 2"]


async def test_login_plugin_runs_once_for_concurrent_requests_without_blocking_the_event_loop(tmp_path: Path) -> None:
    lines = (
        f"cd {tmp_path}",
        "echo x >> calls",
        "until test -e go; do sleep 0.05; done",
        f"echo '{credential(token='t')}'",
    )
    tokens = LoginToken(a_command(tmp_path, *lines))
    async with scripted_server() as server, Client(ClusterAccess(server.url, tokens=tokens)) as client:
        for _ in range(5):
            server.answer({"kind": "Pod"})
        requests = [asyncio.create_task(client.get("/api/v1/pods/one")) for _ in range(5)]
        while not (tmp_path / "calls").exists():  # noqa: ASYNC110 - Another process creates the file.
            await asyncio.sleep(0.01)
        (tmp_path / "go").touch()
        await asyncio.gather(*requests)

    assert (tmp_path / "calls").read_text() == "x\n"
    assert {request.headers["Authorization"] for request in server.seen} == {"Bearer t"}


@pytest.mark.parametrize(
    ("lines", "message"),
    [
        (("echo no session >&2", "exit 3"), "exit code 3: no session"),
        (("echo nonsense",), "printed no ExecCredential"),
        (("echo '[]'",), "printed no ExecCredential"),
        ((f"echo '{credential(token='t', expirationTimestamp='soon')}'",), "printed no ExecCredential"),
        ((f"echo '{credential(clientCertificateData='x')}'",), "only one of a client certificate and its key"),
        ((f"echo '{credential(clientCertificateData='x', clientKeyData='y')}'",), "or key that cannot be used"),
        ((f"echo '{credential(clientCertificateData=['x'], clientKeyData=1)}'",), "must be text"),
    ],
)
def test_login_plugin_failure_is_reported_with_its_cause(tmp_path: Path, lines: tuple[str, ...], message: str) -> None:
    with pytest.raises(LoginError, match=message):
        LoginToken(a_command(tmp_path, *lines)).token()


def test_missing_login_plugin_error_includes_the_install_hint(tmp_path: Path) -> None:
    command = a_command(tmp_path, command="no-such-login", installHint="Install it.")

    with pytest.raises(LoginError, match=r"no-such-login cannot be run: it was not found.*\. Install it\."):
        command.run()


async def test_login_plugin_stderr_is_shown_while_the_plugin_still_runs(tmp_path, capsys):
    lines = ("printf 'Enter the code ABCD' >&2", f"until test -e {tmp_path}/go; do sleep 0.05; done")
    command = a_command(tmp_path, *lines, f"echo '{credential(token='t')}'")
    running = asyncio.create_task(asyncio.to_thread(command.run))
    shown = ""

    while "Enter the code ABCD" not in shown:
        assert not running.done()
        shown += capsys.readouterr().err
        await asyncio.sleep(0.01)
    (tmp_path / "go").touch()

    assert await running == Issued("t")


async def test_first_run_of_the_kubeconfig_login_plugin_does_not_count_towards_the_request_timeout(tmp_path):
    tokens = LoginToken(a_command(tmp_path, "sleep 0.3", "echo the login has ended >&2", "exit 1"))

    async with (
        scripted_server() as server,
        AsyncClient(access=ClusterAccess(server.url, tokens=tokens), request_timeout=0.01) as client,
    ):
        with pytest.raises(LoginError, match="the login has ended"):
            await client.get("box")


@pytest.mark.parametrize(
    ("mode", "token", "is_interactive"),
    [("Always", "typed", True), ("IfAvailable", "typed", True), ("Never", "x", False)],
)
def test_login_plugin_reads_the_terminal_only_if_its_interactive_mode_allows_it(tmp_path, mode, token, is_interactive):
    lines = ('echo "$KUBERNETES_EXEC_INFO" >&2', "read word || word=x", f"printf '{credential(token='%s')}' $word")
    command = a_command(tmp_path, *lines)
    login = f"LoginCommand({command.argv}, {{}}, {V1!r}, {mode!r})"
    code = f"from sandberth.kube.api.loginplugin import *; print({login}.run().token)"
    keyboard, terminal = pty.openpty()

    with os.fdopen(keyboard), os.fdopen(terminal):
        os.write(keyboard, b"typed\n")
        done = subprocess.run([sys.executable, "-c", code], stdin=terminal, capture_output=True, text=True, check=True)

    assert done.stdout == f"{token}\n"
    assert json.loads(done.stderr)["spec"] == {"interactive": is_interactive}
