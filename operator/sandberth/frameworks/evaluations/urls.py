"""Finds the servers that a sample's variables name, and asks the gateway whether it serves them.

A list has no ports, and under Docker it also reaches private addresses. So a model or a judge can be listed and still
be out of reach. The agent or the verifier would then fail as if the answer were wrong.
"""

import os
import re
from collections.abc import Collection, Iterator, Mapping
from typing import NamedTuple
from urllib.parse import urlsplit

from sandberth.client import AsyncSandbox, ExecTimeout, SandboxFields
from sandberth.frameworks.evaluations.hostlists import is_local
from sandberth.kube.hostnames import is_listed

_SERVER_VARIABLE = re.compile(r"(?!NO_PROXY$).*_(URL|BASE|ENDPOINT|HOST|PROXY)", re.IGNORECASE)
_USUAL_PORTS = {"http": 80, "https": 443, "ws": 80, "wss": 443}
_ADDRESS = re.compile(r"[\d.]+|.*:.*")
_ASK_SECONDS = 20.0  # The gateway does not listen on other ports than its own, so those time out.
_CANNOT_START = (126, 127)
# The gateway answers this request itself, and sends the server nothing. The script needs no program besides bash.
_ASK = r"""
while read -ra words; do [[ ${words[0]} == 127.* && " ${words[*]} " == *" $1 "* ]] && exit 0; done </etc/hosts
exec 3<>"/dev/tcp/$1/$2" || exit 1
printf 'OPTIONS / HTTP/1.0\r\nHost: %s\r\nMax-Forwards: 0\r\n\r\n' "$1" >&3
read -r _ status _ <&3 && [[ $status == 204 ]]
"""


class Server(NamedTuple):
    host: str
    port: int


def container_variables(fields: SandboxFields) -> list[tuple[str, str]]:
    """Return the variables that a Sandbox's containers start with."""
    spec = (fields.get("template") or {}).get("spec", {})
    containers = [fields, *spec.get("initContainers", ()), *spec.get("containers", ())]
    variables: list[tuple[str, str]] = []
    for env in (each.get("env") or {} for each in containers):
        pairs = env.items() if isinstance(env, Mapping) else ((each["name"], each.get("value")) for each in env)
        variables += [(name, value) for name, value in pairs if isinstance(value, str)]
    return variables


def harness_variables() -> list[tuple[str, str]]:
    """Return this process's variables that may name a model, unlike its proxy or the URL of its database."""
    return [
        (name, value)
        for name, value in os.environ.items()
        if not name.upper().endswith("_PROXY") and ("://" not in value or value.startswith(tuple(_USUAL_PORTS)))
    ]


def listed_servers(variables: Collection[tuple[str, str]], hosts: Collection[str]) -> Iterator[tuple[str, Server]]:
    """Yield each variable that names a server which the list allows, together with that server."""
    for name, value in variables:
        server = _server_in(value) if _SERVER_VARIABLE.fullmatch(name) else None
        if server and is_listed(server.host, hosts) and not is_local(server.host):
            yield name, server


def _server_in(text: str) -> Server | None:
    try:
        url = urlsplit(text if "://" in text else f"//{text}")
        port = url.port or _USUAL_PORTS.get(url.scheme)
    except ValueError:
        return None
    return Server(url.hostname.removesuffix("."), port) if url.hostname and port else None


async def is_served(sandbox: AsyncSandbox, container: str | None, server: Server) -> bool | None:
    """Return whether the gateway serves a server, or it is the Sandbox's own. None means that bash is missing."""
    if _ADDRESS.fullmatch(server.host):
        return False
    command = ["bash", "-c", _ASK, "bash", server.host, str(server.port)]
    try:
        done = await sandbox.exec(command, container=container, timeout=_ASK_SECONDS, resumable=True)
    except ExecTimeout:
        return False
    return None if done.exit_code in _CANNOT_START else done.exit_code == 0
