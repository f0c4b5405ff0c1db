"""Tests both clients with a credential plugin that fails."""

import asyncio
from contextlib import contextmanager

import pytest

from sandberth import AsyncClient, Client
from sandberth.kube.api.kubeconfig import ClusterAccess
from sandberth.kube.api.loginplugin import Issued, LoginError, LoginToken
from tests.unit.client.sandbox_server import sandbox_server

EXPIRY_S = 1000


class Plugin:
    def __init__(self):
        self.now_s = 0.0
        self.runs = 0
        self.fails = False

    def run(self):
        self.runs += 1
        if self.fails:
            raise LoginError("log in again")
        return Issued(f"token-{self.runs}", expires_at=self.now_s + EXPIRY_S)


@contextmanager
def blocking_request(access):
    with Client(access=access) as client:
        yield client.list


@contextmanager
def asynchronous_request(access):
    client = AsyncClient(access=access)
    with asyncio.Runner() as runner:
        yield lambda: runner.run(client.list())
        runner.run(client.close())


@pytest.fixture
def server():
    with sandbox_server() as server:
        yield server


@pytest.fixture
def plugin():
    return Plugin()


@pytest.fixture(params=[blocking_request, asynchronous_request])
def send(request, server, plugin):
    tokens = LoginToken(plugin, lambda: plugin.now_s)
    with request.param(ClusterAccess(server.access.server, tokens=tokens, plugin=tokens)) as send:
        yield send


def test_valid_token_is_used_while_the_plugin_fails_and_is_renewed_once_it_works(plugin, send):
    send()
    plugin.fails = True
    plugin.now_s = EXPIRY_S - 50

    send()
    send()
    assert plugin.runs == 2
    plugin.fails = False
    plugin.now_s += 10
    send()
    plugin.now_s = EXPIRY_S + 1
    send()

    assert plugin.runs == 3


def test_failed_first_login_is_raised(plugin, send):
    plugin.fails = True

    with pytest.raises(LoginError, match="log in again"):
        send()


def test_plugins_failure_is_raised_once_the_token_has_expired(plugin, send):
    send()
    plugin.fails = True
    plugin.now_s = EXPIRY_S

    with pytest.raises(LoginError, match="log in again"):
        send()


def test_plugins_failure_is_raised_if_the_token_is_revoked(server, plugin, send):
    send()
    plugin.fails = True
    plugin.now_s = EXPIRY_S - 50
    server.failures["GET"] = (401, "Unauthorized")

    with pytest.raises(LoginError, match="log in again"):
        send()
