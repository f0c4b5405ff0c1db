"""Tests how the Python client builds a Sandbox manifest from keyword arguments."""

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from sandberth.client.errors import InvalidSandbox
from sandberth.client.fields import MAX_PATH_LENGTH, SandboxFields, generate_name, sandbox_body
from sandberth.kube.resources.sandbox import Sandbox, SandboxSpec

NOW = datetime(2030, 1, 2, 3, 4, 5, tzinfo=UTC)
EVERYTHING: SandboxFields = {
    "image": "busybox",
    "command": ("sleep", "1"),
    "args": ["x"],
    "env": {"A": "b"},
    "ports": [80, {"containerPort": 53, "protocol": "UDP"}],
    "image_pull_secrets": ["pull"],
    "service_account_name": "robot",
    "image_pull_policy": "Never",
    "active_deadline_seconds": 60,
    "runtime_class_name": "gvisor",
    "cpu": 0.5,
    "min_cpu": "100m",
    "memory": "1Gi",
    "memory_limit": "4Gi",
    "ephemeral_storage": "2Gi",
    "extended": {"nvidia.com/gpu": 1},
    "node_selector": {"disk": "ssd"},
    "preferred_node": "n1",
    "architecture": "arm64",
    "tolerations": [{"key": "dedicated", "operator": "Exists"}],
    "shutdown_after": timedelta(minutes=1),
    "ttl_seconds_after_finished": 0,
    "start_deadline_seconds": 60,
    "recovery": "Never",
    "stdin": True,
    "tty": True,
    "suspended": True,
    "shutdown_policy": "Delete",
    "run_as": "NonRoot",
    "allow_privilege_escalation": True,
    "network": "Hosts",
    "allowed_hosts": ["pypi.org"],
    "labels": {"l": "1"},
    "annotations": {"a": "1"},
}


def body_of(**fields: Any) -> dict[str, Any]:
    given: Any = {"image": "busybox", "cpu": 1, "memory": "1Gi"} | fields
    return sandbox_body("lab", "box", given, now=NOW)


def test_every_sandbox_spec_field_can_be_set_by_a_keyword_argument() -> None:
    body = sandbox_body("lab", "box", EVERYTHING, now=NOW)

    spec = Sandbox.from_object(body).spec
    unset = {name for name in SandboxSpec.model_fields if name not in spec.model_fields_set}
    assert unset == {"pod_template"}, "add a new field's argument to EVERYTHING, and its annotation below"
    for part in (spec.resources, spec.placement, spec.lifetime):
        assert part.model_fields_set == type(part).model_fields.keys()
    assert spec.lifetime.shutdown_time == NOW + timedelta(minutes=1)
    assert (spec.resources.cpu, spec.env[0].value, spec.ports[1].protocol) == ("0.500", "b", "UDP")
    words = (
        "network",
        "allowed-hosts",
        "min-cpu",
        "memory-limit",
        "image-pull-policy",
        "active-deadline",
        "runtime-class",
        "allow-privilege-escalation",
        "tolerations",
    )
    annotations = {"a": "1"} | {f"sandberth.dev/requires-{word}-field": "true" for word in words}
    assert body["metadata"] == {"name": "box", "namespace": "lab", "labels": {"l": "1"}, "annotations": annotations}


def test_client_leaves_fields_that_the_caller_omits_out_of_the_sandbox_spec() -> None:
    assert body_of()["spec"] == {"image": "busybox", "resources": {"cpu": 1, "memory": "1Gi"}}


@pytest.mark.parametrize("template", [{"containers": [{"name": "a"}]}, {"spec": {"containers": [{"name": "a"}]}}])
def test_client_accepts_a_pod_spec_or_a_whole_pod_template_as_the_template_of_a_new_sandbox(
    template: dict[str, Any],
) -> None:
    body = sandbox_body("lab", "box", {"template": template}, now=NOW)

    assert body["spec"] == {"podTemplate": {"spec": {"containers": [{"name": "a"}]}}}


def test_client_passes_an_env_entry_with_a_secret_key_ref_into_the_sandbox_spec_unchanged() -> None:
    source = {"name": "KEY", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}}

    assert body_of(env=[source])["spec"]["env"] == [source]


def test_client_sends_the_shutdown_time_of_a_sandbox_in_utc() -> None:
    end = datetime.fromisoformat("2030-01-01T02:00:00+02:00")

    assert body_of(shutdown_time=end)["spec"]["lifetime"] == {"shutdownTime": "2030-01-01T00:00:00Z"}


@pytest.mark.parametrize(
    ("fields", "field"),
    [
        ({"command": "sleep 1"}, "spec.command"),
        ({"shutdown_time": NOW.replace(tzinfo=None)}, "shutdown_time"),
        ({"shutdown_time": NOW, "shutdown_after": 1}, "shutdown_time"),
    ],
)
def test_error_for_an_invalid_command_or_shutdown_time_names_the_field(fields: dict[str, Any], field: str) -> None:
    with pytest.raises(InvalidSandbox) as raised:
        body_of(**fields)

    assert list(raised.value.fields) == [field]


@pytest.mark.parametrize(
    ("argument", "advice"),
    [("args", "must be a list of words, not one string"), ("shutdown_time", "must be a datetime")],
)
def test_error_for_a_string_mentions_one_string_only_where_a_list_is_expected(argument: str, advice: str) -> None:
    with pytest.raises(InvalidSandbox, match=f"{advice}$"):
        body_of(**{argument: "soon"})


def test_client_error_for_a_misspelt_sandbox_keyword_argument_lists_the_valid_fields() -> None:
    with pytest.raises(TypeError, match=r"imagee is not a field of a Sandbox; the fields are .*image, "):
        body_of(imagee="x")


def test_sandbox_name_too_long_for_the_kubelet_is_rejected() -> None:
    longest = MAX_PATH_LENGTH - len("lab")
    sandbox_body("lab", "x" * longest, {}, now=NOW)

    with pytest.raises(InvalidSandbox, match=f"the limit is {longest}"):
        sandbox_body("lab", "x" * (longest + 1), {}, now=NOW)


def test_generated_sandbox_names_are_unique_and_keep_the_prefix() -> None:
    assert len({generate_name("box") for _ in range(1000)}) == 1000
    assert generate_name("box").startswith("box-")


@pytest.mark.parametrize(
    ("given", "sent"),
    [
        ("2 GB", "2Gi"),
        ("2g", "2Gi"),
        ("512m", "512Mi"),
        ("512MB", "512Mi"),
        (" 1.5 gib ", "1.5Gi"),
        *((same, same) for same in ("512M", "500000k", "1288490188800m", "1e9", "1Gi", 2**30, "lots")),
    ],
)
def test_client_converts_informal_sizes_like_2_gb_and_sends_kubernetes_quantities_unchanged(given, sent) -> None:
    resources = body_of(cpu="500m", memory=given, ephemeral_storage=given)["spec"]["resources"]

    assert resources == {"cpu": "500m", "memory": sent, "ephemeralStorage": sent}
