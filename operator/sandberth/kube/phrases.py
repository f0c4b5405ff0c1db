"""Reads the messages of the API server, kube-scheduler and the kubelet, where no reason or field says the same.

Kubernetes may reword them in any release, and the operator and its clients must agree on what they mean. So other
modules ask here instead of searching a message themselves. Each function also accepts a Sandbox's condition that quotes
such a message. `api/errors.py` reads the words that decide whether a request may be repeated.
"""

import re
from typing import NamedTuple

_EXCEEDED_QUOTA = "exceeded quota"
_QUOTA_NAME = re.compile(rf"{_EXCEEDED_QUOTA}: ([a-z0-9][-a-z0-9.]*), requested: ")
_QUOTA_AMOUNTS = re.compile(r"requested: (\S+), used: (\S+), limited: (\S+)")
_INSUFFICIENT = re.compile(r"\d Insufficient ([-\w./]*\w)")
_TOO_MANY_PODS = re.compile(r"\d Too many pods")


# --- admission ---


class QuotaAmounts(NamedTuple):
    """The quantities in a quota error, by the quota's names for them, such as `requests.cpu`."""

    requested: dict[str, str]
    used: dict[str, str]
    hard: dict[str, str]


def is_quota_error(message: str) -> bool:
    """Return whether the API server has rejected an object because it exceeds a quota."""
    return _EXCEEDED_QUOTA in message


def lacks_covering_quota(message: str) -> bool:
    """Return whether a Pod uses something that the cluster allows only in namespaces with a quota for it."""
    return "insufficient quota" in message


def is_quota_uncounted(message: str) -> bool:
    """Return whether a quota rejects everything for now, because its controller has yet to count the objects."""
    return "status unknown for quota" in message


def without_pod_name(message: str) -> str:
    """Return a quota's rejection without its start, which names the Pod. Return any other message unchanged."""
    if not is_quota_error(message):
        return message
    return message[message.index(_EXCEEDED_QUOTA) :]


def quota_name(message: str) -> str:
    """Return the name of the ResourceQuota in a quota error, or "" if it names none."""
    found = _QUOTA_NAME.search(message)
    return found[1] if found else ""


def quota_amounts(message: str) -> QuotaAmounts:
    """Return the quantities in a quota error. All are empty for any other message."""
    found = _QUOTA_AMOUNTS.search(message)
    if found is None:
        return QuotaAmounts({}, {}, {})
    return QuotaAmounts(*map(_quantities, found.groups()))


def lacking_resources(message: str) -> frozenset[str]:
    """Return the resources of which a quota error says that too little is left. It lists no others."""
    return frozenset(quota_amounts(message).requested)


def _quantities(text: str) -> dict[str, str]:
    entries = (entry.partition("=") for entry in text.split(","))
    return {key: quantity for key, _, quantity in entries}


def violates_pod_security(message: str) -> bool:
    return "violates PodSecurity" in message


# --- kube-scheduler ---


def insufficient_resources(message: str) -> frozenset[str]:
    """Return the resources of which kube-scheduler has found too little on some node, such as `cpu` or `pods`.

    It words a full node and one that is too small for the Pod alike.
    """
    resources = set(_INSUFFICIENT.findall(message))
    if _TOO_MANY_PODS.search(message):
        resources.add("pods")
    return frozenset(resources)


def lacks_host_port(message: str) -> bool:
    return "free ports" in message


# --- the kubelet ---


def is_pull_throttled(message: str) -> bool:
    """Return whether a kubelet has postponed a pull, as it does in a burst. The image is then not at fault."""
    return "QPS exceeded" in message


class PullThrottling:
    """Follows the messages about one Sandbox, to tell whether it only waits for its turn to pull.

    After "pull QPS exceeded" the kubelet backs off, and an older one then says no more than ImagePullBackOff. That
    alone would look like a mistyped image. The operator keeps no such memory, and tries another node.
    """

    def __init__(self) -> None:
        self.is_throttled = False

    def observe(self, message: str) -> None:
        still_backs_off = self.is_throttled and "ImagePullBackOff" in message
        self.is_throttled = is_pull_throttled(message) or still_backs_off
