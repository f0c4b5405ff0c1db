"""Tests that `what-if --filename` answers for a Sandbox as admission would store it."""

import asyncio
import json
from types import SimpleNamespace
from typing import Any

import pytest
from typer.testing import CliRunner

from sandberth.cli.commands import build_app
from sandberth.cli.inspection.analysis.clustersnapshot import ClusterSnapshot
from sandberth.kube import names
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import node_path

Object = dict[str, Any]


def a_node_of(team: str) -> Object:
    metadata = {"name": team, "uid": team, "resourceVersion": "5", "labels": {"team": team}}
    allocatable = {"cpu": "8", "memory": "4Gi", "pods": "110"}
    ready = {"type": "Ready", "status": "True"}
    return {"metadata": metadata, "status": {"allocatable": allocatable, "conditions": [ready]}}


class MutatingCluster:
    """A fake API client with the nodes red and blue, whose admission sends each Sandbox to blue."""

    access = SimpleNamespace(namespace="team")

    async def get(self, *_: Any, **__: Any) -> Object:
        return {"metadata": {"name": "empty", "uid": "empty", "resourceVersion": "5"}}

    async def list(self, path: str, *_: Any, **__: Any) -> bytes:
        items = [a_node_of("red"), a_node_of("blue")] if path == node_path() else []
        return json.dumps({"metadata": {"resourceVersion": "9"}, "items": items}).encode()

    async def post(self, _path: str, body: Object, options: Object) -> Object:
        assert options["dryRun"] == "All"
        name = body["metadata"]["name"] or body["metadata"]["generateName"] + "x7k2p"
        if name in {"applied", "exact"}:
            raise ApiError(409, "AlreadyExists", "the name is taken")
        if name.startswith("exact"):
            raise ApiError(422, "Invalid", "a policy rejects this name")
        if name == "forbidden":
            raise ApiError(403, "Forbidden", "the user cannot create Sandboxes")
        metadata = {**body["metadata"], "name": name}
        spec = {**body["spec"], "placement": {"nodeSelector": {"team": "blue"}}}
        return {**body, "metadata": metadata, "spec": spec}


@pytest.fixture(autouse=True)
def mutating_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    def query_snapshot(*arguments: Any, **_: Any) -> Any:
        question = arguments[-1]
        client: Any = MutatingCluster()
        return asyncio.run(question(ClusterSnapshot(client)))

    monkeypatch.setattr("sandberth.cli.inspection.what_if.query_snapshot", query_snapshot)


def nodes_for(name: str) -> set[str]:
    spec = {"image": "python", "resources": {"cpu": "1", "memory": "1Gi"}}
    manifest = {"apiVersion": names.API_VERSION, "kind": "Sandbox", "metadata": {"name": name}, "spec": spec}
    command = "what-if --filename - --count 8 --output name"
    result = CliRunner().invoke(build_app(), command, input=json.dumps(manifest), catch_exceptions=False)
    return set(result.stdout.split())


@pytest.mark.parametrize(
    ("options", "headline"), [("", "64 of 99 fit (cpu 1, "), ("--min-cpu 1", "16 of 99 fit (cpu 1 with 1 reserved, ")]
)
def test_what_if_counts_the_cpu_that_each_sandbox_reserves(options: str, headline: str) -> None:
    result = CliRunner().invoke(build_app(), f"what-if --memory 1Mi --count 99 {options}", catch_exceptions=False)

    assert result.stdout.startswith(headline)


@pytest.mark.parametrize("name", ["new", "applied"])
def test_what_if_follows_the_node_selector_that_admission_adds(name: str) -> None:
    assert nodes_for(name) == {"node/blue"}


@pytest.mark.parametrize("name", ["forbidden", "exact"])
def test_what_if_takes_the_file_as_written_if_no_dry_run_is_allowed(name: str) -> None:
    assert nodes_for(name) == {"node/red", "node/blue"}
