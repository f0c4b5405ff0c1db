"""The real gateway in network namespaces. These tests need no cluster."""

import os

import pytest

from tests.support.gateway import HOST, RAW_HOST, SANDBOXES, can_make_networks, gateway_bed, wait_until


@pytest.fixture(scope="session", autouse=True)
def _has_namespaces():
    if not can_make_networks():
        pytest.skip("this needs ip, nsenter and network namespaces")


@pytest.fixture(scope="module")
def shared_bed(tmp_path_factory):
    with gateway_bed(tmp_path_factory.mktemp("gateway")) as bed:
        yield bed


@pytest.fixture
def bed(shared_bed):
    """A gateway that knows one Sandbox. No test may leave a traceback, a socket or reserved memory behind."""
    descriptors = f"/proc/{shared_bed.gateway.pid}/fd"
    shared_bed.allow(HOST, RAW_HOST, "*.pypi.test")
    files_before = len(os.listdir(descriptors))  # noqa: PTH208
    shared_bed.operator.reports.clear()
    yield shared_bed
    shared_bed.remove(*SANDBOXES)
    wait_until(lambda: len(os.listdir(descriptors)) <= files_before)  # noqa: PTH208
    assert shared_bed.metric("sandberth_gateway_reserved_bytes") == 0
    assert "Traceback" not in shared_bed.log()
