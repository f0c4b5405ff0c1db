"""Keeps the values from the user's machine, such as API keys, out of Sandboxes and Pods, which a whole team may view.

Such a value has the type `Private`, and so has each text that it is substituted into. A container that only waits gets
its private variables with each command, which needs no permission and suits a warm pool. For a program that Kubernetes
starts, the fields hold them unescaped until `hidden` moves them into a Secret, which is deleted with its Sandbox.
`sandberth run` and the adapters for evaluations use this module. It is no part of the public API.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple, cast

from sandberth.client import AsyncClient, AsyncSandbox, SandberthError, SandboxFields
from sandberth.client.expansion import Escaped, literal
from sandberth.client.slots import Lane
from sandberth.kube.api.client import Client as Connection
from sandberth.kube.api.errors import ApiError
from sandberth.kube.names import API_VERSION, SANDBOX_KIND
from sandberth.kube.phrases import is_quota_error

_WORD_VARIABLE = "SANDBERTH_WORD_"
_ROLE_FILE = "manifests/examples/teams/base/secrets.yaml"


class Private(str):
    """A text with a part from the user's environment, or from a file of variables."""

    __slots__ = ()


class SecretRefusedError(SandberthError):
    """The cluster refuses the Secret that a Sandbox needs."""


class SecretPurpose(NamedTuple):
    """What the error for a refused Secret tells the user."""

    need: str
    """Who needs which value from the user's environment."""
    alternative: str
    """How to do without the Secret."""


def as_private(values: Mapping[str, str]) -> dict[str, str]:
    return {name: Private(value) for name, value in values.items()}


def derived(text: str, *sources: str) -> str:
    """Return a text as private if it was made from a private one that is not empty."""
    return Private(text) if text and has_private(sources) else str.__str__(text)


def has_private(texts: Iterable[str]) -> bool:
    return any(text and isinstance(text, Private) for text in texts)


def escaped(text: str) -> str:
    """Escape a text for a Pod template. A private one stays as it is, because nothing in a Secret is expanded."""
    return text if isinstance(text, Private) else literal(text)


def hidden(fields: SandboxFields, secret_name: str) -> tuple[SandboxFields, dict[str, str]]:
    """Return fields that refer to a Secret in place of their private values, and the content of that Secret.

    Unless that content is empty, the Sandbox starts only with `start_with_secret`. The Secret's name must be random,
    because the Secret of a deleted Sandbox stays until the garbage collector gets to it.
    """
    content: dict[str, str] = {}

    def entry(name: str, value: str) -> dict[str, Any]:
        if not isinstance(value, Private):
            return {"name": name, "value": literal(value)}  # The client escapes `env` only while it is a mapping.
        key = str(len(content))
        content[key] = str.__str__(value)
        return {"name": name, "valueFrom": {"secretKeyRef": {"name": secret_name, "key": key}}}

    def hide(container: Mapping[str, Any]) -> dict[str, Any]:
        result = dict(container)
        variables = _variables_of(container)
        for key in sorted(container.keys() & {"command", "args"}):
            result[key] = list(container[key])
            for index, word in enumerate(result[key]):
                if isinstance(word, Private):
                    name = f"{_WORD_VARIABLE}{len(variables)}"
                    variables[name] = word
                    result[key][index] = Escaped(f"$({name})")
        if has_private(variables.values()):
            result["env"] = [entry(name, value) for name, value in variables.items()]
        return result

    if not _holds_private(fields):  # A Sandbox manifest never does, and can have any form.
        return fields, content
    fields = _plain(_with_containers(fields, hide))
    if content:
        # The Sandbox owns the Secret, so it comes first. But a Pod that overtakes its Secret starts 13 s late, or is
        # refused by a policy that looks the Secret up.
        fields["suspended"] = True
    return fields, content


def _variables_of(container: Mapping[str, Any]) -> dict[str, str]:
    env = container.get("env") or {}
    return dict(env) if isinstance(env, Mapping) else {each["name"]: each["value"] for each in env}


def _holds_private(value: object) -> bool:
    if isinstance(value, dict):
        return any(map(_holds_private, (*value, *value.values())))
    return any(map(_holds_private, value)) if isinstance(value, list) else isinstance(value, Private)


def _with_containers(fields: SandboxFields, change: Callable[[Mapping[str, Any]], dict[str, Any]]) -> SandboxFields:
    if "template" not in fields:
        return cast("SandboxFields", change(fields))
    spec = dict(fields["template"]["spec"])
    for key in ("initContainers", "containers"):
        if key in spec:
            spec[key] = [change(container) for container in spec[key]]
    return cast("SandboxFields", {**fields, "template": {**fields["template"], "spec": spec}})


def _plain(value: Any) -> Any:
    """Turn the private texts that are left, such as the name of an image, into ordinary ones."""
    if isinstance(value, dict):
        return {_plain(key): _plain(each) for key, each in value.items()}
    if isinstance(value, list):
        return [_plain(each) for each in value]
    return str.__str__(value) if isinstance(value, Private) else value


async def start_with_secret(
    client: AsyncClient, sandbox: AsyncSandbox, name: str, content: Mapping[str, str], purpose: SecretPurpose
) -> None:
    """Create the Secret that `hidden` has returned, and let its Sandbox start. Raises SecretRefusedError.

    The Secret has the Sandbox's labels, and is deleted with it.
    """
    owner = {"apiVersion": API_VERSION, "kind": SANDBOX_KIND, "name": sandbox.name, "uid": sandbox.uid}
    labels = sandbox.manifest["metadata"].get("labels", {})
    metadata = {"name": name, "labels": labels, "ownerReferences": [owner]}
    body = {"metadata": metadata, "immutable": True, "stringData": content}

    async def send(connection: Connection) -> None:
        try:
            await connection.post(f"/api/v1/namespaces/{client.namespace}/secrets", body, {})
        except ApiError as error:
            if error.already_exists:
                return  # The name is random, so a try whose response was lost has created it.
            if client.api.outages.is_final(error):  # A starting API server answers 403 to requests that it allows.
                raise SecretRefusedError(_explanation_of(error, purpose)) from error
            raise

    await client.api.send("create", "secrets", client.namespace, send, name=name, lane=Lane.CREATES)
    await sandbox.resume(until=None)


def _explanation_of(refusal: ApiError, purpose: SecretPurpose) -> str:
    cause = refusal.message.strip().rstrip(".")
    problem = f"{purpose.need}, which only a Secret can hide, but the cluster refuses it: {cause}"
    if refusal.lacks_permission:
        return f"{problem}. Ask for the right that {_ROLE_FILE} gives a team's members. {purpose.alternative}"
    if is_quota_error(refusal.message):
        return f"{problem}. Ask for a quota that allows one more Secret for each such Sandbox. {purpose.alternative}"
    return f"{problem}. {purpose.alternative}"
