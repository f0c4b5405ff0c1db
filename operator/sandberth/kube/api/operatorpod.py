"""Finds the leader Pod of the operator or the scheduler, and its settings, for CLI commands."""

from collections.abc import Iterable, Mapping
from itertools import pairwise
from typing import Any

from sandberth.core.errors import SandberthError
from sandberth.kube import names

Object = Mapping[str, Any]

# The Deployment and the Lease of the operator share one name, as do those of the scheduler.
OBJECT_NAMES = {"operator": names.OPERATOR_LEASE, "scheduler": names.SCHEDULER_SERVICE_ACCOUNT}
PAGE_OPTION = "--dashboard-port"
PAGE_VARIABLE = "SANDBERTH_DASHBOARD_PORT"
_MAX_HOST_NAME_LENGTH = 63  # A Pod's host name is truncated to this length, although its name may be longer.


class NoOperatorPod(SandberthError):  # noqa: N818 - The name describes a result, not a fault.
    """No operator Pod is available."""


def selector_of(program: str) -> str:
    """Return the label selector for the Pods of "operator" or "scheduler"."""
    return f"app.kubernetes.io/name={OBJECT_NAMES[program]}"


def scheduler_inspector_hint(namespace: str) -> str:
    """Return how to get permission to read the scheduler's Lease and decisions."""
    return (
        f"have an administrator bind the Role sandberth-scheduler-inspector in {namespace} to you, "
        "which shows Sandberth's Pods and the scheduler's decisions for all teams"
    )


def leading_pod(pods: Iterable[Object], lease: Object | None, program: str = "operator") -> Object:
    """Return the Pod that holds the Lease. Without a holder, leader election may be off, so return any ready Pod.

    Raises NoOperatorPod.
    """
    live = [pod for pod in pods if "deletionTimestamp" not in pod["metadata"]]
    holder = ((lease or {}).get("spec") or {}).get("holderIdentity") or ""
    host = holder.rpartition("_")[0]
    if host:
        found = next((pod for pod in live if pod["metadata"]["name"][:_MAX_HOST_NAME_LENGTH] == host), None)
    else:
        found = next(filter(_is_ready, live), None)
    if found is not None:
        return found
    if not live:
        raise NoOperatorPod(f"no Pod with the label {selector_of(program)}")
    if host:
        raise NoOperatorPod(
            f"the Lease {OBJECT_NAMES[program]} is held by {host}, which is not one of the {program}'s Pods"
        )
    raise NoOperatorPod(f"none of the {program}'s Pods is ready")


def page_port(pod: Object) -> int:
    """Return the dashboard port of a Pod, or 0 if the dashboard is disabled."""
    text = setting_of(pod["spec"], PAGE_OPTION, PAGE_VARIABLE)
    return int(text) if text.isdecimal() else 0


def setting_of(pod_spec: Object, option: str, variable: str) -> str:
    """Return an option of the container that runs `sandberth operator` or `sandberth scores`, or "" if it is unset."""
    for container in pod_spec["containers"]:
        words = [*(container.get("command") or ()), *(container.get("args") or ())]
        if "operator" in words or "scores" in words:
            variables = {each["name"]: each.get("value", "") for each in container.get("env") or ()}
            return option_value(words, option) or str(variables.get(variable, ""))
    return ""


def option_value(words: list[str], option: str) -> str:
    for word, following in pairwise([*words, ""]):
        if word == option:
            return following
        if word.startswith(f"{option}="):
            return word.partition("=")[2]
    return ""


def _is_ready(pod: Object) -> bool:
    conditions = (pod.get("status") or {}).get("conditions") or ()
    return any(each["type"] == "Ready" and each["status"] == "True" for each in conditions)
