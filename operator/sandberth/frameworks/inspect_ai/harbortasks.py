"""Restores the network of a Harbor task under inspect-harbor, which leaves its list and its phases out of the sandbox.

The whole task.toml is still in the sample's metadata.
"""

from collections.abc import Mapping
from typing import Any

from sandberth.frameworks.evaluations.hostlists import ALL_HOSTS, with_difference, with_list, with_unenforced_list
from sandberth.frameworks.evaluations.plan import Plan
from sandberth.frameworks.inspect_ai.framework import INSPECT

_PHASES = ("agent", "verifier")
_KEY = "allowed_hosts in task.toml"


def with_harbor_network(plan: Plan, metadata: Mapping[str, Any]) -> Plan:
    """Return the plan with the list of the sample's Harbor task, if it has one. Raises ConfigError."""
    config = metadata.get("harbor_config")
    if not isinstance(config, Mapping):
        return plan
    baseline = _hosts_of(config.get("environment"), inherited={ALL_HOSTS})
    hosts = set(baseline)  # One list has to serve all phases.
    for phase in _PHASES:
        if (own := _hosts_of(config.get(phase), inherited=baseline)) != baseline:
            difference = f"[{phase}] in task.toml has a network of its own, which inspect-harbor ignores: use Harbor"
            plan = with_difference(INSPECT, plan, difference)
            hosts |= own
    if ALL_HOSTS in baseline or plan.fields.get("network") == "Isolated":
        return plan
    if ALL_HOSTS in hosts:
        return with_unenforced_list(INSPECT, plan, _KEY, "one of its phases is public")
    return with_list(INSPECT, plan, _KEY, sorted(hosts))


def _hosts_of(section: Mapping[str, Any] | None, *, inherited: set[str]) -> set[str]:
    if not section or not section.get("network_mode"):
        return inherited
    if section["network_mode"] == "public":
        return {ALL_HOSTS}
    return set(section.get("allowed_hosts") or ())
