"""Tests that probes and scrapes can connect over both IPv4 and IPv6."""

import socket
from typing import Any

import pytest

from sandberth.kube.listening import listening_socket


def has_ipv6() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


def reached_at(listening: socket.socket) -> list[str]:
    """Return the loopback addresses on which the socket accepts connections."""
    found = []
    for host in ("127.0.0.1", "::1"):
        try:
            socket.create_connection((host, listening.getsockname()[1]), timeout=10).close()
        except OSError:
            continue
        found.append(host)
    return found


@pytest.mark.skipif(not has_ipv6(), reason="this machine has no IPv6")
def test_wildcard_listener_accepts_ipv4_and_ipv6_connections() -> None:
    with listening_socket("::", 0) as listening:
        assert reached_at(listening) == ["127.0.0.1", "::1"]


def test_wildcard_listener_falls_back_to_ipv4_without_ipv6(monkeypatch: pytest.MonkeyPatch) -> None:
    create = socket.create_server

    def create_without_ipv6(address: Any, *, family: socket.AddressFamily, **options: Any) -> socket.socket:
        if family == socket.AF_INET6:
            raise OSError("Address family not supported by protocol")
        return create(address, family=family, **options)

    monkeypatch.setattr(socket, "create_server", create_without_ipv6)
    with listening_socket("::", 0) as listening:
        assert reached_at(listening) == ["127.0.0.1"]


@pytest.mark.parametrize("host", ["::", "127.0.0.1", "localhost"])
def test_listening_on_a_port_in_use_raises_an_error(host: str) -> None:
    with listening_socket("127.0.0.1", 0) as first, pytest.raises(OSError, match="in use"):
        listening_socket(host, first.getsockname()[1])
