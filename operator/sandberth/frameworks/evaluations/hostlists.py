"""Gives a plan the network Hosts for a task's list, or says why the gateway cannot serve it. The module has no I/O."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from ipaddress import ip_address

from sandberth.frameworks.evaluations.framework import Framework
from sandberth.frameworks.evaluations.plan import ConfigError, Plan
from sandberth.kube.hostnames import allowed_hosts_in, is_listed

ALL_HOSTS = "*"
ONLY_WEB = "only HTTP and TLS to public names on the ports 80 and 443"


def with_difference(framework: Framework, plan: Plan, difference: str) -> Plan:
    """Raise ConfigError for a difference from Docker, or only add a warning if the user accepts it."""
    if not plan.accepts_differences:
        raise ConfigError(f"{difference}. {framework.acceptance}")
    return replace(plan, warnings=(*plan.warnings, difference))


def is_local(host: str) -> bool:
    """Return whether a name or an address is the Sandbox's own, whatever its task says."""
    try:
        address = ip_address(host)
    except ValueError:
        return host == "localhost"
    return address.is_loopback or address.is_unspecified


def served_hosts(entries: Sequence[str], host_names: Mapping[str, str]) -> list[str]:
    """Return `allowedHosts` for a task's list. Raises ValueError for what the gateway cannot serve."""
    # Harbor lists the host of an agent's model even if that is localhost, or another service of the task.
    hosts = allowed_hosts_in(each for each in entries if not is_local(host_names.get(each, each)))
    for name, address in host_names.items():
        if ALL_HOSTS not in hosts and is_listed(name, hosts) and not is_local(address):
            raise ValueError(f"`extra_hosts` gives {name} an address, which bypasses the gateway: remove that entry")
    return hosts


def with_list(framework: Framework, plan: Plan, key: str, entries: Sequence[str]) -> Plan:
    """Apply a list that Docker would ignore. So if it cannot be enforced, the user may accept the whole internet."""
    if plan.fields.get("network") == "Isolated":
        return plan
    try:
        hosts = served_hosts(entries, plan.host_names)
    except ValueError as error:
        return with_unenforced_list(framework, plan, key, str(error))
    if ALL_HOSTS in hosts:
        return with_unenforced_list(framework, plan, key, f"`*` would allow {ONLY_WEB}: remove the list")
    if not hosts:
        return _isolated(plan)
    return replace(_limited_to(plan, hosts), may_drop_list=True)


def with_unenforced_list(framework: Framework, plan: Plan, key: str, why: str) -> Plan:
    difference = f"{key} cannot be enforced, so it would reach every public address; {why}"
    return without_list(with_difference(framework, plan, difference))


def without_list(plan: Plan) -> Plan:
    """Return the plan with the network Internet."""
    fields = plan.fields | {"network": "Internet"}
    fields.pop("allowed_hosts", None)
    return replace(plan, fields=fields, may_drop_list=False)


def with_phases(framework: Framework, plan: Plan, phases: Sequence[Sequence[str]]) -> Plan:
    """Apply the lists of a task's phases, which Docker would enforce. The Sandbox starts with the first.

    A public phase has ALL_HOSTS, and a closed one has nothing. A task that is always one of these needs no gateway.
    """
    plan = replace(plan, phases=phases)
    if plan.fields.get("network") == "Isolated" or all(ALL_HOSTS in each for each in phases):
        return plan
    try:
        lists = [served_hosts(each, plan.host_names) for each in phases]
    except ValueError as error:
        raise ConfigError(f"the allowed hosts, which include that of an agent's model, are rejected: {error}") from None
    if not any(lists):
        return _isolated(plan)
    if any(ALL_HOSTS in each for each in lists):
        difference = f"the task limits its network in some phases, so its public phases reach {ONLY_WEB}"
        plan = with_difference(framework, plan, difference)
    return _limited_to(plan, lists[0])


def _isolated(plan: Plan) -> Plan:
    return replace(plan, fields=plan.fields | {"network": "Isolated"})


def _limited_to(plan: Plan, hosts: list[str]) -> Plan:
    return replace(plan, fields=plan.fields | {"network": "Hosts", "allowed_hosts": hosts})
