"""Reads from a Pod how a container's program ended. No I/O."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from sandberth.client.channels import start_error_code
from sandberth.kube.names import START_ERRORS


@dataclass(frozen=True, slots=True)
class Exit:
    """How a program ended. `reason` and `message` come from the node, such as "OOMKilled"."""

    code: int
    reason: str
    message: str


def exit_of(pod: Mapping[str, Any], container: str) -> Exit | None:
    """Return how a container ended, or None if it has not. A program that cannot start gets code 127 or 126."""
    for status in pod["status"].get("containerStatuses") or ():
        if status["name"] != container:
            continue
        if terminated := status["state"].get("terminated"):
            reason = terminated.get("reason", "")
            message = terminated.get("message", "")
            shell_code = start_error_code(message) if reason in START_ERRORS else None
            return Exit(shell_code or terminated["exitCode"], reason, message)
    return None
