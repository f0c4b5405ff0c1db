"""Reads from a Pod or a Sandbox how a container's program ended. No I/O."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import msgspec

from sandberth.client.channels import start_error_code
from sandberth.client.milestones import Snapshot
from sandberth.kube.names import START_ERRORS
from sandberth.kube.resources.podexits import is_restarted
from sandberth.kube.resources.podmodel import PodSpec


@dataclass(frozen=True, slots=True)
class Exit:
    """How a program ended. `reason` and `message` come from the node, such as "OOMKilled"."""

    code: int
    reason: str
    message: str


def exit_of(pod: Mapping[str, Any], container: str) -> Exit | None:
    """Return a container's final exit, or None before that. A program that cannot start gets code 127 or 126."""
    for status in pod["status"].get("containerStatuses") or ():
        if status["name"] != container:
            continue
        if terminated := status["state"].get("terminated"):
            if _will_run_again(pod, container, terminated["exitCode"]):
                return None
            reason = terminated.get("reason", "")
            message = terminated.get("message", "")
            shell_code = start_error_code(message) if reason in START_ERRORS else None
            return Exit(shell_code or terminated["exitCode"], reason, message)
    return None


def recorded_exit(sandbox: Snapshot) -> Exit | None:
    """Return the exit in a Sandbox's final status, or None if it has none that is surely its default container's."""
    code = sandbox.status.exit_code
    if code is None:
        return None
    template = sandbox.spec.get("podTemplate")
    if template is not None:
        names = [each["name"] for each in template["spec"]["containers"]]
        may_be_of_another = code != 0 and len(names) > 1
        if may_be_of_another or sandbox.container not in names:
            return None
    if sandbox.status.oom_killed:
        return Exit(code, "OOMKilled", "")
    return Exit(code, "Error" if code else "Completed", "")


def _will_run_again(pod: Mapping[str, Any], container: str, exit_code: int) -> bool:
    if pod["status"].get("phase") in {"Succeeded", "Failed"}:
        return False
    spec = msgspec.convert(pod["spec"], PodSpec)
    return any(is_restarted(each, spec.restart_policy, exit_code) for each in spec.containers if each.name == container)
