"""Works out what Sandboxes ask of a ResourceQuota, and which warm Pods to preempt for those that exceed it.

The amounts come from the API server's message. The quota itself says which Pods it counts, and what was freed since.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from sandberth.core.nodes.constraints import Requirement
from sandberth.core.quantity import QuantityError, cpu_millicores, whole_bytes
from sandberth.kube.names import EXCEEDS_WHOLE_QUOTA
from sandberth.kube.phrases import lacking_resources, quota_amounts
from sandberth.kube.resources.pods import PodFacts
from sandberth.kube.resources.sandbox import SandboxSpec


class QuotaDemand(NamedTuple):
    """What a Pod needs from quotas. It is equal for Pods that every quota treats alike."""

    priority_class: str
    digest: int


def quota_demand(spec: SandboxSpec) -> QuotaDemand:
    """Return the amounts and scopes by which a quota judges the Pod of a valid Sandbox."""
    pod = spec.pod_template.spec if spec.pod_template else {}
    containers = [*pod.get("containers", ()), *(pod.get("initContainers") or ())]
    amounts = [spec.resources.to_api(), pod.get("resources")]
    amounts += [container.get("resources") for container in containers]
    runtime_class = pod.get("runtimeClassName", spec.runtime_class_name)
    deadline = pod.get("activeDeadlineSeconds", spec.active_deadline_seconds)
    scopes = [runtime_class, deadline is None, pod.get("affinity") is None]
    digest = hash(msgspec.json.encode((amounts, scopes), order="sorted"))
    return QuotaDemand(str(pod.get("priorityClassName") or ""), digest)


def is_already_exceeded(message: str) -> bool:
    """Return whether a quota error shows more usage than the quota allows, as after the quota was lowered."""
    _, free = _parse(message)
    return any(amount < 0 for amount in free.values())


def whole_quota_remark(message: str) -> str:
    """Return words for a quota error whose Pod would not fit even if nothing else used the quota, or "".

    They must go before the error, because a new leader parses its amounts from the end of the Sandbox's condition.
    """
    requested, _, hard = quota_amounts(message)
    try:
        exceeded = [key for key in requested if key in hard and _amount(key, requested[key]) > _amount(key, hard[key])]
    except QuantityError:
        return ""
    if not exceeded:
        return ""
    return f"{EXCEEDS_WHOLE_QUOTA} for {' and '.join(exceeded)}, so request less or have the quota raised"


def counts_finished_pods(message: str) -> bool:
    """Return whether a quota error is about `count/pods`, the only resource that a Pod holds until it is deleted."""
    return "count/pods" in lacking_resources(message)


def has_more_room(quota: Mapping[str, Any], message: str) -> bool:
    """Return whether a ResourceQuota has more left of any resource in its error message than that message shows."""
    _, used_then, hard_then = quota_amounts(message)
    status = quota.get("status") or {}  # Admission goes by the status, which follows the spec after a moment.
    hard = status.get("hard") or {}
    used = status.get("used") or {}
    try:
        return any(key not in hard or _left(key, hard, used) > _left(key, hard_then, used_then) for key in hard_then)
    except QuantityError:
        return False


def _left(key: str, hard: Mapping[str, str], used: Mapping[str, str]) -> int:
    return _amount(key, hard[key]) - _amount(key, used.get(key, "0"))


def counts_warm_pod(quota_spec: Mapping[str, Any], pod: PodFacts) -> bool:
    """Return whether a warm Pod is within all scopes of a ResourceQuota."""
    scopes = _scopes_of(pod)
    if not all(scope in scopes for scope in quota_spec.get("scopes") or ()):
        return False
    selector = quota_spec.get("scopeSelector") or {}
    for expression in selector.get("matchExpressions") or ():
        values = tuple(expression.get("values") or ())
        if not Requirement(expression["scopeName"], expression["operator"], values).holds(scopes):
            return False
    return True


def _scopes_of(pod: PodFacts) -> dict[str, str]:
    """Return the quota scopes of a warm Pod, in the form of labels. Only PriorityClass has a value."""
    # A warm Pod never has activeDeadlineSeconds, so the scope Terminating never applies to it.
    scopes = {"NotTerminating": ""}
    if pod.requests.cpu_millicores or pod.requests.memory_bytes:
        scopes["NotBestEffort"] = ""
    else:
        scopes["BestEffort"] = ""
    if pod.warm is not None and pod.warm.priority_class:
        scopes["PriorityClass"] = pod.warm.priority_class
    if pod.warm is not None and pod.warm.has_cross_namespace_affinity:
        scopes["CrossNamespacePodAffinity"] = ""
    return scopes


def quota_victims(messages: Iterable[str], pods: Sequence[PodFacts]) -> list[PodFacts]:
    """Choose warm Pods to delete so that the Sandboxes with these quota errors fit. Skip those that never would."""
    usages = [_usage(pod) for pod in pods]
    to_free = _amounts_to_free(messages, freeable=sum(usages, Counter()))
    victims = []
    for pod, usage in zip(pods, usages, strict=True):
        if any(usage[name] > 0 for name in to_free):
            victims.append(pod)
            to_free -= usage  # This drops the resources of which enough is freed.
    return victims


def _amounts_to_free(messages: Iterable[str], freeable: Counter[str]) -> Counter[str]:
    """Return how much quota the Sandboxes lack together. Skip each one with which that would exceed `freeable`."""
    requested_by_earlier: Counter[str] = Counter()
    to_free: Counter[str] = Counter()
    for message in messages:
        requested, free = _parse(message)
        lacking = {name: requested_by_earlier[name] + amount - free[name] for name, amount in requested.items()}
        if all(amount <= freeable[name] for name, amount in lacking.items()):
            requested_by_earlier += requested
            to_free |= Counter(lacking)  # This keeps the maximum for each resource.
    return to_free


def _parse(message: str) -> tuple[Counter[str], Counter[str]]:
    """Return the requested and the free amounts in a quota error. Both are empty for other messages."""
    try:
        wanted, used, limit = map(_amounts, quota_amounts(message))
    except QuantityError:
        return Counter(), Counter()
    free = limit.copy()
    free.subtract(used)  # Unlike `-`, this keeps negative amounts.
    return wanted, free


def _amounts(quantities: Mapping[str, str]) -> Counter[str]:
    amounts: Counter[str] = Counter()
    for key, quantity in quantities.items():
        name = key.removeprefix("requests.").removeprefix("count/")
        amounts[name] = _amount(key, quantity)
    return amounts


def _amount(key: str, quantity: str) -> int:
    is_cpu = key in {"cpu", "requests.cpu", "limits.cpu"}
    return cpu_millicores(quantity) if is_cpu else whole_bytes(quantity)


def _usage(pod: PodFacts) -> Counter[str]:
    requests = pod.requests
    limits = pod.warm.limits if pod.warm else requests
    usage = Counter({"pods": 1, **dict(requests.extended)})
    for prefix, amounts in (("", requests), ("limits.", limits)):
        usage[f"{prefix}cpu"] = amounts.cpu_millicores
        usage[f"{prefix}memory"] = amounts.memory_bytes
        usage[f"{prefix}ephemeral-storage"] = amounts.ephemeral_storage_bytes
    return usage
