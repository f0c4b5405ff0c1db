"""Says what would end a Sandbox's wait for something other than a node, for `doctor` and `explain`."""

from collections.abc import Mapping

from sandberth.kube.names import PlacedReason

FIXES: Mapping[str, str] = {
    PlacedReason.QUOTA_EXCEEDED: "raise the namespace's ResourceQuota, or delete Sandboxes in it",
    PlacedReason.REFUSED_BY_POLICY: "correct the Sandbox, or the policy, webhook or permission that the message names",
    PlacedReason.INVALID_POD: "correct the Sandbox's spec: kubectl edit sandbox",
    PlacedReason.POD_NAME_TAKEN: "an unrelated Pod has that name: delete it, or rename the Sandbox",
    PlacedReason.SCHEDULING_GATED: "ask the controller that owns the gate, such as Kueue, why it holds the Pod back",
    PlacedReason.GATEWAY_MISSING: "install the gateway (chart: gateway.enabled; Kustomize: components/gateway)",
    PlacedReason.INTERNET_NOT_ALLOWED: "allow the internet in the namespace as the message says, or use Isolated",
    PlacedReason.NETWORK_POLICY_MISSING: "the message says why; an administrator should check the operator's rights",
    PlacedReason.SUSPENDED: "it was resumed; if this lasts, find out why its last Pod does not end: kubectl get pods",
}
