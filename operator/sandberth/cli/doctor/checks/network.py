"""Finds what leaves closed Sandboxes open: other or missing NetworkPolicies, unlabelled Pods, and Amazon's VPC CNI.

Reading cannot show whether the network plugin enforces policies. `probe.py` tries that.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

from sandberth.cli.doctor.checks.finding import Finding, error, ok, some, warning
from sandberth.cli.doctor.checks.installation import Installation, Object, Unread
from sandberth.cli.doctor.checks.objects import skipped
from sandberth.cli.doctor.checks.sandboxpods import sandboxes_with_pods
from sandberth.core.wording import counted
from sandberth.kube import names
from sandberth.kube.names import Network
from sandberth.kube.resources.network import network_of
from sandberth.kube.resources.sandboxpool import Selector

CHECK = "network"
CLOSED_NETWORKS = tuple(each for each in Network if each is not Network.OPEN)
_OWN = (names.ISOLATED_POLICY, names.INTERNET_POLICY, names.HOSTS_POLICY)
_EXCLUDE = f"add {{key: {names.NETWORK_LABEL}, operator: DoesNotExist}} to matchExpressions of the policy's podSelector"


def check_network(installation: Installation) -> Iterator[Finding]:
    """Check that closed Sandboxes are closed. A cluster that does not use them yields no finding."""
    yield from _check_namespace_labels(installation.namespaces)
    pods = installation.closed_pods
    policies = installation.network_policies
    if isinstance(pods, Unread):
        yield skipped(CHECK, pods)
        return
    yield from _check_open_pods(installation)
    if not isinstance(policies, Unread):
        yield from _check_policies(policies, pods)
    elif pods:
        yield skipped(CHECK, policies)
    if pods or (not isinstance(policies, Unread) and any(each["metadata"]["name"] in _OWN for each in policies)):
        yield from _check_vpc_cni(installation.vpc_cni, installation.live_pods)


def _check_vpc_cni(plugin: Object | Unread, pods: Sequence[Object] | Unread) -> Iterator[Finding]:
    if isinstance(plugin, Unread):
        if not plugin.is_absent:
            yield skipped(CHECK, plugin)
        return
    containers = plugin["spec"]["template"]["spec"]["containers"]
    env = {entry["name"]: entry.get("value", "").lower() for each in containers for entry in each.get("env") or ()}
    if env.get("NETWORK_POLICY_ENFORCING_MODE") != "strict":
        text = "Amazon's VPC CNI leaves each closed Pod open at its start, so only the network check protects it"
        yield warning(CHECK, text, 'use its strict mode; see "Amazon EKS" in docs/other-tools.md')
    is_ipv6_cluster = env.get("ENABLE_IPv6") == "true"
    family = "4" if is_ipv6_cluster else "6"
    variable = f"ENABLE_V{family}_EGRESS"
    default = "true" if is_ipv6_cluster else "false"
    if env.get(variable, default) == "true":
        text = f"closed Sandboxes are open for outgoing IPv{family}, to which Amazon's VPC CNI applies no policy"
        yield error(CHECK, text, f"set {variable}=false in the DaemonSet kube-system/aws-node")
    if isinstance(pods, Unread):
        yield skipped(CHECK, pods)
    elif mixed := _mixed_networks(pods):
        text = f"Amazon's VPC CNI may give the same rules to Pods with different networks: {some(mixed)}"
        yield error(CHECK, text, "create their Sandboxes again, with names that differ before the last hyphen")


def _mixed_networks(pods: Sequence[Object]) -> list[str]:
    """Name one Pod per network, for each group of Pods that Amazon's VPC CNI takes for replicas of one workload."""
    groups: dict[tuple[str, str], dict[Network, str]] = defaultdict(dict)
    for pod in pods:
        metadata = pod["metadata"]
        network = network_of(_labels(pod))
        group = groups[metadata["namespace"], metadata["name"].rsplit("-", 1)[0]]
        group.setdefault(network, f"{_name(pod)} ({network})")
    return [" and ".join(group.values()) for group in groups.values() if len(group) > 1]


def _check_namespace_labels(namespaces: Sequence[Object]) -> Iterator[Finding]:
    for key, allowed, meaning in (
        (names.MINIMUM_NETWORK_LABEL, tuple(Network), Network.ISOLATED),
        (names.ALLOW_INTERNET_LABEL, ("true", "false"), "false"),
    ):
        if wrong := [each["metadata"]["name"] for each in namespaces if _labels(each).get(key) not in {None, *allowed}]:
            text = f"the label {key} of namespace {some(wrong)} is invalid, and counts as {meaning}"
            yield warning(CHECK, text, f"set it to one of {', '.join(allowed)}")


def _check_open_pods(installation: Installation) -> Iterator[Finding]:
    if isinstance(installation.sandbox_pods, Unread):
        yield skipped(CHECK, installation.sandbox_pods)
        return
    started_open = [
        _name(sandbox)
        for sandbox, pod in sandboxes_with_pods(installation)
        if _should_run_closed(sandbox) and pod.may_run and not pod.is_closed
    ]
    if started_open:
        text = (
            f"spec.network closes {some(started_open)}, but the Pod is open: it lacks the label {names.NETWORK_LABEL}"
        )
        yield error(CHECK, text, "upgrade the operator if it is older than the CRDs, and delete these Sandboxes")


def _should_run_closed(sandbox: Object) -> bool:
    spec = sandbox.get("spec")
    is_running = (sandbox.get("status") or {}).get("phase") == names.Phase.RUNNING
    return is_running and isinstance(spec, dict) and spec.get("network") in CLOSED_NETWORKS


def _check_policies(policies: Sequence[Object], pods: Sequence[Object]) -> Iterator[Finding]:
    protected = {
        each["metadata"]["namespace"] for each in policies if each["metadata"]["name"] == names.ISOLATED_POLICY
    }
    label_sets: dict[str, list[Mapping[str, str]]] = defaultdict(list)
    for pod in pods:
        label_sets[pod["metadata"]["namespace"]].append(_labels(pod))
    unprotected = sorted(label_sets.keys() - protected)
    if unprotected:
        text = f"closed Pods in namespace {some(unprotected)} are open, because {names.ISOLATED_POLICY} is missing"
        yield error(CHECK, text, "the operator restores that policy: see the findings about it and its permissions")
    # Also check the NetworkPolicies against the labels that closed Pods will have, because a namespace may
    # have no such Pod yet.
    for namespace in protected:
        label_sets[namespace] += [{names.NETWORK_LABEL: network} for network in CLOSED_NETWORKS]
    opening = [each for each in policies if _opens(each, label_sets.get(each["metadata"]["namespace"], ()))]
    if accidental := [_name(each) for each in opening if not _is_deliberate(each)]:
        text = f"NetworkPolicy {some(accidental)} allows traffic of closed Sandboxes, because policies add up"
        yield warning(CHECK, text, f"unless that is intended, {_EXCLUDE}")
    elif protected and not unprotected:
        but = f", except what {some([_name(each) for each in opening])} allows for them" if opening else ""
        text = f"policies close Sandboxes in {counted(len(protected), 'namespace')}{but}"
        yield ok(CHECK, f"{text}; only --probe-network shows whether the cluster enforces them")


def _opens(policy: Object, label_sets: Sequence[Mapping[str, str]]) -> bool:
    """Return whether somebody else's policy allows any traffic for a Pod with one of these sets of labels."""
    if policy["metadata"]["name"] in _OWN or not _rules(policy):
        return False
    return any(map(_selector(policy).selects, label_sets))


def _is_deliberate(policy: Object) -> bool:
    """Return whether a policy selects only closed Pods, and names the peers of each rule."""
    selector = _selector(policy)
    is_for_closed = names.NETWORK_LABEL in selector.match_labels or any(
        each.key == names.NETWORK_LABEL and each.operator in {"In", "Exists"} for each in selector.match_expressions
    )
    return is_for_closed and all(rule.get("from") or rule.get("to") for rule in _rules(policy))


def _rules(policy: Object) -> list[Object]:
    """Return the rules that are in effect. Kubernetes ignores those of a direction that `policyTypes` lacks."""
    spec = policy["spec"]
    return [rule for direction in spec.get("policyTypes") or () for rule in spec.get(direction.lower()) or ()]


def _selector(policy: Object) -> Selector:
    return Selector.model_validate(policy["spec"].get("podSelector") or {})


def _labels(body: Object) -> Mapping[str, str]:
    return body["metadata"].get("labels") or {}


def _name(body: Object) -> str:
    return f"{body['metadata']['namespace']}/{body['metadata']['name']}"
