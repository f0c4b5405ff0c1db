"""Checks the two settings of a kubelet that protect Sandboxes from their own commands, and nodes from Sandboxes."""

import asyncio
from collections.abc import Sequence

from sandberth.cli.doctor.checks.finding import Finding, Severity, ok, some, warning
from sandberth.cli.doctor.checks.installation import Object, condition_of
from sandberth.core.errors import SandberthError
from sandberth.core.nodes.constraints import LINUX, OS_LABEL
from sandberth.core.wording import counted
from sandberth.kube.api.client import Client
from sandberth.kube.api.paths import node_path

_CHECK = "kubelets"
_MOST_NODES = 50
_TIMEOUT_SECONDS = 10
_OOM, _PIDS = "singleProcessOOMKill: true", "podPidsLimit: 4096"
_RISKS = {
    _OOM: "one command that exceeds the memory limit ends its whole Sandbox",
    _PIDS: "a Sandbox may start so many processes that its node stops working",
}


async def check_kubelets(client: Client, nodes: Sequence[Object]) -> list[Finding]:
    """In a large cluster, look at nodes that are evenly spread over the list of names, and so over its node pools."""
    ready = sorted(
        each["metadata"]["name"]
        for each in nodes
        if condition_of(each, "Ready").get("status") == "True"
        and (each["metadata"].get("labels") or {}).get(OS_LABEL, LINUX) == LINUX
    )
    if not ready:
        return [Finding(Severity.SKIPPED, _CHECK, "found no ready node to look at", "check --node-selector")]
    asked = ready[:: 1 + len(ready) // _MOST_NODES]
    answers = dict(zip(asked, await asyncio.gather(*(_missing(client, name) for name in asked)), strict=True))
    findings = [
        warning(_CHECK, f"on {some(names)}, {risk}", f"set {setting} in the kubelet's configuration; see docs/nodes.md")
        for setting, risk in _RISKS.items()
        if (names := [name for name, found in answers.items() if isinstance(found, set) and setting in found])
    ]
    if unread := [name for name, found in answers.items() if isinstance(found, str)]:
        text = f"could not look at the settings of {some(unread)}: {answers[unread[0]]}"
        fix = "run this with get on nodes/proxy, or check singleProcessOOMKill and podPidsLimit yourself"
        findings.append(Finding(Severity.SKIPPED, _CHECK, text, fix))
    checked = f"{len(asked)} of {counted(len(ready), 'node')}"
    return findings or [ok(_CHECK, f"processes are limited, and killed one by one for memory, on {checked}")]


async def _missing(client: Client, node: str) -> set[str] | str:
    """Return the settings that a kubelet lacks, or why they cannot be read."""
    try:
        async with asyncio.timeout(_TIMEOUT_SECONDS):
            config = (await client.get(f"{node_path(node)}/proxy/configz"))["kubeletconfig"]
            missing = set() if (config.get("podPidsLimit") or 0) > 0 else {_PIDS}
            if config.get("singleProcessOOMKill"):
                return missing
            metrics = await client.send("GET", f"{node_path(node)}/proxy/metrics", accept="text/plain")
    except SandberthError as error:
        return str(error)
    except (TimeoutError, KeyError):
        return "its kubelet did not send its configuration"
    # cgroup v1 cannot kill a whole container.
    return missing if b"\nkubelet_cgroup_version 1\n" in metrics else missing | {_OOM}
