"""Tests a burst's create and delete requests, using a scripted API client."""

import asyncio
import json
from types import SimpleNamespace
from typing import Any, cast

import pytest

from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.api.loginplugin import LoginError
from sandberth.lab.burst import sending
from sandberth.lab.burst.burst import Burst
from sandberth.lab.burst.resources import SANDBOXES, sandbox
from sandberth.lab.burst.sending import delete_object
from sandberth.lab.cluster.errors import ClusterError

Answer = Exception | None
BUSY = ApiError(429, "TooManyRequests", "slow down", retry_after_seconds=0.001)
EXISTS = ApiError(409, "AlreadyExists", "there is one")
INVALID = ApiError(422, "Invalid", "no")
NO_LOGIN = LoginError("the login program ended with exit code 1")
CONNECTION_LOST = Unreachable("POST", "/", OSError("cut"))


class ScriptedClient:
    """A fake API client that gives scripted responses, then succeeds, and records the peak of concurrent creates."""

    def __init__(self, *answers: Answer) -> None:
        self.answers = list(answers)
        self.under_way = self.most = 0
        self.names: list[str] = []

    async def send(self, _method: str, _path: str, *, body: Any) -> bytes:
        self.under_way += 1
        self.most = max(self.most, self.under_way)
        await asyncio.sleep(0)
        self.under_way -= 1
        self.names.append(body["metadata"]["name"])
        self._next()
        return json.dumps({"metadata": {"uid": "u", "name": "n"}}).encode()

    async def get(self, _path: str) -> Any:
        return {"metadata": {"uid": "found", "resourceVersion": "7"}}

    async def delete(self, _path: str, *, propagation: str) -> None:
        assert propagation == "Background"
        self._next()

    def _next(self) -> None:
        answer = self.answers.pop(0) if self.answers else None
        if answer is not None:
            raise answer


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sending, "_PAUSE_SECONDS", 0.001)


def a_burst(client: ScriptedClient, **options: Any) -> Burst:
    watches = cast("Any", SimpleNamespace(client=client, namespace="here"))
    return Burst(watches, SANDBOXES, lambda name: sandbox(name, {}), **options)


@pytest.mark.parametrize(
    ("answers", "tries", "error"),
    [
        ([], 1, ""),
        ([BUSY, CONNECTION_LOST], 3, ""),
        ([CONNECTION_LOST, EXISTS], 2, ""),
        ([INVALID], 1, "422 Invalid: no"),
        ([EXISTS], 1, "409 AlreadyExists: there is one"),
        ([BUSY] * 5, 5, "429 TooManyRequests: slow down"),
        ([NO_LOGIN], 2, ""),
        ([NO_LOGIN] * 5, 5, "the login program ended with exit code 1"),
    ],
)
async def test_burst_retries_a_create_request_only_on_transient_errors_and_records_the_outcome(
    answers: list[Answer], tries: int, error: str
) -> None:
    burst = a_burst(ScriptedClient(*answers), keep_going=True)

    record = await burst.create(burst.add("a"))

    assert (record.tries, record.error) == (tries, error)
    assert (record.created is None) is bool(error)
    assert burst.sender.sent["POST", "sandboxes"] == tries


async def test_burst_creates_every_object_without_exceeding_its_limit_on_concurrent_requests() -> None:
    client = ScriptedClient()
    burst = a_burst(client)

    await burst.create_all([burst.add(f"o{number}") for number in range(40)], at_once=4)

    assert client.most == 4
    assert sorted(client.names) == sorted(f"o{number}" for number in range(40))


async def test_burst_does_not_send_a_create_request_before_its_scheduled_time() -> None:
    burst = a_burst(ScriptedClient())

    record = await burst.create(burst.add("late", 0.05))

    assert record.submitted is not None
    assert record.submitted >= 0.05


async def test_burst_creates_no_more_objects_after_one_is_refused() -> None:
    client = ScriptedClient(INVALID)
    burst = a_burst(client)

    with pytest.raises(ClusterError, match="422 Invalid: no"):
        await burst.create_all([burst.add(f"o{number}", 100 * number) for number in range(5)])

    assert client.names == ["o0"]


async def test_burst_says_what_it_waited_for_in_vain() -> None:
    burst = a_burst(ScriptedClient())
    await burst.create(burst.add("a"))

    with pytest.raises(ClusterError, match="timed out after 0 s waiting until all run"):
        await burst.require(burst.is_settled, 0, "all run")


@pytest.mark.parametrize(
    ("answers", "gone"),
    [
        ([], True),
        ([ApiError(404, "NotFound", "")], True),
        ([BUSY, CONNECTION_LOST, NO_LOGIN], True),
        ([INVALID], False),
        ([CONNECTION_LOST] * 5, False),
        ([NO_LOGIN] * 5, False),
    ],
)
async def test_burst_retries_a_delete_after_transient_errors_and_treats_404_as_success(
    answers: list[Answer], gone: bool
) -> None:
    assert await delete_object(cast("Client", ScriptedClient(*answers)), SANDBOXES, "here", "a") is gone
