"""Tests that values from the user's machine reach the services, but neither a Sandbox nor its Pod."""

import json
import re
from datetime import UTC, datetime
from functools import partial
from unittest.mock import AsyncMock

import pytest

from sandberth.client import Forbidden
from sandberth.client.fields import idle_fields, sandbox_body
from sandberth.frameworks.evaluations.compose import compose_plan
from sandberth.frameworks.evaluations.plan import ConfigError, Image
from sandberth.frameworks.evaluations.private import Private, hidden, revealed
from sandberth.frameworks.evaluations.reserving import as_template
from sandberth.frameworks.evaluations.starting import StartError
from sandberth.frameworks.inspect_ai.framework import INSPECT
from sandberth.kube.api.errors import ApiError
from tests.support.inspect_fakes import ACCEPTING, Cluster

KEY = "made-up-$(A)-key"
WAITING = {"command": "sleep 9"}


def start(cluster, folder, variables=None, **services):
    (folder / "keys.env").write_text(f"KEY='{KEY}'")
    document = {"services": {name: {"image": "a:1", **keys} for name, keys in services.items()}}
    values = {"KEY": Private(KEY), **(variables or {})}
    return cluster.samples.start(partial(compose_plan, INSPECT, document, values, folder=folder), "task", "sample")


async def secret_of(cluster):
    connection = AsyncMock()
    await cluster.api.send.call_args.args[3](connection)
    return connection.post.call_args.args[1]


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
    cluster.api.send.assert_not_called()


@SOURCES
async def test_program_that_kubernetes_starts_gets_a_key_from_a_secret_of_its_sandbox(tmp_path, keys):
    cluster = Cluster()

    sample = await start(cluster, tmp_path, default=keys)

    secret = await secret_of(cluster)
    (container,) = cluster.created[0]["template"]["spec"]["containers"]
    assert container["env"] == [
        {"name": "KEY", "valueFrom": {"secretKeyRef": {"name": sample.sandbox.name, "key": "0"}}}
    ]
    assert (secret["stringData"], secret["metadata"]["ownerReferences"][0]["uid"]) == ({"0": KEY}, sample.sandbox.uid)


async def test_key_in_a_command_is_expanded_from_the_secret(tmp_path):
    cluster = Cluster()

    await start(cluster, tmp_path, default=WAITING, db={"command": ["serve", "--key=$KEY"]})

    db = cluster.created[0]["template"]["spec"]["containers"][1]
    assert db["args"] == ["serve", f"$({db['env'][0]['name']})"]
    assert (await secret_of(cluster))["stringData"] == {"0": f"--key={KEY}"}


@pytest.mark.parametrize("may_create_secret", [True, False])
@pytest.mark.parametrize("reserves_cpu", ["true", "false"])
@pytest.mark.parametrize("others", [{}, {"db": {}}], ids=["alone", "template"])
def test_program_gets_its_texts_as_written_in_every_form_of_sandbox(others, reserves_cpu, may_create_secret):
    default = {"environment": {"KEY": "$KEY", "A": "$$(KEY) $$$$5"}, "command": ["$$(A) $$$$"]}
    if others:
        others = {"db": default | {"command": ["$KEY", *default["command"]]}}
    services = {name: {"image": "a:1", **keys} for name, keys in {"default": default, **others}.items()}
    values = {"KEY": Private(KEY), INSPECT.names.reserve_cpu: reserves_cpu}
    plan = compose_plan(INSPECT, {"services": services}, values, {"a:1": Image("a:1", was_looked_up=True)})

    fields, secret = hidden(plan.fields, "box") if may_create_secret else (revealed(plan.fields), {})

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


async def test_key_in_a_probe_is_rejected_without_being_shown(tmp_path):
    default = {"depends_on": {"db": {"condition": "service_healthy"}}}

    with pytest.raises(ConfigError, match="healthcheck has a value from your environment") as raised:
        await start(Cluster(), tmp_path, default=default, db={"healthcheck": {"test": "ping $KEY"}})

    assert "made-up" not in str(raised.value)


@pytest.mark.parametrize(
    ("refusal", "advice"),
    [
        ("no", r"secrets\.yaml"),
        ("exceeded quota: q, requested: secrets=1, used: secrets=2, limited: secrets=2", "Ask for a quota"),
    ],
    ids=["no Role", "full quota"],
)
async def test_user_who_may_not_create_secrets_reveals_a_key_only_by_accepting_that(tmp_path, refusal, advice):
    cluster = Cluster()
    cluster.api.send.side_effect = Forbidden(ApiError(403, "Forbidden", refusal), "create", "secrets", "default")
    with pytest.raises(StartError, match=f"{advice}.*ACCEPT_DIFFERENCES"):
        await start(cluster, tmp_path, default={"environment": ["KEY"]})
    assert "made-up" not in json.dumps(cluster.created)

    sample = await start(cluster, tmp_path, ACCEPTING, default={"environment": ["KEY"]})

    (container,) = cluster.created[-1]["template"]["spec"]["containers"]
    assert container["env"] == [{"name": "KEY", "value": "made-up-$$(A)-key"}]
    assert "whoever may view Pods" in sample.plan.warnings[-1]
