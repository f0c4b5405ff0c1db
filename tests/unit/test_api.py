"""The operator's requests: an answer that is no object, from whatever stands in the server's place, is none."""

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import pytest

from sandberth.control.telemetry.metrics import Metrics
from sandberth.control.telemetry.requests import Api
from sandberth.kube.client import Client
from sandberth.kube.errors import ApiError, Unreachable
from sandberth.kube.paths import pod_path
from tests.scripted_server import ScriptedServer, scripted_server, status

POD = {"metadata": {"namespace": "team", "name": "box"}}
REQUESTS: dict[str, Callable[[Api], Awaitable[Any]]] = {
    "get": lambda api: api.get(pod_path("team", "box")),
    "create": lambda api: api.create_pod(POD),
    "write a status": lambda api: api.put_sandbox_status(
        {"namespace": "team", "name": "box", "resourceVersion": "7"}, {}
    ),
    "create a NodeCapacity": lambda api: api.create_capacity({"metadata": {"name": "node-a"}}),
    "patch a NodeCapacity": lambda api: api.patch_capacity_status("node-a", {"status": {}}, 7),
}


@pytest.fixture
async def server() -> AsyncIterator[ScriptedServer]:
    async with scripted_server() as script:
        yield script


@pytest.fixture
async def api(server: ScriptedServer) -> AsyncIterator[Api]:
    async with Client(server.access) as client:
        yield Api(client, Metrics())


@pytest.mark.parametrize("request_of", REQUESTS.values(), ids=REQUESTS)
@pytest.mark.parametrize("answer", [{"status": "ok"}, [], "ok", {"metadata": None}, {"metadata": {}}], ids=str)
async def test_an_answer_that_is_no_object_leaves_the_outcome_open(
    server: ScriptedServer, api: Api, request_of: Callable[[Api], Awaitable[Any]], answer: Any
) -> None:
    server.answer(answer)

    with pytest.raises(Unreachable, match="not an object"):
        await request_of(api)


async def test_an_object_is_returned_as_it_is(server: ScriptedServer, api: Api) -> None:
    pod = {"metadata": {"name": "box", "resourceVersion": "7"}, "spec": {"x": 1}}
    server.answer(pod)

    assert await api.get(pod_path("team", "box")) == pod


async def test_reasons_that_a_webhook_makes_up_are_counted_as_one(server: ScriptedServer) -> None:
    metrics = Metrics()
    async with Client(server.access) as client:
        api = Api(client, metrics)
        for number in range(5):
            server.answer(status(403, f"made up {number}"), status=403)
            with pytest.raises(ApiError):
                await api.create_pod(POD)
        server.answer(status(409, "AlreadyExists"), status=409)
        with pytest.raises(ApiError):
            await api.create_pod(POD)

    samples = [sample for family in metrics.registry.collect() for sample in family.samples]
    reasons = {sample.labels["reason"] for sample in samples if sample.name == "sandberth_api_errors_total"}
    assert reasons == {"403", "AlreadyExists"}


@pytest.mark.parametrize(
    ("code", "reason", "share"),
    [
        (429, "TooManyRequests", 0.5),
        (503, "ServiceUnavailable", 0.5),
        (422, "Invalid", 1.0),
        (409, "Conflict", 1.0),
        (409, "AlreadyExists", 1.0),
    ],
)
async def test_a_busy_answer_to_a_create_lowers_at_once_how_many_may_be_under_way(
    server: ScriptedServer, api: Api, code: int, reason: str, share: float
) -> None:
    server.answer(status(code, reason), status=code)
    workers = api.creates.most  # as many as the lane of creates has

    with pytest.raises(ApiError):
        await api.create_pod(POD)

    assert api.creates.limit == workers * share
    assert api.deletes.limit == api.deletes.most
