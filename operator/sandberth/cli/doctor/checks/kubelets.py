"""Checks the two settings of a kubelet that protect Sandboxes from their own commands, and nodes from Sandboxes."""

import asyncio
from collections.abc import Mapping, Sequence
from http import HTTPStatus
from typing import NamedTuple

from sandberth.cli.doctor.checks.finding import Finding, Severity, ok, some, warning
from sandberth.cli.doctor.checks.installation import Object, condition_of
from sandberth.core.errors import SandberthError
from sandberth.core.nodes.constraints import LINUX, OS_LABEL, Toleration
from sandberth.core.nodes.facts import Taint
from sandberth.core.wording import counted
from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import node_path

_CHECK = "kubelets"
_MAX_NODES = 50
_TIMEOUT_SECONDS = 10
_OOM, _PIDS = "singleProcessOOMKill: true", "podPidsLimit: 4096"
_RISKS = {
    _OOM: "one command that exceeds the memory limit ends its whole Sandbox",
    _PIDS: "a Sandbox may start so many processes that its node stops working",
}
# Nodes with other taints are checked, because a pool of nodes for Sandboxes usually has one.
_SYSTEM_TAINTS = {"node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master", "CriticalAddonsOnly"}
_BY_HAND = "check singleProcessOOMKill and podPidsLimit yourself"


class _Unreadable(NamedTuple):
    why: str
    fix: str = f"repair the node or the API server's way to its kubelet, or {_BY_HAND}"


async def check_kubelets(
    client: Client, nodes: Sequence[Object], tolerations: Sequence[Mapping[str, str]] = ()
) -> list[Finding]:
    """In a large cluster, look at nodes that are evenly spread over the list of names, and so over its node pools."""
    ready = sorted(
        each["metadata"]["name"]
        for each in nodes
        if condition_of(each, "Ready").get("status") == "True"
        and (each["metadata"].get("labels") or {}).get(OS_LABEL, LINUX) == LINUX
        and not _is_for_system_pods(each, tolerations)
    )
    if not ready:
        fix = "check --node-selector and --toleration"
        return [Finding(Severity.SKIPPED, _CHECK, "found no ready node to look at", fix)]
    count = min(len(ready), _MAX_NODES)
    asked = [ready[index * len(ready) // count] for index in range(count)]
    answers = dict(zip(asked, await asyncio.gather(*(_missing(client, name) for name in asked)), strict=True))
    findings = [
        warning(_CHECK, f"on {some(names)}, {risk}", f"set {setting} in the kubelet's configuration; see docs/nodes.md")
        for setting, risk in _RISKS.items()
        if (names := [name for name, found in answers.items() if isinstance(found, set) and setting in found])
    ]
    findings += _skipped({name: found for name, found in answers.items() if isinstance(found, _Unreadable)})
    checked = f"{len(asked)} of {counted(len(ready), 'node')}"
    return findings or [ok(_CHECK, f"processes are limited, and killed one by one for memory, on {checked}")]


def _is_for_system_pods(node: Object, tolerations: Sequence[Mapping[str, str]]) -> bool:
    listed = (node.get("spec") or {}).get("taints") or ()
    taints = [Taint(each["key"], each.get("value") or "", each["effect"]) for each in listed]
    barring = [taint for taint in taints if taint.key in _SYSTEM_TAINTS and taint.effect != "PreferNoSchedule"]
    tolerated = [taint for taint in barring if any(Toleration(**each).tolerates(taint) for each in tolerations)]
    return tolerated != barring


def _skipped(unread: Mapping[str, _Unreadable]) -> list[Finding]:
    """Return one finding for each group of nodes that have the same fix."""
    findings = []
    for fix in dict.fromkeys(each.fix for each in unread.values()):
        names = [name for name, each in unread.items() if each.fix == fix]
        text = f"could not look at the settings of {some(names)}: {unread[names[0]].why}"
        findings.append(Finding(Severity.SKIPPED, _CHECK, text, fix))
    return findings


async def _missing(client: Client, node: str) -> set[str] | _Unreadable:
    """Return the settings that a kubelet lacks, or why they cannot be read."""
    try:
        async with asyncio.timeout(_TIMEOUT_SECONDS):
            config = (await client.get(f"{node_path(node)}/proxy/configz"))["kubeletconfig"]
            missing = set() if (config.get("podPidsLimit") or 0) > 0 else {_PIDS}
            if config.get("singleProcessOOMKill"):
                return missing
            metrics = await client.send("GET", f"{node_path(node)}/proxy/metrics", accept="text/plain")
    except ApiError as error:
        return _refusal(error)
    except SandberthError as error:
        return _Unreadable(str(error))
    except (TimeoutError, KeyError):
        return _Unreadable("its kubelet did not send its configuration")
    # cgroup v1 cannot kill a whole container.
    return missing if b"\nkubelet_cgroup_version 1\n" in metrics else missing | {_OOM}


def _refusal(error: ApiError) -> _Unreadable:
    # Only the API server gives a reason. A kubelet's own 403 is about the API server's rights, not the user's.
    if error.reason == "Forbidden":
        return _Unreadable(str(error), f"run this with get on nodes/proxy, or {_BY_HAND}")
    if error.status in {HTTPStatus.NOT_FOUND, HTTPStatus.METHOD_NOT_ALLOWED} and not error.is_absence:
        return _Unreadable("its kubelet has /configz switched off (enableDebuggingHandlers: false)", _BY_HAND)
    return _Unreadable(str(error))
