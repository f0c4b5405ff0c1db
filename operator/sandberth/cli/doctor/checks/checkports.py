"""Finds the NetworkPolicies in the operator's namespace that keep the network check from the operator's Pods."""

from collections.abc import Iterator, Sequence
from itertools import product

from sandberth.cli.doctor.checks.finding import Finding, some, warning
from sandberth.cli.doctor.checks.installation import Installation, Object, Unread
from sandberth.cli.doctor.checks.network import CHECK, CLOSED_NETWORKS
from sandberth.cli.doctor.checks.policyrules import Peer, blocking_policies, pod_labels_of
from sandberth.kube import names

_PORTS = (names.NETWORK_CHECK_BLOCKED_PORT, names.NETWORK_CHECK_ALLOWED_PORT)


def check_ports(installation: Installation, policies: Sequence[Object]) -> Iterator[Finding]:
    """Check that each kind of closed Pod reaches both ports, from each namespace that uses them."""
    labels = {each["metadata"]["name"]: each["metadata"].get("labels") or {} for each in installation.namespaces}
    operator = Peer(installation.namespace, pod_labels_of(installation.operator, names.OPERATOR_POD_LABELS), {})
    own_policies = [each for each in policies if each["metadata"]["namespace"] == installation.namespace]
    in_use = [each["metadata"]["namespace"] for each in policies if each["metadata"]["name"] == names.ISOLATED_POLICY]
    blocked: dict[str, list[str]] = {}  # The names of the policies, by the namespace that they cut off.
    for namespace, network, port in product(in_use, CLOSED_NETWORKS, _PORTS):
        pod = Peer(namespace, {names.NETWORK_LABEL: network.value}, labels.get(namespace, {}))
        if guards := blocking_policies(own_policies, operator, "Ingress", pod, port):
            blocked[namespace] = guards
    if not blocked:
        return
    policy_names = some(next(iter(blocked.values())))
    cut_off = some(list(blocked))
    text = f"NetworkPolicy {policy_names} blocks the network check of closed Sandboxes in namespace {cut_off}"
    if isinstance(installation.operator, Unread):
        text += ", unless the operator has that check turned off"
    ports = " and ".join(map(str, _PORTS))
    fix = f"admit the operator's TCP ports {ports} from all namespaces, as this version's network-policy does"
    yield warning(CHECK, text, fix)
