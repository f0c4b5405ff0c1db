"""Defines when one Sandbox can stand for others, so that a backlog needs few decisions.

Which nodes are eligible depends on two keys. The spec key is fixed. The namespace key holds what the operator has
learned about a namespace, and changes with reports, so it must not be stored. A rule of `eligibility.py` that reads
anything else about a Sandbox must add that here.
"""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from operator import le
from typing import NamedTuple

from sandberth.core.nodes.constraints import Rejection
from sandberth.core.placement.ceilings import AT_A_CEILING, active_ceilings
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Fleet
from sandberth.core.placement.parameters import Parameters

# A node that rejects a Sandbox for one of these reasons may still take an equal one of another namespace.
DEPENDS_ON_NAMESPACE = AT_A_CEILING | {Rejection.STARTS_FAILING, Rejection.KEPT}


def spec_key(requirements: Requirements) -> Requirements:
    """Return the requirements without the namespace, and without the images, which only rank the nodes."""
    return replace(requirements, namespace="", images=())


class NamespaceKey(NamedTuple):
    expected_usage: tuple[int, ...]  # Of each resource whose ceiling may apply.
    closed_nodes: frozenset[str]
    is_untested: bool  # Then one Sandbox may cross the memory ceiling.

    def covers(self, other: "NamespaceKey") -> bool:
        """Return whether each node that rejects this namespace rejects the other too."""
        if other.is_untested and not self.is_untested:
            return False
        uses_no_more = all(map(le, self.expected_usage, other.expected_usage))
        return uses_no_more and self.closed_nodes <= other.closed_nodes


class NamespaceKeys:
    """Compares namespaces for one spec key, as they are now."""

    def __init__(self, fleet: Fleet, requirements: Requirements, parameters: Parameters) -> None:
        self._profile = requirements.profile
        self._failing = fleet.starts.failing()
        self._learned = [
            fleet.usage.learned[ceiling.resource]
            for ceiling in active_ceilings(parameters)
            if ceiling.resource.is_learned(self._profile)
        ]

    def key_of(self, namespace: str) -> NamespaceKey:
        profile = self._profile._replace(namespace=namespace)
        expected_usage = [learned.estimate(profile).expected for learned in self._learned]
        closed_nodes = [health.node_uid for health in self._failing if health.is_closed_to(namespace)]
        is_untested = any(learned.is_untested(profile) for learned in self._learned)
        return NamespaceKey(tuple(expected_usage), frozenset(closed_nodes), is_untested)

    def uncovered(self, namespaces: Iterable[str]) -> Iterator[str]:
        """Yield each namespace that may find a node even if all earlier ones find none."""
        lowest: list[NamespaceKey] = []
        for namespace in namespaces:
            key = self.key_of(namespace)
            if any(earlier.covers(key) for earlier in lowest):
                continue
            lowest = [earlier for earlier in lowest if not key.covers(earlier)]
            lowest.append(key)
            yield namespace
            if not self._learned and not self._failing:
                return  # All keys are equal.
