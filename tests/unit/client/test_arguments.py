"""The Python client reports invalid arguments before it sends any request."""

import re
from datetime import UTC, datetime
from itertools import product

import pytest

from sandberth import AsyncClient, Client, InvalidSandbox, literal
from sandberth.client.fields import SandboxFields, sandbox_body
from sandberth.client.milestones import Snapshot
from tests.support.scripted_server import scripted_server

REQUIRED = {"image": "busybox", "cpu": 1, "memory": "64Mi"}


@pytest.fixture
async def client():
    async with scripted_server() as server, AsyncClient(access=server.access) as client:
        yield client
    assert server.seen == []


def body(**fields):
    return sandbox_body("team", "box", fields, now=datetime.now(UTC))


@pytest.mark.parametrize(
    ("argument", "value"),
    [
        *((argument, object()) for argument in SandboxFields.__annotations__),
        ("image_pull_secrets", "regcred"),
        ("ports", 8080),
        ("env", ["A=b"]),
        ("cpu", True),
        ("template", {"containers": {object()}}),
        ("template", {"containers": [{"command": [b"ls"]}]}),
        ("template", {"hostname": "\udc80"}),
        ("shutdown_time", "2039-01-01T00:00:00Z"),
        ("shutdown_after", float("nan")),
        ("until", "Ready"),
        ("timeout", "10s"),
    ],
)
async def test_error_for_an_invalid_sandbox_argument_names_the_argument(client, argument, value):
    fields = REQUIRED | {argument: value}

    with pytest.raises(InvalidSandbox, match=f"{argument}: must be"):
        await client.sandbox(**fields).__aenter__()


async def test_delete_rejects_an_empty_name_instead_of_deleting_all_sandboxes(client):
    with pytest.raises(ValueError, match="name must not be"):
        await client.delete("")


def test_client_treats_a_sandbox_argument_of_none_as_omitted():
    others_none = dict.fromkeys(SandboxFields.__annotations__) | REQUIRED

    assert body(**others_none) == body(**REQUIRED)


def test_client_converts_sandbox_arguments_to_their_declared_types():
    assert body(ports=["8080"], args=iter("ab")) == body(ports=range(8080, 8081), args=("a", "b"))


@pytest.mark.parametrize(("named", "chosen"), [("agent", "agent"), ("absent", "proxy")])
def test_default_container_follows_the_kubectl_annotation_or_is_the_first_container(named, chosen):
    annotations = {"kubectl.kubernetes.io/default-container": named}
    spec = {"containers": [{"name": "proxy"}, {"name": "agent"}]}

    assert Snapshot(body(template=spec, annotations=annotations)).container == chosen
    assert Snapshot(body(template={"metadata": {"annotations": annotations}, "spec": spec})).container == chosen


@pytest.mark.parametrize("malformed", [[], None, "busybox", 1, [1]], ids=repr)
def test_default_container_is_known_even_if_the_stored_template_is_malformed(malformed):
    def container(**spec):
        return Snapshot({"metadata": {}, "spec": {"podTemplate": {"spec": spec}}}).container

    assert container(containers=malformed) == "sandbox"
    assert container(containers=[{"name": "agent"}], initContainers=malformed) == "agent"


async def test_error_after_a_forgotten_async_with_names_it_and_the_form_for_notebooks(client):
    sandbox = client._wrap(body(**REQUIRED) | {"metadata": {"name": "box", "namespace": "team", "uid": "1"}})

    for manager in (client.open("busybox"), client.sandbox(**REQUIRED), sandbox.process(["ls"]), sandbox.attach()):
        with pytest.raises(AttributeError, match=r"`async with .*notebook.*AsyncExitStack"):
            manager.wait()


async def test_error_after_a_forgotten_with_names_it_and_the_form_for_notebooks():
    async with scripted_server() as server:
        with Client(access=server.access) as client, pytest.raises(AttributeError, match=r"`with .*notebook.*Stack"):
            client.open("busybox").exec(["ls"])


@pytest.mark.parametrize(
    ("text", "escaped"),
    [("pa$$word", "pa$$$$word"), ("$(A)", "$$(A)"), ("$A", "$A"), ("$€ $A", "$$€ $$A"), ("€$ é", "€$ é")],
)
@pytest.mark.parametrize("wrap", [str, literal])
def test_env_command_and_args_are_escaped_once_with_or_without_literal(text, escaped, wrap):
    spec = body(**REQUIRED, env={"A": wrap(text)}, command=[wrap(text)], args=iter([wrap(text)]))["spec"]

    assert (spec["env"][0]["value"], spec["command"], spec["args"]) == (escaped, [escaped], [escaped])


def expanded_by_a_kubelet(text):
    """Expand as a kubelet does that takes the byte after a lone "$" for a character. Every variable is set."""

    def replacement(match):
        following = match[1]
        if following == b"$":
            return b"$"
        if following.startswith(b"(") and following.endswith(b")"):
            return b"value"
        return b"$" + following.decode("latin-1").encode()

    return re.sub(rb"\$(\([^)]*\)|.)", replacement, text.encode(), flags=re.DOTALL).decode(errors="replace")


def test_every_short_text_survives_a_kubelet_once_it_is_escaped():
    texts = ["".join(letters) for letters in product("$()A\n\x80€😀", repeat=4)]

    assert [text for text in texts if expanded_by_a_kubelet(literal(text)) != text] == []


def test_template_and_env_list_are_escaped_only_by_literal():
    env = [{"name": "A", "value": "$(B)"}, {"name": "C", "value": literal("$(B)")}]

    from_list = body(**REQUIRED, env=env)["spec"]
    from_template = body(template={"containers": [{"env": env}]})["spec"]["podTemplate"]["spec"]["containers"][0]

    assert [each["value"] for each in from_list["env"] + from_template["env"]] == ["$(B)", "$$(B)"] * 2
