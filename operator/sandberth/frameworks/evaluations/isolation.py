"""Notices that the cluster has closed a sample whose task asks for a network, which would then score 0 in silence.

A namespace's minimum or the operator's default can do that. Neither shows in the Sandbox's spec, but the operator says
it in the condition Placed, which costs no request. `Internet` is no such difference: it is what tasks ask for. `Hosts`
is one for a task without a list, whose Sandbox then reaches nothing.
"""

from dataclasses import replace

from sandberth.client import AsyncSandbox
from sandberth.frameworks.evaluations.plan import Plan
from sandberth.kube.names import CUT_MARK, ITS_NETWORK_IS, MINIMUM_NETWORK_LABEL, Network, SandboxCondition
from sandberth.kube.resources.network import network_of

NETWORK_TAKEN = (
    f"the task asks for a network, but the namespace's label {MINIMUM_NETWORK_LABEL} or the operator's --network "
    "makes its Sandbox Isolated, or Hosts with an empty list"
)


def status_shows_network_taken(sandbox: AsyncSandbox, plan: Plan) -> bool:
    """Return whether the status says so, which it can as soon as the Sandbox has a node."""
    return any(f"{ITS_NETWORK_IS} {network}," in _placed_message(sandbox) for network in _too_closed_for(plan))


async def is_network_taken(sandbox: AsyncSandbox, plan: Plan) -> bool:
    """Return whether a Sandbox that is ready is closed against its task's wish."""
    if status_shows_network_taken(sandbox, plan):
        return True
    too_closed = _too_closed_for(plan)
    # Long warnings of admission policies come first in the message, and can push the network out of it.
    if not too_closed or not _placed_message(sandbox).endswith(CUT_MARK):
        return False
    pod = await sandbox.executor.read_pod()
    return pod is not None and network_of(pod["metadata"].get("labels") or {}) in too_closed


def without_network(plan: Plan) -> Plan:
    """Return what is left of a plan whose network was taken. It has no list that the gateway could confirm."""
    fields = plan.fields.copy()
    fields.pop("allowed_hosts", None)
    return replace(plan, fields=fields, warnings=(*plan.warnings, NETWORK_TAKEN))


def _too_closed_for(plan: Plan) -> tuple[Network, ...]:
    match plan.fields.get("network"):
        case "Isolated":
            return ()
        case "Hosts":
            return (Network.ISOLATED,)
        case _:
            return (Network.HOSTS, Network.ISOLATED)


def _placed_message(sandbox: AsyncSandbox) -> str:
    placed = sandbox.status.condition(SandboxCondition.PLACED)
    return placed.message if placed else ""
