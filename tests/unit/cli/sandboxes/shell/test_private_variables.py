"""Tests that `sandberth run --env NAME` gets the user's value to the program, but never into the Sandbox's spec."""

import asyncio
import json
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from typer.testing import CliRunner

from sandberth.cli.commands import build_app
from sandberth.cli.sandboxes import run
from sandberth.cli.sandboxes.shell import running
from sandberth.client import Exit, Phase
from sandberth.client.fields import sandbox_body
from sandberth.client.outages import Outages
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.resources.sandbox import SandboxStatus

TOKEN = "made-up $(X) $$ 'a' \"b\"\nü"
WITH_SECRET = ["", "--keep", "--detach", "--exec --keep", "--exec --detach", "--workdir=/tmp --detach"]


class FakeClient:
    """Records what `run` stores and sends. Every program ends at once."""

    namespace = "default"

    def __init__(self):
        self.api = SimpleNamespace(send=self._send, outages=Outages())
        self.sizing = Mock()
        self.post_secret = AsyncMock()
        self.run_command = AsyncMock(return_value=0)
        self.created = None
        self.status = SandboxStatus()

    @asynccontextmanager
    async def sandbox(self, *, name, prefix, **fields):
        del fields["until"], fields["keep"]
        manifest = sandbox_body(self.namespace, name or prefix, fields, now=datetime.now(UTC))
        self.created = AsyncMock(uid="uid", manifest=manifest, status=self.status, phase=Phase.PENDING)
        self.created.name = name or prefix
        yield self.created

    async def _send(self, _verb, _resource, _namespace, request, **_):
        await request(SimpleNamespace(post=self.post_secret))

    @property
    def spec(self):
        return self.created.manifest["spec"]

    @property
    def secret(self):
        return self.post_secret.call_args.args[1]


@pytest.fixture
def client(monkeypatch):
    client = FakeClient()
    monkeypatch.setenv("TOKEN", TOKEN)
    monkeypatch.setattr(run, "with_client", lambda *arguments, **_: asyncio.run(arguments[-1](client)))
    monkeypatch.setattr(running, "wait_for_start", AsyncMock(return_value=None))
    monkeypatch.setattr(running.following, "follow_program", AsyncMock(return_value=Exit(0, "Completed", "")))
    monkeypatch.setattr(running.programs, "run_command", client.run_command)
    monkeypatch.setattr(running.streams, "write", AsyncMock())
    return client


def sandberth_run(options):
    words = ["run", "--env=MODE=$$", "--env=TOKEN", *options.split(), "image", "program"]
    return CliRunner().invoke(build_app(), words, catch_exceptions=False)


@pytest.mark.parametrize("options", ["--exec", "--workdir=/tmp"])
def test_single_command_gets_the_value_without_a_secret_and_a_typed_value_stays_in_the_spec(client, options):
    assert sandberth_run(options).exit_code == 0

    assert client.spec["env"] == [{"name": "MODE", "value": "$$$$"}]
    assert client.run_command.call_args.kwargs["env"] == {"TOKEN": TOKEN}
    client.post_secret.assert_not_called()


@pytest.mark.parametrize("options", WITH_SECRET)
def test_container_gets_the_value_from_a_secret_that_its_sandbox_owns(client, options):
    assert sandberth_run(options).exit_code == 0

    typed, hidden = client.spec["env"]
    reference = hidden["valueFrom"]["secretKeyRef"]
    assert typed == {"name": "MODE", "value": "$$$$"}
    assert "made-up" not in json.dumps(client.created.manifest)
    assert client.secret["stringData"] == {reference["key"]: TOKEN}
    assert client.secret["metadata"]["name"] == reference["name"]
    assert client.secret["metadata"]["ownerReferences"][0]["uid"] == "uid"
    assert client.spec["suspended"]
    client.created.resume.assert_awaited_once()


def test_sandboxes_with_one_name_have_secrets_with_different_names(client):
    names = set()

    for _ in range(2):
        sandberth_run("--name=box")
        names.add(client.secret["metadata"]["name"])

    assert len(names) == 2


@pytest.mark.parametrize(("value", "options"), [("", ""), (None, ""), (TOKEN, "--env=TOKEN=typed")])
def test_variable_that_is_empty_unset_or_overridden_needs_no_secret(client, monkeypatch, value, options):
    monkeypatch.delenv("TOKEN")
    if value is not None:
        monkeypatch.setenv("TOKEN", value)

    assert sandberth_run(options).exit_code == 0

    assert "suspended" not in client.spec
    client.post_secret.assert_not_called()


@pytest.mark.parametrize("options", ["--keep", "--detach"])
def test_refused_secret_leaves_no_sandbox_and_the_error_names_the_ways_out(client, options):
    client.post_secret.side_effect = ApiError(403, "Forbidden", 'secrets is forbidden: User "a" cannot create resource')

    result = sandberth_run(options)

    assert result.exit_code == 125
    assert all(each in result.stderr for each in ("--env TOKEN", "secrets.yaml", "--exec", "--env NAME=VALUE"))
    assert "made-up" not in result.output
    client.created.delete.assert_awaited_once()
    client.created.resume.assert_not_called()


def test_kept_sandbox_is_not_left_suspended_if_the_api_server_does_not_answer_for_its_secret(client):
    client.post_secret.side_effect = Unreachable("POST", "secrets", TimeoutError())

    assert sandberth_run("--keep").exit_code == 125

    client.created.delete.assert_awaited_once()


def test_value_that_is_not_text_is_refused_by_its_name_before_anything_is_created(client, monkeypatch):
    monkeypatch.setenv("TOKEN", "made-up\udcff")

    result = sandberth_run("")

    assert (result.exit_code, client.created) == (125, None)
    assert "TOKEN is not UTF-8" in result.stderr
