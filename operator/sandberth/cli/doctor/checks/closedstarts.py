"""Finds what would keep closed Sandboxes from starting. It asks no operator, so it also helps before an upgrade."""

from collections.abc import Iterator, Sequence

from sandberth.cli.doctor.checks.checkports import check_ports
from sandberth.cli.doctor.checks.finding import Finding, some, warning
from sandberth.cli.doctor.checks.installation import Installation, Object, Unread, image_of
from sandberth.cli.doctor.checks.network import CHECK
from sandberth.cli.doctor.checks.rollouts import LivePods
from sandberth.core.nodes.images import full_names
from sandberth.kube import names
from sandberth.kube.api.operatorpod import setting_of
from sandberth.kube.names import Network
from sandberth.kube.resources.network import unblocked_version
from sandberth.kube.resources.nodes import convert_node
from sandberth.kube.resources.pods import PodFacts

_TRUST_OPTION = "--trust-network-policies"
_TRUE = frozenset({"1", "true", "t", "yes", "y", "on"})


def check_closed_starts(installation: Installation, pods: LivePods | Unread) -> Iterator[Finding]:
    """Yield nothing if closed Sandboxes are not in use. Other checks report what could not be read."""
    operator = installation.operator
    policies = installation.network_policies
    if isinstance(policies, Unread):
        return
    policy_names = {each["metadata"]["name"] for each in policies}
    is_trusting = not isinstance(operator, Unread) and _trusts_policies(operator["spec"]["template"]["spec"])
    uses_check = names.ISOLATED_POLICY in policy_names and not is_trusting
    if uses_check:
        yield from check_ports(installation, policies)
    if isinstance(operator, Unread) or isinstance(pods, Unread):
        return
    if policy_names & {names.INTERNET_POLICY, names.HOSTS_POLICY}:
        nodes = () if isinstance(installation.nodes, Unread) else installation.nodes
        yield from _check_addresses(operator["spec"]["template"]["spec"], nodes, pods.everywhere)
    if uses_check:
        yield from _check_image(operator, pods)


def _check_addresses(operator_spec: Object, nodes: Sequence[Object], pods: Sequence[PodFacts]) -> Iterator[Finding]:
    ranges = setting_of(operator_spec, "--blocked-ranges", "SANDBERTH_BLOCKED_RANGES").replace(",", " ").split()
    addresses = [address for node in nodes for address in convert_node(node).status.internal_addresses]
    addresses += [address for pod in pods for address in pod.addresses]
    ip_versions = {version for pod in pods for version in pod.ip_versions} or {4}
    try:
        public = [address for address in addresses if unblocked_version(address, tuple(ranges)) in ip_versions]
    except ValueError:
        return  # The operator does not start with an invalid range, and its log says so.
    if public:
        text = (
            f"Sandboxes with Internet or Hosts must wait, because Pods or nodes have public addresses: {some(public)}"
        )
        yield warning(CHECK, text, "add their ranges to the operator's --blocked-ranges (operator.blockedRanges)")


def _check_image(operator: Object, pods: LivePods) -> Iterator[Finding]:
    closed = [pod for pod in pods.everywhere if pod.network is not Network.OPEN]
    if any(pod.main_ran and pod.has_network_check for pod in closed):
        return  # The image has worked for a tenant.
    operator_spec = operator["spec"]["template"]["spec"]
    chosen_image = setting_of(operator_spec, "--network-check-image", "SANDBERTH_NETWORK_CHECK_IMAGE")
    image = chosen_image or image_of(operator)
    text = f"closed Sandboxes check their network with the operator's image {image}"
    otherwise = f"or set the operator's {_TRUST_OPTION}"
    registries = {_registry(each) for pod in closed for each in pod.images}
    if not chosen_image and _has_pull_secrets(operator, pods.own):
        # Since Kubernetes 1.35, a kubelet asks each Pod for the credentials of an image that it already has.
        # A Pod that names pull secrets of its own gets none from its ServiceAccount.
        where = "to the ServiceAccounts of their namespaces, and to each Sandbox that has its own imagePullSecrets"
        fix = f"add that secret {where}; or make the image public, {otherwise}"
        yield warning(CHECK, f"{text}, which is pulled with a secret", fix)
    elif closed and registries.isdisjoint(map(_registry, full_names([image]))):
        fix = f"if a policy limits the images in their namespaces, allow this one, {otherwise}"
        yield warning(CHECK, f"{text}, whose registry none of them uses so far", fix)


def _has_pull_secrets(operator: Object, own_pods: Sequence[Object]) -> bool:
    """Look at the operator's Pods too, because they get the secrets of their ServiceAccount."""
    specs = [pod["spec"] for pod in own_pods if pod["spec"].get("serviceAccountName") == names.OPERATOR_SERVICE_ACCOUNT]
    return any(spec.get("imagePullSecrets") for spec in (operator["spec"]["template"]["spec"], *specs))


def _trusts_policies(operator_spec: Object) -> bool:
    if any(_TRUST_OPTION in (each.get("args") or ()) for each in operator_spec["containers"]):
        return True
    return setting_of(operator_spec, _TRUST_OPTION, "SANDBERTH_TRUST_NETWORK_POLICIES").lower() in _TRUE


def _registry(full_name: str) -> str:
    return full_name.partition("/")[0]
