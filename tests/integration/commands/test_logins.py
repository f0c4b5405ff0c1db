"""Tests whom a real API server sees with impersonation and with a login plugin's certificates, on every path to it.

The users have no permissions, so the server names them in its 403 responses.
"""

import asyncio
import json
import re
import subprocess
import sys
from contextlib import aclosing
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from sandberth.client import AsyncClient
from sandberth.control.cache import kopfrunner
from sandberth.control.cache.kopfsession import session_for
from sandberth.control.cache.stores import Stores
from sandberth.control.settings import Settings
from sandberth.core.errors import SandberthError
from sandberth.kube.api import tls
from sandberth.kube.api.client import Client
from sandberth.kube.api.kubeconfig import cluster_access
from sandberth.lab.cluster.kubeconfig import client_credentials, write_kubeconfig
from sandberth.reporter.connection import Connection
from tests.integration.support.harness import wait_for
from tests.integration.support.kopf_task import running_kopf
from tests.integration.support.sandboxes import Sandboxes

pytestmark = [pytest.mark.integration, pytest.mark.smoke]

V1 = "client.authentication.k8s.io/v1"
PODS = "/api/v1/namespaces/default/pods"
PAST = "2000-01-01T00:00:00Z"
AS_BOB = {"as": "bob", "as-uid": "7", "as-groups": ["b", "x, ü"], "as-user-extra": {"a.io/b c": ["d", "e"]}}


class Plugin:
    """A login plugin that prints the certificate that was last issued, and counts its runs."""

    def __init__(self, cluster, folder):
        self._cluster = cluster
        self._folder = folder

    def kubeconfig(self, **more):
        script = f"cd {self._folder}; echo >> runs; cat credential"
        login = {"apiVersion": V1, "interactiveMode": "Never", "command": "sh", "args": ["-c", script]}
        return a_kubeconfig(self._cluster, self._folder, {"exec": login, **more})

    def runs(self):
        return len((self._folder / "runs").read_text())

    def issue(self, subject, *, days=1, **status):
        ca_file = self._cluster.ca_file
        pem = serialization.Encoding.PEM
        issuer = x509.load_pem_x509_certificate(ca_file.read_bytes()).subject
        key = ec.generate_private_key(ec.SECP256R1())
        end = datetime.now(UTC) + timedelta(days=days)
        name = x509.Name.from_rfc4514_string(subject)
        certificate = x509.CertificateBuilder(issuer, name, key.public_key(), 1, end - timedelta(days=2), end).sign(
            serialization.load_pem_private_key(ca_file.with_suffix(".key").read_bytes(), None), hashes.SHA256()
        )
        key_data = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        status |= {"clientCertificateData": certificate.public_bytes(pem).decode(), "clientKeyData": key_data.decode()}
        credential = {"apiVersion": V1, "kind": "ExecCredential", "status": status}
        (self._folder / "credential").write_text(json.dumps(credential))


@pytest.fixture
def plugin(cluster, tmp_path):
    return Plugin(cluster, tmp_path)


def a_kubeconfig(cluster, folder, user):
    write_kubeconfig(folder / "config", server=cluster.server, ca_file=cluster.ca_file, user="u", credentials=user)
    return folder / "config"


class Paths:
    """The ways in which Sandberth reaches the API server. Their connections stay open between calls."""

    NAMES = ("request", "watch", "logs", "exec", "portforward", "reporter", "python")

    def __init__(self, client, python_client):
        self._client = client
        self._python_client = python_client
        self._reporter = Connection(client.access, 60)

    async def user_of(self, name):
        with pytest.raises(SandberthError) as raised:
            await getattr(self, name)()
        found = re.search(r'User "(.*?)" cannot', f"{raised.value} {raised.value.__cause__}")
        return found[1] if found else str(raised.value)

    async def request(self):
        await self._client.get(PODS)

    async def watch(self):
        async with aclosing(self._client.watch_lines(PODS, {"timeoutSeconds": 1})) as lines:
            await anext(lines, None)

    async def logs(self):
        await anext(self._client.stream(f"{PODS}/a/log"))

    async def exec(self, subresource="exec"):
        async with self._client.websocket(f"{PODS}/a/{subresource}", [], protocols=["v5.channel.k8s.io"]):
            pass

    async def portforward(self):
        await self.exec("portforward")

    async def reporter(self):
        await self._reporter.request("GET", PODS)

    async def python(self):
        await self._python_client.list()


@pytest.fixture
async def paths(plugin):
    access = cluster_access(plugin.kubeconfig())
    async with Client(access) as client, AsyncClient(access=access) as python_client:
        yield Paths(client, python_client)


async def test_every_path_to_the_api_server_acts_as_the_impersonated_user(cluster, plugin):
    plugin.issue("CN=admin,O=system:masters")
    access = cluster_access(plugin.kubeconfig(**AS_BOB))

    async with Client(access) as client, AsyncClient(access=access) as python_client:
        users = {name: await Paths(client, python_client).user_of(name) for name in Paths.NAMES}
    async with session_for(access, access.login()) as session, session.get(access.server + PODS) as kopf:
        assert 'User "bob" cannot' in (await kopf.json())["message"]

    assert users == dict.fromkeys(Paths.NAMES, "bob")


async def test_api_server_sees_the_same_impersonated_uid_groups_and_extras_as_from_kubectl(cluster, tmp_path):
    file = a_kubeconfig(cluster, tmp_path, client_credentials(cluster.ca_file.parent, "admin") | AS_BOB)
    whoami = [cluster.kubectl, "--kubeconfig", file, "--cache-dir", tmp_path, "auth", "whoami", "-o", "json"]
    expected = json.loads(await asyncio.to_thread(subprocess.check_output, whoami, timeout=60))["status"]
    review = {"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"}

    async with Client(cluster_access(file)) as client:
        seen = await client.post("/apis/authentication.k8s.io/v1/selfsubjectreviews", review)

    assert seen["status"] == expected
    assert expected["userInfo"].keys() == {"username", "uid", "groups", "extra"}


@pytest.mark.versions
def test_command_names_the_cause_if_its_user_may_not_impersonate(plugin):
    plugin.issue("CN=alice")
    command = [sys.executable, "-m", "sandberth", "list", "--kubeconfig", plugin.kubeconfig(**{"as": "bob"})]

    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)

    assert done.returncode == 1
    assert "alice may not impersonate these users; correct the kubeconfig" in done.stderr


@pytest.mark.parametrize("name", Paths.NAMES)
async def test_plugin_certificate_past_its_expiration_timestamp_is_replaced_also_on_open_connections(
    plugin, paths, name
):
    plugin.issue("CN=alice", expirationTimestamp=PAST)
    first = await paths.user_of(name)
    plugin.issue("CN=carol")

    assert (first, await paths.user_of(name)) == ("alice", "carol")


@pytest.mark.parametrize("name", Paths.NAMES)
async def test_plugin_certificate_that_the_api_server_rejects_is_replaced_once_and_leaves_no_key_file(
    plugin, paths, name, tmp_path, monkeypatch
):
    (tmp_path / "memory").mkdir()
    monkeypatch.setattr(tls, "_IN_MEMORY", str(tmp_path / "memory"))
    plugin.issue("CN=alice", days=-1)
    first = await paths.user_of("request")
    plugin.issue("CN=carol")
    runs = plugin.runs()

    users = [await paths.user_of(name), await paths.user_of(name)]

    assert "401" in first
    assert (users, plugin.runs()) == (["carol", "carol"], runs + 1)
    assert list((tmp_path / "memory").iterdir()) == []


async def test_kopf_renews_an_expired_plugin_certificate_without_a_401_and_keeps_watching(
    plugin, objects, namespace, no_operator, monkeypatch
):
    settings = kopfrunner.settings_for(Settings())
    stores = Stores()
    settings.watching.server_timeout = 1
    monkeypatch.setattr(kopfrunner, "settings_for", lambda _: settings)
    monkeypatch.setattr(kopfrunner, "_MIN_LOGIN_SECONDS", 0.9)
    plugin.issue("CN=admin,O=system:masters", expirationTimestamp=PAST)
    sandboxes = Sandboxes(objects, namespace)

    async with running_kopf(cluster_access(plugin.kubeconfig()), stores):
        before = sandboxes.apply("before")
        await asyncio.to_thread(wait_for, lambda: before in stores.sandboxes)
        runs = plugin.runs()
        await asyncio.to_thread(wait_for, lambda: plugin.runs() > runs)
        after = sandboxes.apply("after")
        await asyncio.to_thread(wait_for, lambda: after in stores.sandboxes)
