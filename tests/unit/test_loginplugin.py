"""Programs that a kubeconfig names to log in: what they are told, and what becomes of what they print."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest
import yaml

from sandberth.kube.client import Client
from sandberth.kube.kubeconfig import ClusterAccess, KubeconfigError, from_kubeconfig
from sandberth.kube.loginplugin import LoginCommand, LoginError, LoginToken
from tests.scripted_server import scripted_server, status

V1 = "client.authentication.k8s.io/v1"
COUNTING = ("echo x >> calls", "n=$(grep -c x calls)")
CLUSTER = {"server": "http://127.0.0.1:8001", "certificate-authority": "ca.crt", "proxy-url": "http://p"}


def a_program(folder: Path, *lines: str) -> str:
    """Write a program beside the kubeconfig; return how that would name it."""
    file = folder / "login"
    file.write_text("\n".join(["#!/bin/sh", *lines]))
    file.chmod(0o755)
    return "./login"


def credential(**fields: Any) -> str:
    return json.dumps({"apiVersion": V1, "kind": "ExecCredential", "status": fields})


def a_command(folder: Path, *lines: str, **spec: Any) -> LoginCommand:
    whole = {"apiVersion": V1, "command": a_program(folder, *lines)} | spec
    return LoginCommand.from_kubeconfig(whole, folder, CLUSTER)


def test_a_kubeconfig_may_name_a_program_beside_it(tmp_path: Path) -> None:
    login = {"apiVersion": V1, "command": a_program(tmp_path, f"echo '{credential(token='secret')}'")}
    document = {
        "current-context": "here",
        "contexts": [{"name": "here", "context": {"cluster": "c", "user": "u"}}],
        "clusters": [{"name": "c", "cluster": CLUSTER | {"proxy-url": None}}],
        "users": [{"name": "u", "user": {"exec": login}}],
    }
    (tmp_path / "config").write_text(yaml.safe_dump(document))

    assert from_kubeconfig(tmp_path / "config").tokens.token() == "secret"

    login["apiVersion"] = "client.authentication.k8s.io/v1alpha1"
    (tmp_path / "config").write_text(yaml.safe_dump(document))
    with pytest.raises(KubeconfigError, match=r"user 'u': exec\.apiVersion is .*v1alpha1"):
        from_kubeconfig(tmp_path / "config")


def test_the_program_is_told_what_client_go_tells(tmp_path: Path) -> None:
    script = (
        'test "$1 $WHO" = "get me" || exit 9',
        'echo "$KUBERNETES_EXEC_INFO" > told',
        f"echo '{credential(token='t')}'",
    )
    lines = (f"cd {tmp_path}", *script)
    command = a_command(tmp_path, *lines, args=["get"], env=[{"name": "WHO", "value": "me"}], provideClusterInfo=True)

    assert command.run() == ("t", None)

    told = json.loads((tmp_path / "told").read_text())
    assert (told["apiVersion"], told["kind"]) == (V1, "ExecCredential")
    assert told["spec"] == {
        "interactive": False,
        "cluster": {"server": "http://127.0.0.1:8001", "proxy-url": "http://p"},
    }


def test_a_token_is_asked_for_again_a_minute_before_it_expires(tmp_path: Path) -> None:
    expiring = credential(token="$n", expirationTimestamp="1970-01-01T00:10:00Z").replace('"', '\\"')
    now = 0.0
    command = a_command(tmp_path, f"cd {tmp_path}", *COUNTING, f'echo "{expiring}"')
    tokens = LoginToken(command, clock=lambda: now)

    seen = [tokens.token()]
    now = 539.0
    seen.append(tokens.token())
    now = 541.0
    seen.append(tokens.token())

    assert seen == ["1", "1", "2"]


async def test_a_token_that_is_refused_is_asked_for_anew(tmp_path: Path) -> None:
    lines = (
        f"cd {tmp_path}",
        "echo x >> calls",
        "n=$(grep -c x calls)",
        'echo "{\\"status\\": {\\"token\\": \\"$n\\"}}"',
    )
    tokens = LoginToken(a_command(tmp_path, *lines))
    async with scripted_server() as server:
        server.answer(status(401, "Unauthorized"), status=401).answer({"kind": "Pod"})

        async with Client(ClusterAccess(server.url, tokens=tokens)) as client:
            await client.get("/api/v1/pods/one")

    assert [request.headers["Authorization"] for request in server.seen] == ["Bearer 1", "Bearer 2"]


async def test_the_event_loop_goes_on_while_the_program_runs_once_for_all(tmp_path: Path) -> None:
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
        while not (tmp_path / "calls").exists():  # noqa: ASYNC110 - it is another process that makes it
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
        ((f"echo '{credential(clientCertificateData='x')}'",), "certificates of plug-ins are not supported"),
    ],
)
def test_what_goes_wrong_is_told_with_the_programs_words(tmp_path: Path, lines: tuple[str, ...], message: str) -> None:
    with pytest.raises(LoginError, match=message):
        LoginToken(a_command(tmp_path, *lines)).token()


def test_a_missing_program_is_told_with_how_to_get_it(tmp_path: Path) -> None:
    command = LoginCommand.from_kubeconfig(
        {"apiVersion": V1, "command": "no-such-login", "installHint": "Install it."}, tmp_path, CLUSTER
    )

    with pytest.raises(LoginError, match=r"no-such-login cannot be run: No such file or directory\. Install it\."):
        command.run()


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ({"apiVersion": V1}, "command is missing"),
        ({"apiVersion": V1, "interactiveMode": "Always"}, "interactive login is not supported"),
    ],
)
def test_what_cannot_be_run_is_said_at_once(tmp_path: Path, spec: dict[str, Any], message: str) -> None:
    with pytest.raises(LoginError, match=message):
        LoginCommand.from_kubeconfig(spec, tmp_path, CLUSTER)
