import asyncio
from pathlib import Path
from typing import Any, cast

import pytest

from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError
from sandberth.lab.bench.errors import BenchError, TemplateError
from sandberth.lab.bench.parameters import BenchParameters
from sandberth.lab.bench.target import Target, check_accepted, find_targets, load_template
from sandberth.lab.burst.resources import PODS, SANDBOXES

BOX = "apiVersion: example.com/v1\nkind: Box\n"
SERVED: dict[str, Any] = {
    "/apis/sandberth.dev/v1alpha1": {},
    "/apis/example.com/v1": {
        "resources": [
            {"name": "boxes/status", "kind": "Box", "namespaced": True},
            {"name": "boxes", "kind": "Box", "namespaced": True},
            {"name": "racks", "kind": "Rack", "namespaced": False},
        ]
    },
    "/api/v1": {"resources": [{"name": "pods", "kind": "Pod", "namespaced": True}]},
}


class FakeClient:
    """A fake API client that serves API discovery and, if `refusal` is given, raises it for every create."""

    def __init__(self, served: dict[str, Any] | None = None, refusal: ApiError | None = None) -> None:
        self.served = SERVED if served is None else served
        self.refusal = refusal
        self.posted: list[tuple[str, Any, Any]] = []

    async def get(self, path: str) -> Any:
        if path not in self.served:
            raise ApiError(404, "NotFound", "no such thing")
        return self.served[path]

    async def post(self, path: str, body: Any, params: Any) -> None:
        self.posted.append((path, body, params))
        if self.refusal is not None:
            raise self.refusal


def found(parameters: BenchParameters, client: FakeClient | None = None) -> list[Target]:
    return asyncio.run(find_targets(cast("Client", client or FakeClient()), parameters))


def a_file(folder: Path, text: str, name: str = "box.yaml") -> str:
    path = folder / name
    path.write_text(text)
    return str(path)


def test_bench_gives_its_sandboxes_and_plain_pods_the_same_resources_and_node_selector() -> None:
    sandbox, pod = found(BenchParameters(targets=("sandbox", "pod"), memory="1Gi", node_labels={"pool": "x"}))

    spec = sandbox.body("here", "a", "2")["spec"]
    assert (sandbox.resource, sandbox.is_pod) == (SANDBOXES, False)
    assert (spec["resources"], spec["placement"]) == ({"cpu": "2", "memory": "1Gi"}, {"nodeSelector": {"pool": "x"}})
    body = pod.body("here", "a", "2")
    assert (pod.resource, pod.is_pod) == (PODS, True)
    assert body["spec"]["containers"][0]["resources"]["requests"] == {"cpu": "2", "memory": "1Gi"}
    assert body["spec"]["nodeSelector"] == {"pool": "x"}
    assert "nodeName" not in body["spec"]


def test_bench_pods_for_the_sandberth_and_the_default_scheduler_differ_only_in_scheduler_name() -> None:
    targets = found(BenchParameters(targets=("scored-pod", "pod"), no_requests=True))

    scored, plain = (each.body("here", "a", "2")["spec"] for each in targets)
    assert scored.pop("schedulerName") == "sandberth"
    assert scored == plain
    assert plain["containers"][0]["resources"] == {}


def test_bench_sets_name_namespace_and_label_in_the_users_manifest_and_keeps_other_fields(tmp_path: Path) -> None:
    text = (
        BOX + "metadata: {generateName: x-, namespace: there, labels: {a: b}, annotations: {c: d}}\nspec: {size: 1}\n"
    )
    (target,) = found(BenchParameters(targets=(a_file(tmp_path, text),)))

    body = target.body("here", "bench-1", "100m")

    assert (target.name, target.resource.path("here", "x")) == ("box", "/apis/example.com/v1/namespaces/here/boxes/x")
    assert body["spec"] == {"size": 1}
    assert body["metadata"] == {
        "name": "bench-1",
        "namespace": "here",
        "labels": {"a": "b", "app.kubernetes.io/managed-by": "sandberth-bench"},
        "annotations": {"c": "d"},
    }


def test_bench_treats_the_users_manifest_as_a_plain_pod_if_its_kind_is_pod(tmp_path: Path) -> None:
    (target,) = found(BenchParameters(targets=(a_file(tmp_path, "apiVersion: v1\nkind: Pod\n"),)))

    assert target.is_pod


@pytest.mark.parametrize(
    ("text", "field"),
    [
        ("", ""),
        ("[]", ""),
        ("a: [", ""),
        (BOX + "---\n" + BOX, ""),
        ("kind: Box\n", "apiVersion"),
        ("apiVersion: 1\nkind: Box\n", "apiVersion"),
        ("apiVersion: a/b/c\nkind: Box\n", "apiVersion"),
        ("apiVersion: v1\n", "kind"),
        (BOX + "metadata: x\n", "metadata"),
        (BOX + "metadata: {labels: [a]}\n", "metadata.labels"),
        ("apiVersion: v1\nkind: List\nitems: []\n", "items"),
    ],
)
def test_bench_error_for_an_invalid_manifest_names_the_file_and_the_field(
    tmp_path: Path, text: str, field: str
) -> None:
    with pytest.raises(TemplateError) as caught:
        load_template(Path(a_file(tmp_path, text)))

    assert caught.value.field == field
    assert "box.yaml" in str(caught.value)


@pytest.mark.parametrize(
    ("text", "what"),
    [
        ("apiVersion: other.com/v1\nkind: Box\n", "apiVersion: other.com/v1 is not served"),
        ("apiVersion: example.com/v1\nkind: Bag\n", "kind: example.com/v1 has no kind Bag"),
        ("apiVersion: example.com/v1\nkind: Rack\n", "kind: Rack is cluster-scoped"),
    ],
)
def test_bench_rejects_a_manifest_whose_kind_is_cluster_scoped_or_unknown_to_the_api_server(
    tmp_path: Path, text: str, what: str
) -> None:
    with pytest.raises(TemplateError, match=what):
        found(BenchParameters(targets=(a_file(tmp_path, text),)))


def test_bench_of_sandboxes_fails_if_sandberth_is_not_installed() -> None:
    with pytest.raises(BenchError, match="not installed"):
        found(BenchParameters(), FakeClient({}))


def test_bench_refuses_to_compare_two_workloads_with_the_same_name(tmp_path: Path) -> None:
    (tmp_path / "more").mkdir()
    targets = (a_file(tmp_path, BOX), a_file(tmp_path / "more", BOX))

    with pytest.raises(BenchError, match="two targets are called 'box'"):
        found(BenchParameters(targets=targets))


def test_bench_error_for_a_manifest_rejected_in_a_dry_run_names_the_file_and_the_field(tmp_path: Path) -> None:
    (target,) = found(BenchParameters(targets=(a_file(tmp_path, BOX),)))
    details = {"causes": [{"field": "spec.size", "message": "Required value"}]}
    client = FakeClient(refusal=ApiError(422, "Invalid", "long text", details=details))

    with pytest.raises(
        BenchError, match=r"box\.yaml: the API server rejects it \(Invalid\): spec\.size: Required value"
    ):
        asyncio.run(check_accepted(cast("Client", client), target, "here", "1"))
    assert client.posted[0][2] == {"dryRun": "All", "fieldValidation": "Strict"}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (BOX + "metadata: {name: a}", "spec.replicas: set it"),
        (BOX + "spec: {replicas: 1}", "metadata.name: give the Box a name"),
        ("[]", "is not a Kubernetes object"),
    ],
)
def test_bench_error_for_an_invalid_pool_file_names_the_file_and_the_problem(
    tmp_path: Path, text: str, message: str
) -> None:
    with pytest.raises(TemplateError, match=f"pool.yaml: {message}"):
        found(BenchParameters(targets=(a_file(tmp_path, BOX),), pool_file=a_file(tmp_path, text, "pool.yaml")))


def test_bench_applies_the_warm_pool_file_to_workloads_from_a_manifest_but_not_to_built_in_workloads(
    tmp_path: Path,
) -> None:
    text = f"{BOX}metadata: {{name: a}}\n---\n{BOX}metadata: {{name: b}}\nspec: {{replicas: 1}}"

    targets = found(BenchParameters(("sandbox", a_file(tmp_path, BOX)), pool_file=a_file(tmp_path, text, "pool.yaml")))

    assert [[part.name for part in each.pool] for each in targets] == [[], ["a", "b"]]


def test_bench_of_warm_starts_fails_if_the_sandboxpool_crd_is_missing() -> None:
    with pytest.raises(BenchError, match="does not serve SandboxPools"):
        found(BenchParameters(targets=("warm",)))
