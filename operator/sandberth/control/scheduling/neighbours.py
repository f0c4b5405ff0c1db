"""Finds the nodes that a Pod's required anti-affinity rules out. The Pod cache has no labels, so it asks the server."""

from collections.abc import Iterable

from sandberth.control.cache.cluster import State
from sandberth.kube import names
from sandberth.kube.api.listing import list_all
from sandberth.kube.api.paths import pod_path
from sandberth.kube.resources.poddecoding import decode_pod
from sandberth.kube.resources.pods import PodFacts
from sandberth.kube.resources.podterms import PodTerm


async def repelling_nodes(state: State, terms: Iterable[PodTerm]) -> frozenset[str]:
    """Return the UIDs of the nodes that are too close to a selected Pod. Unclaimed warm Pods are left out."""
    found: set[str] = set()
    for term in terms:
        pods = await _selected_pods(state, term)
        domains = _occupied_domains(state, pods, term.topology_key)
        for uid, node in state.fleet.nodes.items():
            if node.facts.labels.get(term.topology_key) in domains:
                found.add(uid)
    return frozenset(found)


async def _selected_pods(state: State, term: PodTerm) -> list[PodFacts]:
    query = {"labelSelector": ",".join([f"!{names.WARM_LABEL}", *term.selectors])}
    paths = [pod_path()] if term.namespaces is None else [pod_path(namespace) for namespace in term.namespaces]
    pods: list[PodFacts] = []
    for path in paths:
        listed = await list_all(state.api.client, path, query)
        pods.extend(decode_pod(raw) for raw in listed)
    return pods


def _occupied_domains(state: State, pods: Iterable[PodFacts], topology_key: str) -> set[str]:
    """Return the values of a topology label on the nodes that these Pods run on."""
    domains = set()
    for pod in pods:
        if not pod.bound or pod.terminal:
            continue
        node = state.fleet.by_name(pod.node_name)
        if node is not None and topology_key in node.facts.labels:
            domains.add(node.facts.labels[topology_key])
    return domains
