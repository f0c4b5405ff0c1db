"""Tests who can open a ping socket. Some network plugins pass pings before any NetworkPolicy applies."""

import pytest

from tests.kind.driver import IMAGE, SLEEPING
from tests.kind.pools import SIZE, ready_pod
from tests.long.gvisor.node import UNDER_GVISOR

OPEN_SOCKET = """
import socket
try:
    socket.socket(socket.AF_INET, socket.SOCK_DGRAM, socket.IPPROTO_ICMP)
    print("opened")
except PermissionError:
    print("refused")
"""


def ping_socket(sandbox):
    return sandbox.exec(["python3", "-c", OPEN_SOCKET], check=True).stdout.strip()


def test_open_sandbox_can_open_a_ping_socket(client):
    with client.open(IMAGE, **SIZE) as sandbox:
        assert ping_socket(sandbox) == "opened"


@pytest.mark.smoke
@pytest.mark.parametrize("is_warm", [False, True], ids=["cold", "warm"])
def test_closed_sandbox_cannot_open_a_ping_socket_unless_it_has_a_runtime_class(cluster, client, is_warm):
    fields = {"image": IMAGE, "command": list(SLEEPING), "network": "Isolated"}
    if is_warm:
        pod = ready_pod(cluster, client.namespace, "AtOnce", **fields)
        fields["preferred_node"] = pod["spec"]["nodeName"]

    with client.sandbox(**fields, **SIZE) as sandbox:
        assert (sandbox.pod_name != sandbox.name) == is_warm
        assert ping_socket(sandbox) == ("opened" if UNDER_GVISOR else "refused")
