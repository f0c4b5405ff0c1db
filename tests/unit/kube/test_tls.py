"""Tests with real TLS connections: which certificates are accepted, and how a connection ends."""

import asyncio
import ssl
from contextlib import aclosing
from pathlib import Path

import pytest

from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import Unreachable
from sandberth.kube.api.kubeconfig import ClusterAccess
from sandberth.kube.api.tls import client_context
from sandberth.reporter import kubelet
from tests.support.certificates import signed_by_a_ca
from tests.support.scripted_server import scripted_server


async def handshake(pair, context, name="node"):
    serving = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    serving.load_cert_chain(*pair)
    async with (
        scripted_server(serving) as server,
        Client(ClusterAccess(server.url, context, server_hostname=name)) as client,
    ):
        server.answer({})
        await client.get("/version")


async def test_ca_certificate_without_key_identifiers_is_accepted_despite_strict_checks_in_python_3_13(
    tmp_path, monkeypatch
):
    pair, ca = signed_by_a_ca(tmp_path, "node")
    strict = ssl.create_default_context(cafile=ca)
    strict.verify_flags |= ssl.VERIFY_X509_STRICT
    with pytest.raises(Unreachable, match="Key Identifier"):
        await handshake(pair, strict)

    monkeypatch.setattr(ssl, "create_default_context", lambda **_: strict)

    await handshake(pair, client_context(ca))


async def test_expired_kubelet_certificate_is_accepted_if_it_is_configured_as_the_ca_and_matches_the_host(tmp_path):
    pair, ca = signed_by_a_ca(tmp_path, "node", expired=True)
    own = kubelet._tls(str(pair.certificate), is_verified=True)

    await handshake(pair, own)
    with pytest.raises(Unreachable, match="mismatch"):
        await handshake(pair, own, "other")
    with pytest.raises(Unreachable, match="expired"):
        await handshake(pair, kubelet._tls(str(ca), is_verified=True))


def open_files():
    return len(list(Path("/dev/fd").iterdir()))


async def test_abandoned_watch_closes_its_socket_without_waiting_for_the_server(tmp_path):
    pair, ca = signed_by_a_ca(tmp_path, "node")
    serving = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    serving.load_cert_chain(*pair)
    async with (
        scripted_server(serving) as server,
        Client(ClusterAccess(server.url, client_context(ca), server_hostname="node")) as client,
    ):
        server.watch(b"line\n", then="hang")
        async with aclosing(client.watch_lines("/api/v1/pods")) as lines:
            await anext(lines)
            server.seen[0].transport.pause_reading()
            before = open_files()
        await asyncio.sleep(0.05)

        assert open_files() < before
        server.seen[0].transport.abort()
