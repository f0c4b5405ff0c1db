"""Tests that values from the user's machine reach the services, but no Sandbox, Pod or image."""

import json
import re
from datetime import UTC, datetime
from functools import partial
from unittest.mock import AsyncMock

import pytest

from sandberth.client.fields import idle_fields, sandbox_body
from sandberth.client.private import Private, SecretPurpose, SecretRefusedError, hidden, start_with_secret
from sandberth.frameworks.evaluations.compose import compose_plan
from sandberth.frameworks.evaluations.plan import ConfigError, Image
from sandberth.frameworks.evaluations.reserving import as_template
from sandberth.frameworks.inspect_ai.framework import INSPECT
from sandberth.kube.api.errors import ApiError, NotConnected
from tests.support.inspect_fakes import ACCEPTING, Cluster
from tests.support.virtualtime import in_virtual_time
from tests.unit.client.virtual_plane import VirtualPlane

KEY = "made-up-$(A)-key"
WAITING = {"command": "sleep 9"}
EITHER_SETTING = pytest.mark.parametrize("variables", [{}, ACCEPTING], ids=["strict", "accepting"])


def start(cluster, folder, variables=None, **services):
    (folder / "keys.env").write_text(f"KEY='{KEY}'")
    document = {"services": {name: {"image": "a:1", **keys} for name, keys in services.items()}}
    values = {"KEY": Private(KEY), **(variables or {})}
    return cluster.samples.start(partial(compose_plan, INSPECT, document, values, folder=folder), "task", "sample")


SOURCES = pytest.mark.parametrize(
    "keys",
    [
        {"environment": {"KEY": "${KEY}"}},
        {"environment": {"KEY": "${UNSET:-$KEY}"}},
        {"environment": ["KEY=$KEY"]},
        {"environment": ["KEY"]},
        {"env_file": "keys.env"},
    ],
)


@SOURCES
@pytest.mark.parametrize("others", [{}, {"db": {}}], ids=["alone", "template"])
async def test_container_that_only_waits_gets_a_key_with_its_commands_and_needs_no_secret(tmp_path, keys, others):
    cluster = Cluster()

    sample = await start(cluster, tmp_path, default=WAITING | keys, **others)

    assert "made-up" not in json.dumps(cluster.created)
    assert sample.plan.services[0].env == sample.sandbox.exec.call_args.kwargs["env"] == {"KEY": KEY}
    assert cluster.requests == ["create"]


@SOURCES
async def test_program_that_kubernetes_starts_gets_a_key_from_a_secret_of_its_sandbox(tmp_path, keys):
    cluster = Cluster()

    sample = await start(cluster, tmp_path, default=keys)

    (secret,) = cluster.secrets
    (container,) = cluster.created[0]["template"]["spec"]["containers"]
    assert container["env"] == [
        {"name": "KEY", "valueFrom": {"secretKeyRef": {"name": sample.sandbox.name, "key": "0"}}}
    ]
    assert (secret["stringData"], secret["metadata"]["ownerReferences"][0]["uid"]) == ({"0": KEY}, sample.sandbox.uid)


async def test_sandbox_stays_suspended_until_it_has_a_secret_with_its_labels(tmp_path):
    cluster = Cluster()

    await start(cluster, tmp_path, default={"environment": ["KEY"]})

    assert cluster.requests == ["create suspended", "create secrets", "resume"]
    assert cluster.secrets[0]["metadata"]["labels"][INSPECT.task_key] == "task"


async def test_sample_without_keys_needs_only_one_create(tmp_path):
    cluster = Cluster()

    await start(cluster, tmp_path, default=WAITING, db={"environment": {"MODE": "${UNSET:-fast}"}})

    assert cluster.requests == ["create"]


async def test_isolated_sample_with_a_key_has_the_fields_of_one_without_so_that_it_can_start_warm(tmp_path):
    cluster = Cluster()
    isolated = WAITING | {"network_mode": "none"}

    await start(cluster, tmp_path, default=isolated)
    await start(cluster, tmp_path, default=isolated | {"environment": ["KEY"]})

    without_key, with_key = cluster.created
    assert with_key == without_key


async def test_key_in_a_command_is_expanded_from_the_secret(tmp_path):
    cluster = Cluster()

    await start(cluster, tmp_path, default=WAITING, db={"command": ["serve", "--key=$KEY"]})

    db = cluster.created[0]["template"]["spec"]["containers"][1]
    assert db["args"] == ["serve", f"$({db['env'][0]['name']})"]
    assert cluster.secrets[0]["stringData"] == {"0": f"--key={KEY}"}


@pytest.mark.parametrize("reserves_cpu", ["true", "false"])
@pytest.mark.parametrize("others", [{}, {"db": {}}], ids=["alone", "template"])
def test_program_gets_its_texts_as_written_in_every_form_of_sandbox(others, reserves_cpu):
    default = {"environment": {"KEY": "$KEY", "A": "$$(KEY) $$$$5"}, "command": ["$$(A) $$$$"]}
    if others:
        others = {"db": default | {"command": ["$KEY", *default["command"]]}}
    services = {name: {"image": "a:1", **keys} for name, keys in {"default": default, **others}.items()}
    values = {"KEY": Private(KEY), INSPECT.names.reserve_cpu: reserves_cpu}
    plan = compose_plan(INSPECT, {"services": services}, values, {"a:1": Image("a:1", was_looked_up=True)})

    fields, secret = hidden(plan.fields, "box")

    if plan.reserves_cpu:
        fields = as_template(idle_fields(None, fields, keep=False), "default", "box")
    spec = sandbox_body("default", "box", fields, now=datetime.now(UTC))["spec"]
    container = spec["podTemplate"]["spec"]["containers"][-1] if "podTemplate" in spec else spec
    env = {}
    for each in container["env"]:
        key = each.get("valueFrom", {}).get("secretKeyRef", {}).get("key")
        env[each["name"]] = secret[key] if key else expanded(each["value"], env)
    assert (env["KEY"], env["A"]) == (KEY, "$(KEY) $$5")
    assert [expanded(word, env) for word in container["args"]] == [*([KEY] if others else []), "$(A) $$"]


def expanded(text, env):
    """Return what a kubelet makes of a text."""
    return re.sub(r"\$\$|\$\((\w+)\)", lambda found: env.get(found[1], found[0]) if found[1] else "$", text)


@EITHER_SETTING
async def test_key_in_a_probe_is_rejected_without_being_shown(tmp_path, variables):
    default = {"depends_on": {"db": {"condition": "service_healthy"}}}

    with pytest.raises(ConfigError, match="healthcheck has a value from your environment") as raised:
        await start(Cluster(), tmp_path, variables, default=default, db={"healthcheck": {"test": "ping $KEY"}})

    assert not re.search("made-up|ACCEPT", str(raised.value))


@EITHER_SETTING
@pytest.mark.parametrize(
    ("refusal", "advice"),
    [
        (
            ApiError(403, "Forbidden", 'secrets is forbidden: User "a" cannot create resource'),
            r"Ask for .*secrets\.yaml",
        ),
        (ApiError(403, "Forbidden", "exceeded quota: q, requested: secrets=1"), "Ask for a quota"),
        (ApiError(403, "Forbidden", "a policy wants a label"), "If the value is harmless"),
        (ApiError(422, "Invalid", "a policy wants a label"), "If the value is harmless"),
        (ApiError(400, "", "admission webhook denied the request: no label"), "If the value is harmless"),
    ],
)
async def test_refused_secret_fails_the_sample_with_the_refusal_and_its_key_gets_into_no_pod(
    tmp_path, variables, refusal, advice
):
    cluster = Cluster()
    cluster.secret_refusal = refusal

    with pytest.raises(SecretRefusedError, match=f"{refusal.message}. {advice}") as raised:
        await start(cluster, tmp_path, variables, default={"environment": ["KEY"]})

    assert "made-up" not in json.dumps([cluster.created, str(raised.value)])
    assert cluster.requests == ["create suspended", "create secrets"]
    cluster.delete.assert_awaited_once()


@in_virtual_time
async def test_creation_of_a_secret_survives_the_403_of_a_starting_server(monkeypatch):
    down = NotConnected("POST", "secrets", ConnectionRefusedError())
    starting = ApiError(403, "Forbidden", 'secrets is forbidden: User "a" cannot create resource')
    post = AsyncMock(side_effect=[down, starting, {}])
    async with VirtualPlane(monkeypatch).client() as client:
        sandbox = await client.create(image="a:1", cpu=1, memory="1Gi", labels={"task": "a"})
        monkeypatch.setattr(await client.api.connection(), "post", post)
        monkeypatch.setattr(type(sandbox), "resume", AsyncMock())

        await start_with_secret(client, sandbox, "keys", {"0": KEY}, SecretPurpose("", ""))

    assert post.await_count == 3


async def test_secret_whose_first_response_was_lost_counts_as_created(tmp_path):
    cluster = Cluster()
    cluster.secret_refusal = ApiError(409, "AlreadyExists", "it exists")

    await start(cluster, tmp_path, default={"environment": ["KEY"]})

    assert cluster.requests[-1] == "resume"


def build_arguments(folder, args, variables=None):
    (folder / ".env").write_text("IN_FILE=made-up")
    values = {"KEY": Private(KEY), "SAMPLE_METADATA_TAG": "1", **(variables or {})}
    document = {"services": {"default": {"build": {"context": ".", "args": args}}}}
    (build,) = compose_plan(INSPECT, document, values, folder=folder).builds
    return dict(build.args)


@EITHER_SETTING
@pytest.mark.parametrize("args", [{"KEY": "a-${KEY}"}, {"KEY": None}, ["KEY"], ["KEY=${KEY:-a}"], ["KEY=$IN_FILE"]])
def test_build_argument_from_the_environment_is_rejected_without_being_shown(tmp_path, variables, args):
    with pytest.raises(ConfigError, match=r"build\.args takes KEY from your environment.*`KEY: VALUE`") as raised:
        build_arguments(tmp_path, args, variables)

    assert "made-up" not in str(raised.value)


@pytest.mark.parametrize("text", ["1", "${SAMPLE_METADATA_TAG}", "${UNSET:-1}", "${KEY:+1}"])
def test_build_argument_from_the_file_or_from_metadata_is_accepted(tmp_path, text):
    assert build_arguments(tmp_path, {"TAG": text}) == {"TAG": "1"}


@pytest.mark.parametrize("name", ["HTTPS_PROXY", "http_proxy"])
def test_proxy_setting_is_accepted_unless_the_dockerfile_would_record_its_password(tmp_path, name):
    plain = {name: Private("http://proxy.example")}
    with_password = {name: Private("http://me:made-up@proxy.example")}
    (tmp_path / "Dockerfile").write_text("FROM a\nARG OTHER\n")
    assert build_arguments(tmp_path, [name], with_password) == with_password

    (tmp_path / "Dockerfile").write_text(f"FROM a\nARG OTHER \\\n  {name}\n")

    assert build_arguments(tmp_path, [name], plain) == plain
    with pytest.raises(ConfigError, match=f"takes {name} from your environment"):
        build_arguments(tmp_path, [name], with_password)
