"""Finds the NetworkPolicies in the operator's namespace that keep the network check from the operator's Pods."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import product

from sandberth.cli.doctor.checks.finding import Finding, some, warning
from sandberth.cli.doctor.checks.installation import Installation, Object
from sandberth.cli.doctor.checks.network import CHECK
from sandberth.kube import names
from sandberth.kube.names import Network
from sandberth.kube.resources.sandboxpool import Selector

_PORTS = (names.NETWORK_CHECK_BLOCKED_PORT, names.NETWORK_CHECK_ALLOWED_PORT)
_NAME_LABEL = "kubernetes.io/metadata.name"


def check_ports(installation: Installation, operator: Object, policies: Sequence[Object]) -> Iterator[Finding]:
    """Policies add up, so one that admits a port is enough. If none does, each of them blocks it."""
    guards = [each for each in policies if _guards_operator(each, installation.namespace, operator)]
    if not guards:
        return
    rules = [rule for each in guards for rule in each["spec"].get("ingress") or ()]
    labels = {each["metadata"]["name"]: each["metadata"].get("labels") or {} for each in installation.namespaces}
    in_use = [each["metadata"]["namespace"] for each in policies if each["metadata"]["name"] == names.ISOLATED_POLICY]
    cut_off = [
        namespace
        for namespace in in_use
        if not _admits_check(rules, {_NAME_LABEL: namespace, **labels.get(namespace, {})}, installation.namespace)
    ]
    if cut_off:
        policy_names = some([f"{installation.namespace}/{each['metadata']['name']}" for each in guards])
        text = f"NetworkPolicy {policy_names} blocks the network check of closed Sandboxes in namespace {some(cut_off)}"
        ports = " and ".join(map(str, _PORTS))
        fix = f"admit the operator's TCP ports {ports} from all namespaces, as this version's network-policy does"
        yield warning(CHECK, text, fix)


def _guards_operator(policy: Object, operator_namespace: str, operator: Object) -> bool:
    spec = policy["spec"]
    if policy["metadata"]["namespace"] != operator_namespace or "Ingress" not in (spec.get("policyTypes") or ()):
        return False
    labels = operator["spec"]["template"].get("metadata", {}).get("labels") or names.OPERATOR_POD_LABELS
    return _selects(spec.get("podSelector"), labels)


def _admits_check(rules: Sequence[Object], namespace_labels: Mapping[str, str], operator_namespace: str) -> bool:
    """Return whether both kinds of closed Pods in a namespace reach both ports."""

    def admits(rule: Object, port: int, network: Network) -> bool:
        if not _covers(rule, port):
            return False
        if not rule.get("from"):
            return True
        pod_labels = {names.NETWORK_LABEL: network.value}
        return any(_is_peer(peer, namespace_labels, pod_labels, operator_namespace) for peer in rule["from"])

    needed = product(_PORTS, (Network.INTERNET, Network.ISOLATED))
    return all(any(admits(rule, port, network) for rule in rules) for port, network in needed)


def _covers(rule: Object, port: int) -> bool:
    if not rule.get("ports"):
        return True
    for entry in rule["ports"]:
        if entry.get("protocol", "TCP") != "TCP":
            continue
        first = entry.get("port")
        if first is None:
            return True
        # A name cannot match, because the operator's Pods declare neither port.
        if isinstance(first, int) and first <= port <= entry.get("endPort", first):
            return True
    return False


def _is_peer(
    peer: Object, namespace_labels: Mapping[str, str], pod_labels: Mapping[str, str], operator_namespace: str
) -> bool:
    if "ipBlock" in peer:
        return False  # Some plugins, such as Cilium, never match a Pod by its address.
    own_namespace = {"matchLabels": {_NAME_LABEL: operator_namespace}}
    is_in_namespace = _selects(peer.get("namespaceSelector", own_namespace), namespace_labels)
    return is_in_namespace and _selects(peer.get("podSelector"), pod_labels)


def _selects(selector: Object | None, labels: Mapping[str, str]) -> bool:
    return Selector.model_validate(selector or {}).selects(labels)
