"""Checks the gateway, which the network Hosts needs. A cluster that neither has nor needs it yields no finding."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import pairwise, product

from sandberth.cli.common.fixes import FIXES
from sandberth.cli.doctor.checks.finding import Finding, error, some, warning
from sandberth.cli.doctor.checks.installation import Installation, Object, Unread
from sandberth.cli.doctor.checks.objects import skipped
from sandberth.cli.doctor.checks.policyrules import Peer, blocking_policies, pod_labels_of
from sandberth.cli.doctor.checks.programs import check_replicas
from sandberth.cli.doctor.checks.sandboxpods import sandboxes_with_pods
from sandberth.kube import gatewayfeed, names
from sandberth.kube.api.operatorpod import option_value, setting_of
from sandberth.kube.names import Network, Phase, PlacedReason

_CHECK = "gateway"
_TLS_PORT = 443
_RANGES_OPTION = "--blocked-ranges"
_RANGES_VARIABLE = "SANDBERTH_BLOCKED_RANGES"


def check_gateway(installation: Installation) -> Iterator[Finding]:
    gateway = installation.gateway
    if isinstance(gateway, Unread):
        yield from _check_need(installation, gateway)
    else:
        fix = f"kubectl -n {installation.namespace} logs deployment/{names.GATEWAY}; it needs a leading operator"
        yield check_replicas(_CHECK, gateway, fix, "gateway.replicas=2")
        yield from _check_service(installation, gateway)
        yield from _check_ranges(installation.operator, gateway)
        yield from _check_policies(installation, gateway)
    yield from _check_interruptions(installation)


def _check_need(installation: Installation, gateway: Unread) -> Iterator[Finding]:
    users = [f"Sandbox {_name(each)}" for each in _live_sandboxes(installation) if _has_hosts(each)]
    users += [f"pool {_name(each)}" for each in _listed(installation.pools) if _has_hosts(_template_of(each))]
    for namespace in installation.namespaces:
        labels = namespace["metadata"].get("labels") or {}
        if labels.get(names.MINIMUM_NETWORK_LABEL) == Network.HOSTS:
            users.append(f"the minimum of namespace {namespace['metadata']['name']}")
    if not users:
        return
    if gateway.is_absent:
        text = f"it is not installed, but the network Hosts needs it for {some(users)}"
        yield warning(_CHECK, text, FIXES[PlacedReason.GATEWAY_MISSING])
    else:
        yield skipped(_CHECK, gateway)


def _check_service(installation: Installation, gateway: Object) -> Iterator[Finding]:
    service = installation.gateway_service
    if isinstance(service, Unread):
        missing = error(_CHECK, f"its Service {names.GATEWAY} is missing", "install the gateway again")
        yield missing if service.is_absent else skipped(_CHECK, service)
        return
    ports = {each["port"] for each in service["spec"]["ports"] if each.get("protocol", "TCP") == "TCP"}
    if unserved := [endpoint for endpoint, port in _endpoints_of(gateway).items() if port not in ports]:
        text = f"no Sandbox reaches the endpoint {some(unserved)}, because the Service {names.GATEWAY} lacks its port"
        yield error(_CHECK, text, "add the port to that Service, without deleting it")
    addresses = {"", *service["spec"].get("clusterIPs", ())}
    pairs = sandboxes_with_pods(installation)
    if stale := [_name(sandbox) for sandbox, pod in pairs if pod.may_run and pod.gateway not in addresses]:
        text = f"the Service {names.GATEWAY} has a new address, so no host is reachable from {some(stale)}"
        yield error(_CHECK, text, "create these Sandboxes again")


def _check_ranges(operator: Object | Unread, gateway: Object) -> Iterator[Finding]:
    if isinstance(operator, Unread):
        return
    of_operator = _ranges(setting_of(operator["spec"]["template"]["spec"], _RANGES_OPTION, _RANGES_VARIABLE))
    variables = {each["name"]: each.get("value", "") for each in _container_of(gateway).get("env") or ()}
    of_gateway = _ranges(option_value(_words_of(gateway), _RANGES_OPTION) or variables.get(_RANGES_VARIABLE, ""))
    if differing := sorted(of_operator ^ of_gateway):
        text = f"only one of the gateway and the operator blocks {some(differing)}, so Sandboxes may reach it"
        yield warning(_CHECK, text, f"give both the same {_RANGES_OPTION}")


def _check_policies(installation: Installation, deployment: Object) -> Iterator[Finding]:
    namespace = installation.namespace
    policies = _listed(installation.network_policies)
    labels_of = {each["metadata"]["name"]: each["metadata"].get("labels") or {} for each in installation.namespaces}
    labels = labels_of.get(namespace, {})
    gateway = Peer(namespace, pod_labels_of(deployment, {"app.kubernetes.io/name": names.GATEWAY}), labels)
    operator = Peer(namespace, pod_labels_of(installation.operator, names.OPERATOR_POD_LABELS), labels)
    guards = blocking_policies(policies, gateway, "Egress", operator, gatewayfeed.PORT)
    guards += blocking_policies(policies, operator, "Ingress", gateway, gatewayfeed.PORT)
    if guards:
        text = f"NetworkPolicy {some(sorted(set(guards)))} keeps the gateway from getting its lists"
        yield warning(_CHECK, text, f"allow TCP port {gatewayfeed.PORT} from the gateway's Pods to the operator's")
    if guards := blocking_policies(policies, gateway, "Egress", None, _TLS_PORT):
        text = f"NetworkPolicy {some(guards)} keeps the gateway from the internet"
        yield warning(_CHECK, text, "let the gateway's Pods reach DNS, its endpoints, and public ports 80 and 443")
    in_use = [each["metadata"]["namespace"] for each in policies if each["metadata"]["name"] == names.HOSTS_POLICY]
    callers = [Peer(each, {names.NETWORK_LABEL: Network.HOSTS.value}, labels_of.get(each, {})) for each in in_use]
    for caller, port in product(callers, (_TLS_PORT, *_endpoints_of(deployment).values())):
        if guards := blocking_policies(policies, gateway, "Ingress", caller, port):
            text = f"NetworkPolicy {some(guards)} keeps Sandboxes in {caller.namespace} from the gateway's port {port}"
            yield warning(_CHECK, text, f"admit that port in the NetworkPolicy {names.GATEWAY}")
            return


def _check_interruptions(installation: Installation) -> Iterator[Finding]:
    by_cause: dict[str, list[str]] = defaultdict(list)
    for sandbox in _live_sandboxes(installation):
        gateway_status = (sandbox.get("status") or {}).get("gateway") or {}
        if cause := gateway_status.get("interruption"):
            by_cause[cause].append(_name(sandbox))
    for cause, interrupted in by_cause.items():
        text = f"connections of {some(interrupted)} may have failed: {cause}"
        yield warning(_CHECK, text, "mend the cause, and repeat their work in new Sandboxes if its result matters")


def _container_of(gateway: Object) -> Object:
    container: Object = gateway["spec"]["template"]["spec"]["containers"][0]
    return container


def _words_of(gateway: Object) -> list[str]:
    """Return its arguments, with `--option=value` as two words."""
    return [word for argument in _container_of(gateway).get("args") or () for word in argument.split("=", 1)]


def _endpoints_of(gateway: Object) -> dict[str, int]:
    """Return the port of each endpoint. The gateway does not start with an invalid one, and its log says so."""
    endpoints = [value for option, value in pairwise(_words_of(gateway)) if option == "--endpoint"]
    ports = {endpoint: endpoint.rpartition(":")[2] for endpoint in endpoints}
    return {endpoint: int(port) for endpoint, port in ports.items() if port.isdecimal()}


def _ranges(text: str) -> set[str]:
    return set(text.replace(",", " ").split())


def _live_sandboxes(installation: Installation) -> list[Object]:
    ended = (Phase.SUCCEEDED, Phase.FAILED)
    return [each for each in _listed(installation.sandboxes) if (each.get("status") or {}).get("phase") not in ended]


def _template_of(pool: Object) -> Object:
    template: Object = pool.get("spec", {}).get("template", {})
    return template


def _has_hosts(sandbox: Object) -> bool:
    spec = sandbox.get("spec")
    return isinstance(spec, dict) and spec.get("network") == Network.HOSTS


def _listed(objects: Sequence[Object] | Unread) -> Sequence[Object]:
    """Other checks report what could not be read."""
    return () if isinstance(objects, Unread) else objects


def _name(body: Object) -> str:
    return f"{body['metadata']['namespace']}/{body['metadata']['name']}"
