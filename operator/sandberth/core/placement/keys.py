"""Defines when one Sandbox can stand for others, so that a backlog needs few decisions.

If one of many equal Sandboxes finds no node, the others need not try. But equal specs are not enough: a ceiling may
reject a Sandbox whose namespace is known to use much memory, and admit the same spec from a namespace that uses little.
If the first stood for both, the second could wait for ever.

So which nodes are eligible depends on two keys. The spec key is fixed. The namespace key holds what the operator has
learned about a namespace, and changes with reports, so it must not be stored. A rule of `eligibility.py` that reads
anything else about a Sandbox must add that here.
"""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from operator import le
from typing import NamedTuple

from sandberth.core.placement.ceilings import active_ceilings
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Fleet
from sandberth.core.placement.parameters import Parameters


def spec_key(requirements: Requirements) -> Requirements:
    """Return the requirements without the namespace, and without the images, which only rank the nodes."""
    return replace(requirements, namespace="", images=())


class NamespaceKey(NamedTuple):
    expected_usage: tuple[int, ...]  # Of each resource whose ceiling may apply.
    closed_nodes: frozenset[str]
    is_untested: bool  # Then one Sandbox may cross the memory ceiling.

    def covers(self, other: "NamespaceKey") -> bool:
        """Return whether each node that rejects this namespace rejects the other too, which then need not try.

        If a Sandbox that is expected to use 1Gi is stopped by a ceiling, so is one of 4Gi, but not the other way round.
        Nor is the other covered if it may use a failing node that this one may not, or if only it may cross a ceiling.
        """
        if other.is_untested and not self.is_untested:
            return False
        uses_no_more = all(map(le, self.expected_usage, other.expected_usage))
        return uses_no_more and self.closed_nodes <= other.closed_nodes


class NamespaceKeys:
    """Compares namespaces for one spec key, as they are now."""

    def __init__(self, fleet: Fleet, requirements: Requirements, parameters: Parameters) -> None:
        self._profile = requirements.profile
        self._failing = fleet.starts.failing()
        self._histories = [
            fleet.usage.histories[ceiling.resource]
            for ceiling in active_ceilings(parameters)
            if ceiling.resource.is_learned(self._profile)
        ]

    def key_of(self, namespace: str) -> NamespaceKey:
        profile = self._profile._replace(namespace=namespace)
        expected_usage = [histories.estimate(profile).expected for histories in self._histories]
        closed_nodes = [health.node_uid for health in self._failing if health.is_closed_to(namespace)]
        is_untested = any(histories.is_untested(profile) for histories in self._histories)
        return NamespaceKey(tuple(expected_usage), frozenset(closed_nodes), is_untested)

    def uncovered(self, namespaces: Iterable[str]) -> Iterator[str]:
        """Yield the namespaces that are worth a try of their own, because no earlier one covers them.

        If three wait in this order, and are expected to use 4Gi, 1Gi and 2Gi, these are the first two. The third can
        find a node only if the second can.
        """
        lowest: list[NamespaceKey] = []
        for namespace in namespaces:
            key = self.key_of(namespace)
            if any(earlier.covers(key) for earlier in lowest):
                continue
            lowest = [earlier for earlier in lowest if not key.covers(earlier)]
            lowest.append(key)
            yield namespace
            if not self._histories and not self._failing:
                return  # All keys are equal.
