"""Tests how the benchmark prepares its namespace, using a fake API client."""

import asyncio
import json
from typing import Any, cast

import pytest

from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError
from sandberth.lab.bench.errors import BenchError
from sandberth.lab.bench.namespaces import prepare
from sandberth.lab.bench.target import Target
from sandberth.lab.burst import namespaces
from sandberth.lab.burst.resources import SANDBOXES
from sandberth.lab.cluster.errors import ClusterError

HERE = "/api/v1/namespaces/here"
ACCOUNT = f"{HERE}/serviceaccounts/default"
TARGETS = [Target("sandbox", "sandbox", SANDBOXES, lambda _cpu: {}, None)]
OURS = {"labels": {"app.kubernetes.io/managed-by": "sandberth-bench"}}
OWNED: dict[str, Any] = {"ownerReferences": [{"uid": "u"}]}
GOING = {"deletionTimestamp": "2026-11-30T08:00:00Z"}
FORBIDDEN = ApiError(403, "Forbidden", "you may not")


class FakeClient:
    """A fake API client that returns the `answers` for each path in order, and then repeats the last one."""

    def __init__(self, *namespace: Any, refusal: ApiError | None = None, **items: list[dict[str, Any]]) -> None:
        self.answers: dict[str, list[Any]] = {HERE: [*namespace], ACCOUNT: [{}]}
        self.refusal = refusal
        self.items = items
        self.deleted: list[str] = []

    async def get(self, path: str) -> Any:
        answers = self.answers[path]
        answer = answers.pop(0) if len(answers) > 1 else answers[0]
        if answer is None:
            raise ApiError(404, "NotFound", "it is not there")
        if isinstance(answer, BaseException):
            raise answer
        return answer

    async def post(self, _path: str, _body: Any) -> None:
        if self.refusal is not None:
            raise self.refusal
        if self.answers[HERE][0] is not None:
            raise ApiError(409, "AlreadyExists", "it is there")

    async def list(self, path: str, _params: Any, **_options) -> bytes:
        items = self.items.get(path.rpartition("/")[2], [])
        return json.dumps({"metadata": {}, "items": [{"metadata": {"name": "a", **each}} for each in items]}).encode()

    async def delete(self, path: str) -> None:
        self.deleted.append(path)


def prepared(client: FakeClient) -> bool:
    return asyncio.run(prepare(cast("Client", client), "here", TARGETS, clean=False))


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(namespaces, "_POLL_SECONDS", 0)


THERE: dict[str, Any] = {"metadata": {}}
ON_ITS_WAY_OUT = {"metadata": GOING}


@pytest.mark.parametrize(
    ("client", "made"),
    [
        (FakeClient(THERE, refusal=FORBIDDEN), False),
        (FakeClient(None), True),
        (FakeClient(ON_ITS_WAY_OUT, ON_ITS_WAY_OUT, None), True),
        (FakeClient(None, THERE), False),  # Another client created the namespace first.
    ],
)
def test_bench_creates_its_namespace_only_if_missing(client: FakeClient, made: bool) -> None:
    assert prepared(client) is made


def test_bench_reports_a_forbidden_namespace_creation() -> None:
    with pytest.raises(ClusterError, match="namespace here cannot be created: you may not"):
        prepared(FakeClient(None, refusal=FORBIDDEN))


@pytest.mark.parametrize(
    ("pods", "sandboxes", "complaint"),
    [
        ([{}], [], "contains other pods"),
        ([OWNED], [], "contains other pods"),
        ([], [{}], "contains other sandboxes"),
        ([OWNED], [OURS], "holds 1 object of another benchmark"),
        ([OURS], [], "holds 1 object of another benchmark"),
    ],
)
def test_bench_rejects_a_namespace_that_already_contains_pods_or_sandboxes(
    pods: list[Any], sandboxes: list[Any], complaint: str
) -> None:
    with pytest.raises(BenchError, match=complaint):
        prepared(FakeClient(THERE, pods=pods, sandboxes=sandboxes))


def test_bench_accepts_a_namespace_whose_only_pods_are_terminating_and_owned_by_a_controller() -> None:
    assert not prepared(FakeClient(THERE, pods=[OWNED | GOING]))


@pytest.mark.parametrize("failure", [FORBIDDEN, asyncio.CancelledError(), None])
def test_bench_deletes_its_namespace_after_a_failed_setup_only_if_it_created_the_namespace(
    failure: BaseException | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(namespaces, "_TIMEOUT_SECONDS", 0)
    new = FakeClient(None)
    old = FakeClient(THERE)
    for client in (new, old):
        client.answers[ACCOUNT] = [failure]
        with pytest.raises((ApiError, asyncio.CancelledError, ClusterError)):
            prepared(client)

    assert (new.deleted, old.deleted) == ([HERE], [])
