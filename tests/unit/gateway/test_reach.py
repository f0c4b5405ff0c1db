"""Which addresses the gateway may dial. No test here opens a socket."""

from ipaddress import ip_network

import pytest

from sandberth.gateway.rules import Reach, endpoint_of

ENDPOINT = "model.team.test"
REACH = Reach(frozenset({endpoint_of("Model.Team.test:8000")}), (ip_network("198.51.100.0/24"),))
PUBLIC = ["203.0.113.10", "2001:db8::1"]
INNER = ["10.96.0.1", "172.16.0.1", "192.168.0.1", "100.64.0.1", "fd00::1"]
METADATA = ["169.254.169.254", "168.63.129.16", "100.100.100.200", "fd00:ec2::254", "fd00:ec2::23", "fd20:ce::254"]
LOCAL = ["127.0.0.1", "0.0.0.0", "224.0.0.1", "255.255.255.255", "::1", "::", "fe80::1", "ff02::1"]
WRAPPED_IPV4 = ["::ffff:169.254.169.254", "::ffff:10.0.0.1", "64:ff9b::a9fe:a9fe", "2002:a9fe:a9fe::1", "2001::1"]


@pytest.mark.parametrize("address", [*METADATA, *LOCAL, *WRAPPED_IPV4])
def test_address_is_refused_even_for_an_endpoint(address):
    assert REACH.addresses("a.test", 443, [address]) == []
    assert REACH.addresses(ENDPOINT, 8000, [address]) == []


@pytest.mark.parametrize("address", [*INNER, "198.51.100.1"])
def test_private_or_blocked_address_is_only_for_an_endpoint_on_its_port(address):
    assert REACH.addresses(ENDPOINT, 8000, [address]) == [address]
    assert REACH.addresses(ENDPOINT, 443, [address]) == []
    assert REACH.addresses("a.test", 443, [address]) == []


def test_public_addresses_are_found_behind_private_ones_but_not_on_the_port_of_an_endpoint():
    assert REACH.addresses("a.test", 443, [*INNER, *PUBLIC]) == PUBLIC
    assert REACH.addresses("a.test", 8000, PUBLIC) == []
