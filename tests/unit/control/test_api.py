"""Tests how the operator's API wrapper handles errors, and responses that are not Kubernetes objects."""

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import pytest

from sandberth.control.api import Api
from sandberth.control.telemetry.metrics import Metrics
from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.api.paths import pod_path
from sandberth.kube.podbuilding.networkcheck import NetworkCheck
from tests.support.scripted_server import ScriptedServer, scripted_server, status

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
async def test_operator_api_client_raises_an_unreachable_error_if_the_response_is_not_a_kubernetes_object(
    server: ScriptedServer, api: Api, request_of: Callable[[Api], Awaitable[Any]], answer: Any
) -> None:
    server.answer(answer)

    with pytest.raises(Unreachable, match="not an object"):
        await request_of(api)


async def test_operator_api_client_returns_a_fetched_object_unchanged(server: ScriptedServer, api: Api) -> None:
    pod = {"metadata": {"name": "box", "resourceVersion": "7"}, "spec": {"x": 1}}
    server.answer(pod)

    assert await api.get(pod_path("team", "box")) == pod


async def test_dry_run_returns_the_pod_although_it_has_no_resource_version(server: ScriptedServer, api: Api) -> None:
    server.answer(POD)

    assert await api.dry_run_pod(POD) == POD


async def test_api_error_metric_uses_the_status_code_as_label_if_the_reason_is_unknown(server: ScriptedServer) -> None:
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
async def test_only_429_or_503_on_a_pod_create_halves_the_create_concurrency_limit(
    server: ScriptedServer, api: Api, code: int, reason: str, share: float
) -> None:
    server.answer(status(code, reason), status=code)
    # The limit on concurrent Pod creates starts at its maximum, the number of workers that create Pods.
    workers = api.creates.max_limit

    with pytest.raises(ApiError):
        await api.create_pod(POD)

    assert api.creates.limit == workers * share
    assert api.deletes.limit == api.deletes.max_limit


@pytest.mark.parametrize("send", [Api.create_pod, Api.dry_run_pod])
async def test_refusal_of_an_image_names_that_of_the_network_check(server, api, send):
    spec = {"containers": [{}]}
    NetworkCheck("tools.example/sandberth:1", ("10.96.0.7",)).add_to(spec)
    server.answer(status(403, "Forbidden", "denied request: images must come from team.example"), status=403)

    with pytest.raises(ApiError, match=r"team\.example; .*network check.*tools\.example/sandberth:1") as raised:
        await send(api, POD | {"spec": spec})

    assert raised.value.reason == "Forbidden"
