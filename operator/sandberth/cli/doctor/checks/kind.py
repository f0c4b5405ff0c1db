"""Warns if the workers of a kind cluster together offer more than the host that they share."""

from collections.abc import Iterator

from sandberth.cli.doctor.checks.finding import Finding, warning
from sandberth.cli.doctor.checks.installation import Installation, Object, Unread
from sandberth.core.quantity import bytes_text, cores_text, cpu_millicores, whole_bytes
from sandberth.core.resources import ZERO, Resources
from sandberth.kube.resources.nodes import convert_node, node_facts
from sandberth.lab.cluster.kind.configuration import MIN_NODE_SIZE, system_reserved

_ROUNDING_BYTES = 2**20  # A reservation is written in whole mebibytes.


def check_kind(installation: Installation) -> Iterator[Finding]:
    nodes = () if isinstance(installation.nodes, Unread) else installation.nodes
    workers = [node for node in nodes if _is_kind_worker(node)]
    if not workers:
        return
    host = _amounts(workers[0], "capacity")
    offered = sum((_amounts(node, "allocatable") for node in workers), ZERO)
    # On a host that is too small, no reservation would help.
    minimum_cpu = len(workers) * MIN_NODE_SIZE.cpu_millicores
    minimum_memory = len(workers) * (MIN_NODE_SIZE.memory_bytes + _ROUNDING_BYTES)

    excesses = []
    if offered.cpu_millicores > max(host.cpu_millicores, minimum_cpu):
        excesses.append(f"{cores_text(offered.cpu_millicores)} CPUs of {cores_text(host.cpu_millicores)}")
    if offered.memory_bytes > max(host.memory_bytes, minimum_memory):
        excesses.append(f"{bytes_text(offered.memory_bytes)} of {bytes_text(host.memory_bytes)}")
    if not excesses:
        return
    reserved = system_reserved(len(workers), host)
    yield warning(
        "kind",
        f"{len(workers)} workers together offer more than their host has ({', '.join(excesses)}), "
        "so no ceiling can keep Sandboxes from overloading it",
        f"create the cluster again with systemReserved: {{cpu: {reserved['cpu']}, memory: {reserved['memory']}}} "
        "(docs/reference/install.md#a-kind-configuration)",
    )


def _is_kind_worker(node: Object) -> bool:
    provider = (node.get("spec") or {}).get("providerID") or ""
    if not provider.startswith("kind://"):
        return False
    taints = node_facts(convert_node(node)).hard_taints
    return not any(taint.is_for_system_pods for taint in taints)


def _amounts(node: Object, field: str) -> Resources:
    amounts = (node.get("status") or {}).get(field) or {}
    return Resources(cpu_millicores(amounts.get("cpu", 0)), whole_bytes(amounts.get("memory", 0)))
