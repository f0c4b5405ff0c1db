"""Tests that the responses of a starting API server blame neither the operator's permissions nor a Sandbox."""

import asyncio
import json
import logging
from contextlib import suppress
from math import inf
from types import SimpleNamespace

import pytest

from sandberth.control.api import Api
from sandberth.control.leaderelection.leadership import Leadership
from sandberth.control.manager import Operator
from sandberth.control.settings import Settings
from sandberth.control.telemetry.metrics import Metrics
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.api.paths import claim_path
from sandberth.kube.names import Network, PlacedReason
from sandberth.kube.resources.network import NamespaceFacts
from tests.support.virtualcluster import a_spec, now_s, virtual_cluster
from tests.support.virtualtime import in_virtual_time

DENIED = ApiError(403, "Forbidden", 'pods is forbidden: User "system:serviceaccount:a:b" cannot create resource "pods"')
OVER_QUOTA = ApiError(403, "Forbidden", 'pods "box" is forbidden: exceeded quota: small')
UNKNOWN_KIND = ApiError(
    403,
    "Forbidden",
    'pods "box" is forbidden: cannot set blockOwnerDeletion in this case because cannot find RESTMapping',
)
NO_CONNECTION = Unreachable("GET", "/api", ConnectionRefusedError())
OWNER = {"kind": "Sandbox", "name": "box", "controller": True, "blockOwnerDeletion": True}
POD = {"metadata": {"namespace": "team", "name": "box", "resourceVersion": "7", "ownerReferences": [OWNER]}, "spec": {}}
FACTS = SimpleNamespace(namespace="team", name="box", uid="uid", resource_version=7)
WRITES_WITH_OWNER = {
    "create": lambda api: api.create_pod(POD),
    "dry run": lambda api: api.dry_run_pod(POD),
    "hand-over": lambda api: api.patch_pod(FACTS, POD),
}
REQUESTS = WRITES_WITH_OWNER | {
    "bind": lambda api: api.bind_pod(POD),
    "delete": lambda api: api.delete_pod("team", "box", "uid"),
    "delete a warm Pod": lambda api: api.delete_warm_pod(FACTS),
    "read a claim": lambda api: api.get(claim_path("team", "data")),
    "launcher": lambda api: api.ensure_configmap(POD),
    "NetworkPolicy": lambda api: api.write_network_policy(POD, is_new=True),
    "status": lambda api: api.put_sandbox_status(POD["metadata"], {}),
}


class FailingClient:
    """Fails each request with the error of the phase that it falls into, and succeeds after the last phase."""

    def __init__(self, *phases):
        self.bodies = []
        self.go_through(*phases)

    def go_through(self, *phases):
        """Each phase is an error, and the seconds from now at which it ends."""
        self._phases = [(error, now_s() + seconds) for error, seconds in phases]

    async def request(self, *_, body=None, **__):
        self.bodies.append(body)
        for error, ends_s in self._phases:
            if now_s() < ends_s:
                raise error.with_traceback(None)
        return POD

    get = post = put = patch = delete = request

    async def list(self, *_, **__):
        await self.request()
        return json.dumps({"metadata": {"resourceVersion": "1"}}).encode()

    async def watch_lines(self, *_, **__):
        await self.request()
        await asyncio.sleep(60)
        yield b""


def an_operator(client):
    leadership = Leadership(uses_election=False)
    return Operator(Settings(trust_network_policies=True), None, client, leadership=leadership, lease_client=client)


async def seconds_until_refusal(api):
    began_s = now_s()
    with pytest.raises(ApiError):
        await api.create_pod(POD)
    return now_s() - began_s


@pytest.mark.parametrize("kind", REQUESTS)
@in_virtual_time
async def test_request_outlasts_the_denials_of_a_starting_api_server(kind, caplog):
    client = FailingClient((DENIED, 9))

    with caplog.at_level(logging.INFO):
        await REQUESTS[kind](an_operator(client).state.api)

    assert len(client.bodies) < 15
    assert caplog.text == ""


@in_virtual_time
async def test_missing_permission_is_named_within_15_seconds_and_from_then_on_at_once(caplog):
    api = an_operator(FailingClient((DENIED, inf))).state.api

    with caplog.at_level(logging.INFO):
        assert await seconds_until_refusal(api) < 15

    assert 'cannot create resource "pods"' in caplog.text
    assert await seconds_until_refusal(api) == 0


@pytest.mark.parametrize("phases_with_permission", [[], [(OVER_QUOTA, inf)]], ids=["success", "full quota"])
@in_virtual_time
async def test_permission_that_was_missing_once_is_not_blamed_at_a_later_restart(phases_with_permission):
    client = FailingClient((DENIED, inf))
    api = an_operator(client).state.api
    await seconds_until_refusal(api)
    client.go_through(*phases_with_permission)
    with suppress(ApiError):
        await api.create_pod(POD)

    client.go_through((DENIED, 5))

    assert await api.create_pod(POD) == (POD, ())


@pytest.mark.parametrize(
    "error", [OVER_QUOTA, ApiError(403, "Forbidden", f'admission webhook "guard" denied the request: {DENIED.message}')]
)
@in_virtual_time
async def test_refusal_by_a_quota_or_a_policy_is_not_repeated(error):
    assert await seconds_until_refusal(an_operator(FailingClient((error, inf))).state.api) == 0


@in_virtual_time
async def test_command_does_not_wait_for_a_permission_that_its_user_lacks():
    assert await seconds_until_refusal(Api(FailingClient((DENIED, inf)), Metrics())) == 0


@pytest.mark.parametrize("kind", WRITES_WITH_OWNER)
async def test_pod_keeps_its_owner_but_does_not_block_its_deletion_if_the_owners_kind_is_unknown(kind):
    owners = []

    async def send(body):
        owners.extend(body["metadata"]["ownerReferences"])
        if owners[-1]["blockOwnerDeletion"]:
            raise UNKNOWN_KIND
        return body

    client = SimpleNamespace(request=lambda *_, body, **__: send(body), patch=lambda _, body: send(body))

    await WRITES_WITH_OWNER[kind](Api(client, Metrics()))

    assert owners == [OWNER, OWNER | {"blockOwnerDeletion": False}]


async def network_reasons(phases, network, *, seconds):
    """Return each reason that a Sandbox would be given while the watches of namespaces and policies go on failing."""
    client = FailingClient()
    operator = an_operator(client)
    networks = operator.state.networks
    for informer in operator.network._informers:
        informer._clock = now_s
    await operator.network.read()
    networks.namespaces.observe(NamespaceFacts("uid", "team", 2, Network.OPEN, False, is_terminating=False))
    client.go_through(*phases)
    watching = asyncio.create_task(operator.network.watch())
    reasons = set()
    for _ in range(10 * seconds):
        await asyncio.sleep(0.1)
        obstacle = networks.prepare("team", network)
        if not obstacle.is_brief:
            reasons.add(obstacle.reason)
    watching.cancel()
    return reasons


@pytest.mark.parametrize("outage_seconds", [0, 45, 200])
@pytest.mark.parametrize(
    ("network", "expected"), [(Network.INTERNET, {PlacedReason.INTERNET_NOT_ALLOWED}), (Network.ISOLATED, set())]
)
@in_virtual_time
async def test_closed_sandbox_keeps_its_reason_while_the_watches_recover(outage_seconds, network, expected):
    phases = [(NO_CONNECTION, outage_seconds), (DENIED, inf)]

    assert await network_reasons(phases, network, seconds=outage_seconds + 7) == expected


@in_virtual_time
async def test_closed_sandbox_says_within_15_seconds_that_the_policies_may_not_be_read():
    reasons = await network_reasons([(DENIED, inf)], Network.ISOLATED, seconds=15)

    assert reasons == {PlacedReason.NETWORK_POLICY_MISSING}


@in_virtual_time
async def test_queue_for_quota_keeps_its_reason_and_its_order_while_creates_get_no_response():
    async with virtual_cluster() as cluster:
        cluster.add_node("a", cpu="1")
        cluster.api.quotas["team"] = 0
        for number in range(20):
            cluster.submit("team", f"box-{number}", a_spec())
        await asyncio.sleep(10)
        create_pod = cluster.api.create_pod
        reasons = set()
        cluster.leader.state.stores.sandboxes.subscribe(lambda _, new: reasons.add(new.waiting_reason))

        async def fail(_body):
            raise NO_CONNECTION.with_traceback(None)

        async def answer_slowly(body):
            await asyncio.sleep(5)
            return await create_pod(body)

        for send in (fail, answer_slowly):
            cluster.api.create_pod = send
            await asyncio.sleep(90)
        assert reasons <= {PlacedReason.QUOTA_EXCEEDED}

        cluster.api.quotas["team"] = 2
        await asyncio.sleep(30)
        assert cluster.running() == {"box-0", "box-1"}


@in_virtual_time
async def test_sandbox_whose_creates_alone_get_no_response_holds_up_its_queue_for_quota_only_for_a_while():
    async with virtual_cluster() as cluster:
        cluster.add_node("a")
        cluster.api.quotas["team"] = 0
        for number in range(5):
            cluster.submit("team", f"box-{number}", a_spec())
        await asyncio.sleep(10)
        create_pod = cluster.api.create_pod

        async def fail_for_the_first(body):
            if body["metadata"]["name"] == "box-0":
                raise NO_CONNECTION.with_traceback(None)
            return await create_pod(body)

        cluster.api.create_pod = fail_for_the_first
        cluster.api.quotas["team"] = 100
        await asyncio.sleep(180)

        assert len(cluster.running()) == 4
        assert "is not answered" in cluster.message_of("team", "box-0")
