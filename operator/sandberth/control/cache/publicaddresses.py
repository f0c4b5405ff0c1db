"""Tracks the addresses of Pods and nodes that no range of the policy for `Internet` excludes."""

from collections.abc import Collection

from sandberth.kube.resources.network import unblocked_version
from sandberth.kube.resources.nodes import NodeObject
from sandberth.kube.resources.pods import PodFacts


class PublicAddresses:
    def __init__(self, blocked_ranges: tuple[str, ...]) -> None:
        self._blocked_ranges = blocked_ranges
        # One address of each Pod or Node, by IP version and then by the object's UID.
        self._by_version: dict[int, dict[str, str]] = {4: {}, 6: {}}

    def oldest(self, ip_versions: Collection[int]) -> str | None:
        """Return an address of these families. The oldest changes least often, which saves status writes."""
        return next((each for version in ip_versions for each in self._by_version[version].values()), None)

    def apply_pod(self, old: PodFacts | None, new: PodFacts | None) -> None:
        pod = new or old
        if pod is not None and _live_addresses(old) != _live_addresses(new):
            self._replace(pod.uid, _live_addresses(new))

    def apply_node(self, old: NodeObject | None, new: NodeObject | None) -> None:
        node = new or old
        if node is not None and _internal_addresses(old) != _internal_addresses(new):
            self._replace(node.metadata.uid, _internal_addresses(new))

    def _replace(self, uid: str, addresses: tuple[str, ...]) -> None:
        for by_uid in self._by_version.values():
            by_uid.pop(uid, None)
        for address in addresses:
            if version := unblocked_version(address, self._blocked_ranges):
                self._by_version[version][uid] = address


def _live_addresses(pod: PodFacts | None) -> tuple[str, ...]:
    return () if pod is None or pod.terminal else pod.addresses


def _internal_addresses(node: NodeObject | None) -> tuple[str, ...]:
    return () if node is None else node.status.internal_addresses
