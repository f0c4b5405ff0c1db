"""Tests when the operator asks DNS for the gateway's Service."""

import asyncio

from sandberth.control.cache.cluster import State
from sandberth.control.network import checktarget
from sandberth.control.settings import Settings
from sandberth.control.telemetry.metrics import Metrics
from sandberth.kube import names
from tests.unit.pods import a_running_pod


async def test_gateway_is_looked_up_only_while_it_is_installed_and_again_after_a_reinstallation(monkeypatch):
    addresses = ["10.96.0.1", "10.96.0.2"]
    replica = a_running_pod(namespace=names.NAMESPACE, attempt_id=None, has_gateway_label=True)
    state = State(Settings(), None, Metrics())
    gateway = state.networks.gateway

    async def resolve(namespace, name):
        assert (namespace, name) == (names.NAMESPACE, names.GATEWAY)
        return (addresses.pop(0),)

    async def address_after(old, new):
        gateway.apply_pod(old, new)
        for _ in range(5):
            await asyncio.sleep(0)
        return gateway.address

    monkeypatch.setattr(checktarget, "_service_addresses", resolve)
    finding = asyncio.create_task(checktarget.find_gateway(state))
    changes = [(None, a_running_pod()), (None, replica), (replica, None), (None, replica)]
    seen = [await address_after(*change) for change in changes]
    finding.cancel()

    assert seen == ["", "10.96.0.1", "", "10.96.0.2"]
