"""Tests that a client leaves no Sandboxes behind, and that those of a killed one can be found."""

import asyncio
import os
import re
import signal
import socket
from pathlib import Path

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


class SlowToAnswer(VirtualPlane):
    """Stores a Sandbox before it responds, so that a create which is cancelled meanwhile leaves one."""

    async def post(self, *arguments):
        created = await super().post(*arguments)
        await asyncio.sleep(0.05)
        return created


@pytest.fixture
def handlers_of_the_manual():
    """Install the signal handlers that the manual advises, in a program that has started as a background job."""
    manual = (Path(__file__).parents[3] / "docs/reference/python.md").read_text()
    advice = "\n".join(re.findall(r"^    (signal\.signal\(.*)", manual, re.MULTILINE))
    interrupt_handler = signal.signal(signal.SIGINT, signal.SIG_IGN)
    termination_handler = signal.signal(signal.SIGTERM, signal.SIG_IGN)
    exec(advice, {"signal": signal})
    yield
    signal.signal(signal.SIGINT, interrupt_handler)
    signal.signal(signal.SIGTERM, termination_handler)


@pytest.mark.usefixtures("handlers_of_the_manual")
def test_sigterm_during_a_burst_leaves_no_sandbox_with_the_advice_of_the_manual(monkeypatch):
    planes = []

    async def job(_sandbox, item):
        if item == 0:
            signal.raise_signal(signal.SIGTERM)
        await asyncio.sleep(5)

    async def program():
        planes.append(SlowToAnswer(monkeypatch, seconds=0))
        async with planes[0].client() as client:
            await client.map(job, range(100), "i", limit=100)

    with pytest.raises(KeyboardInterrupt):
        asyncio.run(program())

    assert not planes[0].sandboxes
