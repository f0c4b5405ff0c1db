"""Decides when the gateway has confirmed a change of a Sandbox's allowed hosts. It does no I/O.

A change writes the list together with a random annotation. Once all replicas of the gateway have answered, the status
repeats that annotation. So even setting the same list again proves that the gateway works now.
"""

import secrets
from collections.abc import Sequence

from sandberth.client.errors import InvalidSandbox, SandboxError, SandboxNotRunning, SandboxTimeout
from sandberth.client.milestones import Snapshot, obstacle_of
from sandberth.kube.names import GATEWAY_REQUEST_ANNOTATION, Network


def check_can_change_hosts(snapshot: Snapshot) -> None:
    """Raise if the gateway would never confirm a list for this Sandbox."""
    if snapshot.spec.get("network") != Network.HOSTS:
        problem = "only a Sandbox with the network Hosts has a list; create it with allowed_hosts, which may be empty"
        raise InvalidSandbox(snapshot.namespace, snapshot.name, {"allowed_hosts": problem})
    snapshot.check_not_ended("given other hosts")
    if snapshot.spec.get("suspended"):
        text = "is suspended, so the gateway cannot confirm its allowed hosts; resume it first"
        raise SandboxNotRunning(snapshot.namespace, snapshot.name, text, reason="Suspended")


class HostsChange:
    """One call of `set_allowed_hosts`."""

    def __init__(self, hosts: Sequence[str]) -> None:
        request = secrets.token_hex(8)
        self.spec = {"allowedHosts": list(hosts)}
        self.annotations = {GATEWAY_REQUEST_ANNOTATION: request}
        self._hosts = frozenset(hosts)
        self._requests = {request}

    def observe(self, snapshot: Snapshot) -> bool:
        """Take a state that is not older than the patch, and return whether it confirms the list.

        Raises a SandboxError if no later state will.
        """
        # Another caller may replace the annotation before the operator has seen ours, which then never shows in the
        # status. That request is later than ours, so its confirmation proves as much.
        annotations = snapshot.manifest["metadata"].get("annotations") or {}
        if request := annotations.get(GATEWAY_REQUEST_ANNOTATION):
            self._requests.add(request)

        gateway = snapshot.status.gateway
        answer = gateway if gateway is not None and gateway.request in self._requests else None
        if answer is not None and frozenset(answer.allowed_hosts or ()) == self._hosts:
            return True

        check_can_change_hosts(snapshot)
        if frozenset(snapshot.spec.get("allowedHosts") or ()) != self._hosts:
            raise _failure(snapshot, "another change has replaced the list")
        # Only the answer to the newest request is final. An older one may be for a list that was set in between.
        if answer is not None and answer.request == request:
            raise _failure(snapshot, answer.interruption or "the gateway has confirmed another list")
        return False


def unconfirmed_error(snapshot: Snapshot, seconds: float) -> SandboxTimeout:
    text = f"has no confirmation of its allowed hosts after {seconds:g} s"
    if snapshot.status.pod_ip is None:
        reason, message = obstacle_of(snapshot.status)
        text += f", because it has not started: {reason}{message and f', {message}'}"
        return SandboxTimeout(snapshot.namespace, snapshot.name, text, reason=reason, message=message)
    text += ", so either list may be in force; `sandberth doctor` checks the gateway and the operator"
    return SandboxTimeout(snapshot.namespace, snapshot.name, text)


def _failure(snapshot: Snapshot, why: str) -> SandboxError:
    return SandboxError(snapshot.namespace, snapshot.name, f"did not get its allowed hosts: {why}", message=why)
