"""Tests `sandberth wait` against a scripted server, with early timeouts and quickly deleted Sandboxes."""

from typing import Any

import pytest
from aiohttp import web

from sandberth.cli.common.question import NoAnswer
from sandberth.cli.sandboxes.goals import Goal
from sandberth.cli.sandboxes.wait import _wait
from sandberth.kube.api.client import Client
from tests.support.scripted_server import document, line, scripted_server
from tests.support.virtualtime import pause

BOX = {
    "metadata": {"name": "box", "namespace": "team", "uid": "1", "resourceVersion": "7"},
    "spec": {},
    "status": {"phase": "Pending"},
}


async def test_wait_command_reports_the_sandbox_phase_from_its_initial_list_if_it_times_out_before_watching() -> None:
    async with scripted_server() as server, Client(server.access) as client:

        async def never(request: web.Request) -> web.StreamResponse:
            await server.hang()
            return await document({})(request)

        server.answer({"metadata": {"resourceVersion": "10"}, "items": [BOX]})
        server.requests.append(never)

        with pytest.raises(NoAnswer, match=r"not ready within 0.2 s: .*box is Pending"):
            await _wait(client, "team", ["box"], Goal.READY, 0.2)


@pytest.mark.parametrize(("phase", "is_met"), [("Succeeded", True), ("Failed", False)])
async def test_wait_command_uses_the_final_phase_of_a_sandbox_deleted_right_after_finishing(
    phase: str, *, is_met: bool
) -> None:
    running: dict[str, Any] = {**BOX, "status": {"phase": "Running"}}
    ended = {"metadata": BOX["metadata"] | {"resourceVersion": "11"}, "spec": {}, "status": {"phase": phase}}
    gone = {**ended, "metadata": ended["metadata"] | {"resourceVersion": "12"}}
    async with scripted_server() as server, Client(server.access) as client:
        for _ in range(2):
            server.answer({"metadata": {"resourceVersion": "10"}, "items": [running]})
        server.watch(line("MODIFIED", ended) + line("DELETED", gone), then="hang")

        if is_met:
            await _wait(client, "team", ["box"], Goal.FINISHED, 60)
        else:
            with pytest.raises(NoAnswer, match="without success"):
                await _wait(client, "team", ["box"], Goal.FINISHED, 60)


async def test_wait_command_reads_an_answer_that_has_arrived_while_it_was_stopped() -> None:
    async def answer_during_pause(request: web.Request) -> web.StreamResponse:
        pause()
        return await document({"metadata": {"resourceVersion": "11"}, "items": []})(request)

    async with scripted_server() as server, Client(server.access) as client:
        server.answer({"metadata": {"resourceVersion": "10"}, "items": [BOX]})
        server.requests.append(answer_during_pause)
        server.watch(b"", then="hang")

        await _wait(client, "team", ["box"], Goal.DELETED, 60)
