"""A listed host is reachable wherever an open Pod would find its address."""

import socket
from pathlib import Path

import pytest

from tests.support.gateway import accept, client_hello, gateway_bed, read_until
from tests.support.mockhosts import NAT64_ADDRESS, OWN_ADDRESS


def test_name_resolves_if_its_answer_needs_tcp(bed):
    assert bed.get("http", "aliased.pypi.test") == (200, b"hello from aliased.pypi.test")


@pytest.mark.parametrize("name", ["many.pypi.test", "a." * 122 + "pypi.test"], ids=["230 addresses", "124 labels"])
def test_name_that_is_costly_to_resolve_is_served(bed, name):
    assert [record.address for record in bed.look_up(name).answer[0]] == [bed.address]
    assert bed.get("http", name) == (200, f"hello from {name}".encode())


@pytest.mark.skipif(not Path("/proc/net/if_inet6").exists(), reason="this needs IPv6")
def test_ipv6_cluster_reaches_an_ipv4_host_directly_and_through_nat64(tmp_path):
    with gateway_bed(tmp_path, socket.AF_INET6) as bed:
        bed.outside.configure(f"address add {OWN_ADDRESS}/24 dev eth0", f"address add {NAT64_ADDRESS} nodad dev eth0")
        bed.middle.configure("address add 203.0.113.1/24 dev far", f"route add 64:ff9b::/96 via {bed.hosts_address}")
        bed.allow("*.model.test")

        for name, address in ((b"own.model.test", OWN_ADDRESS), (b"translated.model.test", NAT64_ADDRESS)):
            hello = client_hello(name)
            with bed.listen(443, address) as listener, bed.connect(443, hello), accept(listener) as host:
                assert read_until(host, hello) == hello
