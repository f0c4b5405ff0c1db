"""The real gateway in network namespaces. These tests need no cluster."""

import os

import pytest

from tests.support import debian, delayedlink
from tests.support.gateway import HOST, OWN_HOST, RAW_HOST, SANDBOXES, can_make_networks, gateway_bed, wait_until
from tests.support.nginx import running_nginx
from tests.support.requirements import require


@pytest.fixture(scope="session", autouse=True)
def _has_namespaces():
    require(can_make_networks(), "this needs ip, nsenter, and user and network namespaces")


@pytest.fixture(scope="session")
def _has_tun():
    require(delayedlink.is_available(), f"this needs access to {delayedlink.DEVICE}")


@pytest.fixture(scope="module")
def shared_bed(tmp_path_factory):
    with gateway_bed(tmp_path_factory.mktemp("gateway")) as bed:
        yield bed


@pytest.fixture(scope="module")
def nginx(shared_bed, tmp_path_factory):
    command = debian.command_for("nginx")
    require(command, "there is no nginx here: `make nginx` unpacks Debian's, without installing it")
    with running_nginx(shared_bed, command, tmp_path_factory.mktemp("nginx")) as running:
        yield running


@pytest.fixture
def bed(shared_bed):
    """A gateway that knows one Sandbox. No test may leave a traceback, a socket or reserved memory behind."""
    descriptors = f"/proc/{shared_bed.gateway.pid}/fd"
    shared_bed.allow(HOST, OWN_HOST, RAW_HOST, "*.pypi.test")
    files_before = len(os.listdir(descriptors))  # noqa: PTH208
    shared_bed.operator.reports.clear()
    yield shared_bed
    shared_bed.remove(*SANDBOXES)
    wait_until(lambda: len(os.listdir(descriptors)) <= files_before)  # noqa: PTH208
    assert shared_bed.metric("sandberth_gateway_reserved_bytes") == 0
    assert "Traceback" not in shared_bed.log()
