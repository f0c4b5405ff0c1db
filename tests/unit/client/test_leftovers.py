"""Tests that a client leaves no Sandboxes behind, and that those of a killed one can be found."""

import asyncio
import os
import re
import socket

import pytest

from tests.support.virtualtime import in_virtual_time
from tests.unit.client.virtual_plane import VirtualPlane, now

LABEL = "app.kubernetes.io/managed-by"
FIELDS = {"image": "i", "cpu": 1, "memory": "1Gi"}


@pytest.mark.parametrize("host", ["laptop.example.com", "-Ünal's Mac_" * 10, ""])
@in_virtual_time
async def test_sandbox_with_keep_alive_has_a_valid_label_that_names_its_process(monkeypatch, host):
    monkeypatch.setattr(socket, "gethostname", lambda: host)
    monkeypatch.setattr(os, "getpid", lambda: 4_294_967_295)

    async with VirtualPlane(monkeypatch).client() as client, client.open("i") as sandbox:
        value = sandbox.manifest["metadata"]["labels"][LABEL]

    assert re.fullmatch(r"sandberth\.[A-Za-z0-9-]+\.4294967295\.\w+", value)
    assert len(value) <= 63


@pytest.mark.parametrize(
    ("labels", "pid_offset", "keeps_label"), [({}, 0, True), ({}, 1, False), ({LABEL: "mine"}, 1, True)]
)
@in_virtual_time
async def test_take_over_removes_only_the_label_of_another_process(monkeypatch, labels, pid_offset, keeps_label):
    async with VirtualPlane(monkeypatch).client() as client:
        created = await client.create(**FIELDS, keep_alive=True, labels=labels)
        expected = labels or dict(created.manifest["metadata"]["labels"])
        pid = os.getpid() + pid_offset
        monkeypatch.setattr(os, "getpid", lambda: pid)

        taken = await client.get(created.name, keep_alive=True)

    assert taken.manifest["metadata"]["labels"] == (expected if keeps_label else {})


@in_virtual_time
async def test_delete_that_an_outage_has_failed_is_repeated_while_the_client_is_open(monkeypatch):
    plane = VirtualPlane(monkeypatch)
    async with plane.client() as client:
        async with client.open("i"):
            outage = asyncio.create_task(plane.restart(down_seconds=100))
            await asyncio.sleep(1)
        assert plane.sandboxes

        await outage
        await asyncio.sleep(15)

    assert not plane.sandboxes
    assert plane.expired == []


@in_virtual_time
async def test_cancelled_batch_sends_none_of_its_queued_creates(monkeypatch):
    plane = VirtualPlane(monkeypatch, seconds=1)
    async with plane.client() as client:
        batch = asyncio.create_task(client.map(lambda *_: asyncio.sleep(999), range(200), "i", limit=200))
        await asyncio.sleep(3.5)
        cancelled_at = now()
        sent = plane.requests["create"]

        batch.cancel()
        await asyncio.wait([batch])

    assert now() - cancelled_at < 10
    assert plane.requests["create"] == sent
    assert not plane.sandboxes
