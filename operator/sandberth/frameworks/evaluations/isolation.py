"""Notices that the cluster has isolated a sample whose task asks for a network, which would then score 0 in silence.

A namespace's minimum or the operator's default can do that. Neither shows in the Sandbox's spec, but the operator says
it in the condition Placed, which costs no request. `Internet` is no such difference: it is what tasks ask for.
"""

from sandberth.client import AsyncSandbox
from sandberth.frameworks.evaluations.plan import Plan
from sandberth.kube.names import CUT_MARK, ITS_NETWORK_IS, MINIMUM_NETWORK_LABEL, Network, SandboxCondition
from sandberth.kube.resources.network import network_of

NETWORK_TAKEN = (
    f"the task asks for a network, but the namespace's label {MINIMUM_NETWORK_LABEL} or the operator's --network "
    "makes its Sandbox Isolated"
)


def status_shows_network_taken(sandbox: AsyncSandbox, plan: Plan) -> bool:
    """Return whether the status says so, which it can as soon as the Sandbox has a node."""
    return _asks_for_network(plan) and f"{ITS_NETWORK_IS} {Network.ISOLATED}," in _placed_message(sandbox)


async def is_network_taken(sandbox: AsyncSandbox, plan: Plan) -> bool:
    """Return whether a Sandbox that is ready is isolated against its task's wish."""
    if status_shows_network_taken(sandbox, plan):
        return True
    # Long warnings of admission policies come first in the message, and can push the network out of it.
    if not _asks_for_network(plan) or not _placed_message(sandbox).endswith(CUT_MARK):
        return False
    pod = await sandbox.executor.read_pod()
    return pod is not None and network_of(pod["metadata"].get("labels") or {}) is Network.ISOLATED


def _asks_for_network(plan: Plan) -> bool:
    return plan.fields.get("network") != Network.ISOLATED.value


def _placed_message(sandbox: AsyncSandbox) -> str:
    placed = sandbox.status.condition(SandboxCondition.PLACED)
    return placed.message if placed else ""
