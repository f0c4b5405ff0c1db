"""Tests `allowed_hosts`, `set_allowed_hosts` and `hosts`, in virtual time and with a stand-in for the operator."""

import asyncio
import copy
import json
from datetime import UTC, datetime

import pytest

from sandberth import (
    HostRecord,
    InvalidSandbox,
    SandboxError,
    SandboxFailed,
    SandboxNotFound,
    SandboxNotRunning,
    SandboxTimeout,
    Unreachable,
)
from sandberth.client.fields import sandbox_body
from sandberth.kube.api.errors import NotConnected
from sandberth.kube.gatewayfeed import NOT_LISTED, OUT_OF_REACH
from sandberth.kube.names import GATEWAY_QUESTION_ANNOTATION, GATEWAY_REQUEST_ANNOTATION, REQUIRES_NETWORK_ANNOTATION
from tests.support.client_objects import ended
from tests.support.virtualtime import in_virtual_time
from tests.unit.client.sandbox_server import READY
from tests.unit.client.virtual_plane import VirtualPlane, now

FIELDS = {"name": "box", "image": "i", "cpu": 1, "memory": "1Gi"}
TOO_MANY = [f"host-{number}.test" for number in range(501)]
WRONG_LISTS = [
    ("a.test", "must be a list of names, not one string"),
    ([443], "must be a list of names"),
    (["a.test", "https://b.test/"], "such as b.test"),
    (TOO_MANY, "501 names are more than 500"),
]


class Plane(VirtualPlane):
    """Watches the Sandbox `box`. Like the operator, it confirms only the newest request, a moment after that came."""

    def __init__(self, monkeypatch):
        super().__init__(monkeypatch)
        self.confirm_seconds = 0.3
        self.is_paused = False
        self.seen_by_gateway = {}
        self._confirmation = None

    @property
    def box(self):
        return self.sandboxes["box"]

    def change(self, part, **fields):
        self.box[part] |= fields
        self.box["metadata"]["resourceVersion"] = str(int(self.box["metadata"]["resourceVersion"]) + 1)

    def confirm(self):
        annotations = self.box["metadata"]["annotations"]
        gateway = {
            "allowedHosts": self.box["spec"]["allowedHosts"],
            "request": annotations.get(GATEWAY_REQUEST_ANNOTATION),
            "question": annotations.get(GATEWAY_QUESTION_ANNOTATION),
        }
        self.change("status", gateway=gateway | self.seen_by_gateway)

    async def post(self, path, body, params):
        sandbox = await super().post(path, body, params)
        sandbox["status"]["podIP"] = "192.0.2.1"
        return copy.deepcopy(sandbox)

    async def get(self, path):
        return copy.deepcopy(await super().get(path))

    async def patch(self, _path, body, **_):
        await self._serve("patch")
        self.box["metadata"]["annotations"] |= body["metadata"]["annotations"]
        self.change("spec", **body["spec"])
        if self._confirmation:
            self._confirmation.cancel()
        if self.confirm_seconds is not None:
            self._confirmation = asyncio.get_running_loop().call_later(self.confirm_seconds, self.confirm)
        return copy.deepcopy(self.box)

    async def watch_lines(self, path, _params):
        await self._serve("watch")
        sent = None
        while not self.is_down:
            event = json.dumps({"type": "MODIFIED", "object": self.sandboxes.get("box")})
            if event != sent and "box" in self.sandboxes and not self.is_paused:
                sent = event
                yield event.encode()
            await asyncio.sleep(0.1)
        raise NotConnected("GET", path, ConnectionResetError())

    async def pause(self, seconds):
        self.is_paused = True
        await asyncio.sleep(seconds)
        self.is_paused = False

    async def _serve(self, verb):
        while self.is_paused:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        await super()._serve(verb)


@pytest.fixture
def plane(monkeypatch):
    return Plane(monkeypatch)


def body_of(**fields):
    return sandbox_body("lab", "box", fields, now=datetime.now(UTC))


@pytest.mark.parametrize("program", [{"image": "i"}, {"template": {"containers": [{"name": "a"}]}}])
@pytest.mark.parametrize("network", [None, "Hosts"])
@pytest.mark.parametrize(("typed", "stored"), [([], []), (("B.test.", "*", "b.test"), ["b.test", "*"])])
def test_a_list_implies_the_network_hosts_even_if_it_is_empty(program, network, typed, stored):
    body = body_of(**program, network=network, allowed_hosts=typed)

    assert (body["spec"]["network"], body["spec"]["allowedHosts"]) == ("Hosts", stored)
    assert REQUIRES_NETWORK_ANNOTATION in body["metadata"]["annotations"]


@pytest.mark.parametrize("network", ["Open", "Internet", "Isolated"])
def test_a_list_beside_another_network_is_rejected(network):
    with pytest.raises(InvalidSandbox, match=f"allowed_hosts: needs the network Hosts, not {network}"):
        body_of(image="i", network=network, allowed_hosts=[])


@pytest.mark.parametrize(("hosts", "problem"), WRONG_LISTS)
def test_a_wrong_list_is_rejected_with_the_remedy(hosts, problem):
    with pytest.raises(InvalidSandbox) as raised:
        body_of(image="i", allowed_hosts=hosts)

    assert problem in raised.value.fields["allowed_hosts"]


@in_virtual_time
async def test_map_gives_each_sandbox_the_list(monkeypatch):
    async def network_of(sandbox, _item):
        return sandbox.manifest["spec"]["network"], sandbox.manifest["spec"]["allowedHosts"]

    async with VirtualPlane(monkeypatch).client() as client:
        found = await client.map(network_of, range(2), "i", allowed_hosts=["A.test"], progress=False)

    assert found == [("Hosts", ["a.test"])] * 2


def unplaced(reason, message):
    placed = READY[0] | {"status": "False", "reason": reason, "message": message}
    return {"phase": "Pending", "podIP": None, "conditions": [placed]}


@in_virtual_time
async def test_wait_says_that_the_cluster_lacks_the_gateway(plane):
    async with plane.client() as client:
        sandbox = await client.create(**FIELDS, allowed_hosts=[])
        plane.change("status", **unplaced("GatewayMissing", "install it"))

        with pytest.raises(SandboxTimeout, match="GatewayMissing, install it"):
            await sandbox.wait(timeout=5)


@pytest.mark.parametrize("hosts", [["B.test."], ["a.test"], []], ids=["other", "same", "empty"])
@in_virtual_time
async def test_a_change_returns_only_with_its_own_confirmation(plane, hosts):
    async with plane.client() as client:
        sandbox = await client.create(**FIELDS, allowed_hosts=["a.test"])
        await sandbox.set_allowed_hosts(["a.test"])
        began_at = now()

        assert await sandbox.set_allowed_hosts(hosts) is sandbox

        assert plane.confirm_seconds < now() - began_at < plane.confirm_seconds + 0.2
        assert sandbox.status.gateway.allowed_hosts == tuple(host.lower().rstrip(".") for host in hosts)


@pytest.mark.parametrize(("hosts", "problem"), [*WRONG_LISTS, (None, "not None")])
@in_virtual_time
async def test_a_wrong_list_changes_nothing(plane, hosts, problem):
    async with plane.client() as client:
        sandbox = await client.create(**FIELDS, allowed_hosts=[])

        with pytest.raises(InvalidSandbox, match=problem):
            await sandbox.set_allowed_hosts(hosts)

    assert plane.requests["patch"] == 0


@pytest.mark.parametrize("is_meanwhile", [False, True], ids=["before", "meanwhile"])
@pytest.mark.parametrize(
    ("part", "fields", "error", "text"),
    [
        ("spec", {"network": "Internet"}, InvalidSandbox, "create it with allowed_hosts"),
        ("spec", {"suspended": True}, SandboxNotRunning, "resume it first"),
        ("status", ended("PodFailed"), SandboxFailed, "has ended"),
        ("metadata", {"uid": "another"}, SandboxNotFound, "recreated"),
    ],
    ids=["other network", "suspended", "ended", "replaced"],
)
@in_virtual_time
async def test_a_change_that_cannot_be_confirmed_fails_at_once(plane, is_meanwhile, part, fields, error, text):  # noqa: PLR0917
    plane.confirm_seconds = None
    async with plane.client() as client:
        sandbox = await client.create(**FIELDS, allowed_hosts=[])
        asyncio.get_running_loop().call_later(1 if is_meanwhile else 0, lambda: plane.change(part, **fields))
        began_at = now()

        with pytest.raises(error, match=text):
            await sandbox.set_allowed_hosts(["a.test"])

        assert now() - began_at < 1.5
    assert plane.requests["patch"] == int(is_meanwhile)


@pytest.mark.parametrize(
    ("status", "text"),
    [({}, "either list may be in force"), (unplaced("GatewayMissing", "install it"), "GatewayMissing, install it")],
    ids=["running", "not started"],
)
@in_virtual_time
async def test_an_unconfirmed_change_times_out_with_the_reason(plane, status, text):
    plane.confirm_seconds = None
    async with plane.client() as client:
        sandbox = await client.create(**FIELDS, allowed_hosts=[])
        plane.change("status", **status)
        began_at = now()

        with pytest.raises(SandboxTimeout, match=f"after 12 s.*{text}"):
            await sandbox.set_allowed_hosts(["a.test"], timeout=12)

        assert 12 < now() - began_at < 13
    assert plane.box["spec"]["allowedHosts"] == ["a.test"]


@in_virtual_time
async def test_a_change_fails_if_the_namespace_allows_no_hosts(plane):
    def refuse():
        request = plane.box["metadata"]["annotations"][GATEWAY_REQUEST_ANNOTATION]
        plane.change("status", gateway={"allowedHosts": [], "request": request, "interruption": "a label forbids it"})

    plane.confirm = refuse
    async with plane.client() as client:
        sandbox = await client.create(**FIELDS, allowed_hosts=[])

        with pytest.raises(SandboxError, match="did not get its allowed hosts: a label forbids it"):
            await sandbox.set_allowed_hosts(["a.test"])


@pytest.mark.parametrize("shares_object", [False, True])
@in_virtual_time
async def test_callers_that_keep_setting_the_same_list_all_succeed(plane, shares_object):
    async def keep_setting(sandbox, hosts, delay_seconds):
        for _ in range(10):
            await asyncio.sleep(delay_seconds)
            await sandbox.set_allowed_hosts(hosts, timeout=2)

    async with plane.client() as client, plane.client() as other:
        first = await client.create(**FIELDS, allowed_hosts=[])
        second = first if shares_object else await other.get("box")

        await asyncio.gather(
            keep_setting(first, ["a.test", "b.test"], 0), keep_setting(second, ["b.test", "a.test"], 0.15)
        )

    assert plane.requests["patch"] == 20


@in_virtual_time
async def test_a_change_that_another_overtakes_raises(plane):
    async with plane.client() as client:
        sandbox = await client.create(**FIELDS, allowed_hosts=[])
        overtaken = asyncio.create_task(sandbox.set_allowed_hosts([]))
        await asyncio.sleep(0.1)

        await sandbox.set_allowed_hosts(["*"])

        with pytest.raises(SandboxError, match="another change has replaced the list"):
            await overtaken


@pytest.mark.parametrize("fault", ["restart", "pause"])
@pytest.mark.parametrize("begins_after", [0, 0.03, 1], ids=["at the read", "at the patch", "at the wait"])
@pytest.mark.parametrize("seconds", [90, 600])
@in_virtual_time
async def test_a_change_outlasts_an_outage_up_to_the_reconnect_timeout(plane, fault, begins_after, seconds):
    async def fail():
        await asyncio.sleep(begins_after)
        await getattr(plane, fault)(seconds)

    plane.confirm_seconds = 95 if begins_after == 1 else 1  # In the first case, soon after the outage.
    plane.seconds["get"] = 0.04
    async with plane.client(reconnect_timeout=120) as client:
        sandbox = await client.create(**FIELDS, allowed_hosts=[])
        outage = asyncio.create_task(fail())
        await asyncio.sleep(0.001)
        began_at = now()

        if seconds < 120:
            await sandbox.set_allowed_hosts(["a.test"], timeout=20)
            assert sandbox.status.gateway.allowed_hosts == ("a.test",)
        else:
            with pytest.raises(Unreachable):
                await sandbox.set_allowed_hosts(["a.test"], timeout=20)
            assert 120 <= now() - began_at < 140
        outage.cancel()


@pytest.mark.parametrize("phase", ["Running", "Failed"])
@in_virtual_time
async def test_hosts_waits_for_the_answer_and_blames_no_name_that_is_allowed_by_now(plane, phase):
    first, again, last, allowed = (f"{name}.test {NOT_LISTED}" for name in ("first", "again", "last", "x.a"))
    private = f"x.a.test:443 {OUT_OF_REACH}"
    plane.seen_by_gateway = {
        "used": ["b.test", "a.test"],
        "refused": [again, first, allowed, private],
        "lastRefused": [allowed, last, again],
    }
    async with plane.client() as client:
        sandbox = await client.create(**FIELDS, allowed_hosts=["*.a.test"])
        plane.change("status", phase=phase)

        record = await sandbox.hosts()

    refused = (first, private, last, again)
    assert record == HostRecord(("a.test", "b.test"), False, refused, False, None)


@in_virtual_time
async def test_questions_at_once_and_a_change_of_the_list_all_get_their_answer(plane):
    async with plane.client() as client:
        sandbox = await client.create(**FIELDS, allowed_hosts=[])

        await asyncio.gather(sandbox.hosts(), sandbox.set_allowed_hosts(["a.test"]), sandbox.hosts())

    assert plane.box["status"]["gateway"]["allowedHosts"] == ["a.test"]


@in_virtual_time
async def test_hosts_does_not_take_silence_or_an_earlier_answer_for_its_own(plane):
    async with plane.client() as client:
        sandbox = await client.create(**FIELDS, allowed_hosts=[])
        await sandbox.hosts()
        plane.confirm_seconds = None

        with pytest.raises(SandboxTimeout, match=r"no answer from the gateway after 5 s.*sandberth doctor"):
            await sandbox.hosts(timeout=5)


@in_virtual_time
async def test_hosts_needs_the_network_hosts(plane):
    async with plane.client() as client:
        sandbox = await client.create(**FIELDS)

        with pytest.raises(InvalidSandbox, match="create it with allowed_hosts"):
            await sandbox.hosts()
