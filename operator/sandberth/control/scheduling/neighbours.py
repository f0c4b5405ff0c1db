"""Finds the nodes that a Pod's required anti-affinity rules out. The Pod cache has no labels, so it asks the server."""

from collections.abc import Iterable

from sandberth.control.cache.cluster import State
from sandberth.kube import names
from sandberth.kube.api.listing import list_all
from sandberth.kube.api.paths import pod_path
from sandberth.kube.resources.poddecoding import decode_pod
from sandberth.kube.resources.podterms import PodTerm


async def repelling_nodes(state: State, terms: Iterable[PodTerm]) -> frozenset[str]:
    """Return the UIDs of the nodes that are too close to a selected Pod. Unclaimed warm Pods are left out."""
    found: set[str] = set()
    for term in terms:
        query = {"labelSelector": ",".join([f"!{names.WARM_LABEL}", *term.selectors])}
        paths = [pod_path()] if term.namespaces is None else [pod_path(namespace) for namespace in term.namespaces]
        pods = [decode_pod(raw) for path in paths for raw in await list_all(state.api.client, path, query)]
        nodes = (state.fleet.by_name(pod.node_name) for pod in pods if pod.bound and not pod.terminal)
        domains = {node.facts.labels.get(term.topology_key) for node in nodes if node is not None} - {None}
        found |= {uid for uid, node in state.fleet.nodes.items() if node.facts.labels.get(term.topology_key) in domains}
    return frozenset(found)
