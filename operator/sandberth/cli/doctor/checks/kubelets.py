"""Checks the settings of a kubelet that protect Sandboxes from their own commands, and nodes from Sandboxes."""

import asyncio
import re
from collections.abc import Mapping, Sequence
from http import HTTPStatus
from typing import Any, NamedTuple

from sandberth.cli.common.conditions import condition_of
from sandberth.cli.doctor.checks.finding import Finding, Severity, ok, some
from sandberth.cli.doctor.checks.installation import Object
from sandberth.core.errors import SandberthError
from sandberth.core.nodes.constraints import LINUX, OS_LABEL, PodToleration
from sandberth.core.nodes.facts import Taint
from sandberth.core.wording import counted
from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import node_path

_CHECK = "kubelets"
_MAX_NODES = 50
_TIMEOUT_SECONDS = 10


class _Remark(NamedTuple):
    severity: Severity
    text: str
    fix: str = ""


def _risk(text: str, setting: str) -> _Remark:
    return _Remark(Severity.WARNING, text, f"set {setting} in the kubelet's configuration; see docs/nodes.md")


_KILLS_ALL = _risk("one command that exceeds the memory limit ends its whole Sandbox", "singleProcessOOMKill: true")
_UNLIMITED_PIDS = _risk("a Sandbox may start so many processes that its node stops working", "podPidsLimit: 4096")
_UNPROTECTED = _risk(
    "overcommitted Sandboxes can take the system's memory, as there is neither an eviction threshold nor a reservation",
    "memory under kubeReserved or systemReserved",
)
_UNRESERVED = _risk(
    "the memory ceiling takes the system's memory for free, as none is reserved",
    "memory under kubeReserved or systemReserved",
)
_EVICTS = _Remark(
    Severity.OK, "a whole Sandbox is evicted if overcommitted memory runs short; docs/nodes.md has an alternative"
)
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
    answers = dict(zip(asked, await asyncio.gather(*(_remarks_on(client, name) for name in asked)), strict=True))
    findings = _findings(answers, _KILLS_ALL, _UNLIMITED_PIDS, _UNPROTECTED, _UNRESERVED)
    findings += _skipped({name: found for name, found in answers.items() if isinstance(found, _Unreadable)})
    if not findings:
        checked = f"{len(asked)} of {counted(len(ready), 'node')}"
        findings.append(ok(_CHECK, f"processes are limited, and killed one by one for memory, on {checked}"))
    return findings + _findings(answers, _EVICTS)


def _findings(answers: Mapping[str, set[_Remark] | _Unreadable], *remarks: _Remark) -> list[Finding]:
    findings = []
    for remark in remarks:
        names = [name for name, found in answers.items() if isinstance(found, set) and remark in found]
        if names:
            findings.append(Finding(remark.severity, _CHECK, f"on {some(names)}, {remark.text}", remark.fix))
    return findings


def _is_for_system_pods(node: Object, tolerations: Sequence[Mapping[str, str]]) -> bool:
    """Return whether it has such a taint that is not tolerated. Other taints are usual on nodes for Sandboxes."""
    listed = (node.get("spec") or {}).get("taints") or ()
    taints = [Taint(each["key"], each.get("value") or "", each["effect"]) for each in listed]
    barring = [taint for taint in taints if taint.is_for_system_pods and taint.effect != "PreferNoSchedule"]
    tolerated = [taint for taint in barring if any(PodToleration(**each).tolerates(taint) for each in tolerations)]
    return tolerated != barring


def _skipped(unread: Mapping[str, _Unreadable]) -> list[Finding]:
    """Return one finding for each group of nodes that have the same fix."""
    findings = []
    for fix in dict.fromkeys(each.fix for each in unread.values()):
        names = [name for name, each in unread.items() if each.fix == fix]
        text = f"could not look at the settings of {some(names)}: {unread[names[0]].why}"
        findings.append(Finding(Severity.SKIPPED, _CHECK, text, fix))
    return findings


async def _remarks_on(client: Client, node: str) -> set[_Remark] | _Unreadable:
    """Return what there is to say about a kubelet's settings, or why they cannot be read."""
    try:
        async with asyncio.timeout(_TIMEOUT_SECONDS):
            config = (await client.get(f"{node_path(node)}/proxy/configz"))["kubeletconfig"]
            remarks = _memory_remarks(config)
            if (config.get("podPidsLimit") or 0) <= 0:
                remarks.add(_UNLIMITED_PIDS)
            if config.get("singleProcessOOMKill"):
                return remarks
            metrics = await client.send("GET", f"{node_path(node)}/proxy/metrics", accept="text/plain")
    except ApiError as error:
        return _refusal(error)
    except SandberthError as error:
        return _Unreadable(str(error))
    except TimeoutError, KeyError:
        return _Unreadable("its kubelet did not send its configuration")
    # cgroup v1 cannot kill a whole container.
    return remarks if b"\nkubelet_cgroup_version 1\n" in metrics else remarks | {_KILLS_ALL}


def _memory_remarks(config: Mapping[str, Any]) -> set[_Remark]:
    thresholds = [(config.get(key) or {}).get("memory.available") for key in ("evictionHard", "evictionSoft")]
    reservations = [(config.get(key) or {}).get("memory") for key in ("kubeReserved", "systemReserved")]
    has_reservation = any(map(_is_above_zero, reservations))
    # The kubelet takes 100% for off too.
    if any(_is_above_zero(each) and each != "100%" for each in thresholds):
        return {_EVICTS} if has_reservation else {_EVICTS, _UNRESERVED}
    limits_pods = "pods" in config.get("enforceNodeAllocatable", ["pods"])
    return set() if limits_pods and has_reservation else {_UNPROTECTED}


def _is_above_zero(amount: str | None) -> bool:
    return re.match(r"[0.]*[1-9]", amount or "") is not None


def _refusal(error: ApiError) -> _Unreadable:
    # Only the API server gives a reason. A kubelet's own 403 is about the API server's rights, not the user's.
    if error.reason == "Forbidden":
        return _Unreadable(
            str(error), f"run this with get on nodes/proxy, which also allows commands in any Pod, or {_BY_HAND}"
        )
    if error.status in {HTTPStatus.NOT_FOUND, HTTPStatus.METHOD_NOT_ALLOWED} and not error.is_absence:
        return _Unreadable("its kubelet has /configz switched off (enableDebuggingHandlers: false)", _BY_HAND)
    return _Unreadable(str(error))
