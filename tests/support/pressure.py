"""Builds nodes with running Sandboxes and reported usage, for tests of placement under pressure."""

from dataclasses import replace
from random import Random

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.placement.eligibility import rejection
from sandberth.core.placement.parameters import Parameters
from sandberth.core.resources import Requests
from tests.support.builders import (
    GIB,
    NOW_S,
    a_fleet,
    a_node,
    a_pod,
    a_report,
    a_size,
    an_allocatable,
    some_requirements,
)
from tests.support.placing import place

ON = Parameters(mode=AccountingMode.OPTIMISTIC, projected_usage=True)
ONE_SIZE = some_requirements(100, GIB)
BURSTING = some_requirements(100, GIB, requests=Requests(100, GIB, memory_burst_bytes=7 * GIB))


def fleet_of(*names):
    size = an_allocatable(cpu_millicores=8_000, memory_bytes=10 * GIB)
    return a_fleet(*(a_node(name, allocatable=size) for name in names))


def run(fleet, name, requirements, node="a", *, starting=False, warm=False, is_sandbox=True, namespace=""):
    sizes = {"nominal": requirements.nominal, "requests": requirements.requests}
    pod = a_pod(name if is_sandbox else None, pod_uid=name, node_name=node, starting=starting, **sizes)
    fleet.ledger.pod_observed(replace(pod, namespace=namespace))
    if warm:
        fleet.mark_warm(name, waits_for_claim=True)


def report(fleet, node="a", *, used_gib=0.0, used_cpu=0, complete=True, age=0, figures=None):
    account = fleet.by_name(node).account
    listed = {}
    if complete:
        listed = {each.attempt_id: each.nominal for each in account.allocations.values() if each.attempt_id}
    used = None if used_gib is None else a_size(used_cpu, int(used_gib * GIB))
    sequence = account.report.sequence + 1
    fields = {
        "allocated": account.held,
        "used": used,
        "sandboxes": listed,
        "complete": complete,
        "sandbox_memory": figures,
    }
    fleet.accept_report(a_report(account.node_uid, sequence, **fields), NOW_S - age)


def why_not(fleet, requirements=BURSTING, parameters=ON, now_s=NOW_S):
    return rejection(fleet.by_name("a"), requirements, frozenset(), parameters, now_s)


def fill(fleet, requirements, parameters=ON, max_sandboxes=1000):
    """Place Sandboxes until one finds no node, and return their nodes' names in order."""
    nodes = []
    rng = Random(1)
    while len(nodes) < max_sandboxes:
        attempt = f"new-{len(nodes)}-{rng.random()}"
        chosen = place(fleet, attempt, requirements, parameters=parameters, rng=rng, now_s=NOW_S).chosen
        if chosen is None:
            break
        nodes.append(chosen.node.facts.name)
    return nodes
