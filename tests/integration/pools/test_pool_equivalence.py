"""Tests that a pool changes only how fast a Sandbox starts, on cases that are generated from a seed.

Each case runs in two namespaces with equal nodes and rules, and only one of them has the pools. Placement is random,
so the two cannot simply be compared at the end. Instead, each Sandbox starts first in the namespace with the pools.

- If it runs, a copy without the pools must run on the corresponding node, and as the same user.
- If it waits, a copy without the pools is tried on each node. If one runs, the Sandbox must come to run too.

After each step, both namespaces thus have the same Sandboxes on corresponding nodes.
"""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pprint import pformat

import pytest

from sandberth.kube import names
from tests.integration.conftest import temporary_namespace
from tests.integration.support.applying import set_pod_security
from tests.integration.support.harness import wait_for
from tests.integration.support.node_group import LABEL, condition, node_group_in
from tests.integration.support.pool_cases import HOSTNAME, LARGE_NODE_GIB, TAINT, ZONE, generate
from tests.integration.support.pools import pool_body

pytestmark = pytest.mark.integration

# Each seed generates the situation described beside it. Choose new seeds if `pool_cases.generate` changes.
CI_SEEDS = (
    48576,  # Tenant A's Sandbox has anti-affinity to tenant B. B's Sandbox matches a warm Pod on the same node.
    2718,  # Sandboxes of two tenants match the same pool and have anti-affinity to each other.
    2711,  # Every node has a warm Pod whose anti-affinity keeps out a Sandbox that does not match the pool.
    24892,  # Warm Pods have anti-affinity to a Sandbox, but the Sandbox has none to them.
    465,  # A namespace gets the Pod Security level `restricted` while its warm Pods run as root.
    3418,  # A scoped ResourceQuota is added that allows fewer Pods than a pool already has.
    23265,  # A node's maxSandboxes is lowered to 1 after a pool has created its warm Pods.
    87836,  # A node with warm Pods gets a PreferNoSchedule taint.
)
SOAK_SEEDS = [range(first, first + 6) for first in range(0, 120, 6)]
# Because of a cache, a new admission rule takes up to this long to apply to Sandboxes that take warm Pods.
ADMISSION_WINDOW_SECONDS = 10
START_SECONDS = 60


class Side:
    """One of the two namespaces of a case, with its own nodes. A node is identified by its index in the case."""

    def __init__(self, case, objects, node_group):
        self._case = case
        self._objects = objects
        self._group = node_group
        self._namespace = node_group.namespace
        self._nodes = [node_group.add_node(cpu="8", memory=f"{n.gib}Gi", labels={ZONE: n.zone}) for n in case.nodes]
        set_pod_security(self._objects, self._namespace, case.first_security_level)

    def apply_rules(self):
        """Apply the Pod Security level, quota, taints and node limits, and wait until they are in force."""
        case = self._case
        group = self._group
        set_pod_security(self._objects, self._namespace, case.security_level)
        if case.quota is not None:
            metadata = {"name": "quota", "namespace": self._namespace}
            self._objects.create(
                {"apiVersion": "v1", "kind": "ResourceQuota", "metadata": metadata, "spec": case.quota}
            )
            wait_for(lambda: self._objects.get("ResourceQuota", "quota", self._namespace)["status"].get("used"))
        for name, node in zip(self._nodes, case.nodes, strict=True):
            if node.taint_effect:
                group.set_node(name, taints=[{"key": TAINT, "effect": node.taint_effect}])
            if node.limits:
                group.set_capacity(name, **node.limits)
        # Wait until the operator has seen the new taints and node limits. Watch events arrive in order, so it is enough
        # to mark an extra node unschedulable and wait for the operator to see that. Marking one of the existing nodes
        # would delete its warm Pods.
        marker = group.add_node(labels={LABEL: "unused"})
        group.set_capacity(marker, unschedulable=True)
        group.wait_for_metric("schedulable", {marker: 0})

    def fill_pools(self):
        """Create the pools one after the other, and let each fill as far as it can."""
        key = self._case.tenant_key
        for index, plan in enumerate(self._case.pools):
            name = f"pool-{index}"
            template = plan.template.spec(key, self._group.selector)
            spec = {"ready": plan.ready, "start": plan.start, "freeKeys": [key]}
            body = pool_body(self._namespace, template, metadata={"labels": plan.template.labels(key)}, **spec)
            self._objects.create(body | {"metadata": {"name": name, "namespace": self._namespace}})
            wait_for(lambda name=name: self._has_stopped_filling(name), START_SECONDS, f"{name} stops filling")

    def _has_stopped_filling(self, name):
        status = self._objects.get(names.SANDBOXPOOL_KIND, name, self._namespace).get("status", {})
        is_filling = condition(status, "Ready").get("reason", "Filling") == "Filling"
        return not is_filling or any(map(is_unschedulable, self._objects.list("Pod", self._namespace)))

    def start(self, name, workload, node=None):
        """Create a Sandbox, which may use only the given node if there is one."""
        key = self._case.tenant_key
        pinned = {} if node is None else {HOSTNAME: self._nodes[node]}
        self._group.apply(name, workload.spec(key, pinned), labels=workload.labels(key))

    def runs(self, name):
        return self._group.status(name).get("phase") == "Running"

    def runs_at_first_try(self, name):
        """Wait until a Sandbox runs or meets its first obstacle, and return whether it runs."""

        def has_a_result():
            status = self._group.status(name)
            if status.get("phase") == "Running" or condition(status, "Placed").get("status") == "False":
                return True
            return is_unschedulable(self._objects.get("Pod", name, self._namespace) or {})

        wait_for(has_a_result, START_SECONDS, lambda: f"{name} runs or waits: {self._group.status(name)}")
        return self.runs(name)

    def can_run(self, name, workload, node):
        """Try a Sandbox on one node, and delete it again. A passing obstacle may hide that it could run."""
        name = f"{name}-on-{node}"
        self.start(name, workload, node)
        runs = self.runs_at_first_try(name)
        self.delete(name)
        return runs

    def must_run(self, name, because):
        """Wait until a Sandbox runs, and return its Pod and its node."""

        def problem():
            return f"{name} runs, because {because}: {self._group.status(name).get('conditions')}"

        def running_pod():
            status = self._group.status(name)
            pod = status.get("phase") == "Running" and self._objects.get("Pod", status["podName"], self._namespace)
            # When a Sandbox takes a warm Pod, the Sandbox's status names the Pod a moment before the Pod loses the
            # label that marks it as warm.
            return pod and names.WARM_LABEL not in pod["metadata"]["labels"] and pod

        pod = wait_for(running_pod, START_SECONDS, problem)
        return pod, self._nodes.index(pod["spec"]["nodeName"])

    def delete(self, name):
        """Delete a Sandbox, and wait until its Pod is gone."""

        def is_gone():
            pods = self._objects.list("Pod", self._namespace)
            return all(owner["name"] != name for pod in pods for owner in pod["metadata"]["ownerReferences"])

        self._group.delete(name)
        wait_for(is_gone, START_SECONDS, f"the Pod of {name} is gone")


def is_unschedulable(pod):
    return condition(pod.get("status", {}), "PodScheduled").get("status") == "False"


def identity(pod):
    """Return the fields that decide as whom a Pod runs, and which policies select it."""
    spec = pod["spec"]
    main = pod["spec"]["containers"][0]
    labels = pod["metadata"]["labels"]
    return {
        "labels": {key: labels[key] for key in labels.keys() - {names.POOL_LABEL, names.ATTEMPT_LABEL}},
        "pod": {key: spec.get(key) for key in ("securityContext", "serviceAccountName", "priority")},
        "container": {key: main.get(key) for key in ("securityContext", "image")},
    }


def compare_sandbox(case, name, workload, pooled, plain):
    """Run one Sandbox with and without the pools. Return whether it has started warm."""
    pooled.start(name, workload)
    if not pooled.runs_at_first_try(name):
        can_run_without_pools = any(plain.can_run(name, workload, node) for node in range(len(case.nodes)))
        if not can_run_without_pools and not pooled.runs(name):
            pooled.delete(name)
            return False
    pod, node = pooled.must_run(name, because="it runs without the pools")
    is_warm = names.POOL_LABEL in pod["metadata"]["labels"]

    if is_warm and case.nodes[node].taint_effect == "PreferNoSchedule" and not workload.tolerates_taints:
        # A Sandbox may take a warm Pod on a PreferNoSchedule node only if no untainted node has room. The test looks
        # for room in a twin set of nodes that has no warm pools. It skips small nodes, because warm Pods may fill a
        # small node while its twin has room.
        for index, other in enumerate(case.nodes):
            if (other.taint_effect, other.gib, other.limits) == (None, LARGE_NODE_GIB, {}):
                is_possible = plain.can_run(f"{name}-untainted", workload, index)
                assert not is_possible, f"{name} took a warm Pod on a tainted node, although node {index} has room"

    plain.start(name, workload, node)
    cold_pod, _ = plain.must_run(name, because=f"it runs on node {node} with the pools")
    assert identity(pod) == identity(cold_pod), f"{name} runs as somebody else with the pools"
    return is_warm


def compare_case(case, pooled, plain):
    """Run the Sandboxes of a case one at a time, and return how many have started warm."""
    if case.rules_before is None:
        pooled.apply_rules()
        plain.apply_rules()
    pooled.fill_pools()
    warm_starts = 0
    for index, workload in enumerate(case.sandboxes):
        if index == case.rules_before:
            pooled.apply_rules()
            plain.apply_rules()
            if index > 0:
                time.sleep(ADMISSION_WINDOW_SECONDS)
        warm_starts += compare_sandbox(case, f"box-{index}", workload, pooled, plain)
    return warm_starts


@pytest.mark.parametrize(
    "seeds",
    [CI_SEEDS, *(pytest.param(seeds, marks=pytest.mark.soak) for seeds in SOAK_SEEDS)],
    ids=lambda seeds: "seeds-" + "-".join(map(str, seeds)),
)
def test_claiming_a_warm_pod_changes_neither_the_nodes_a_sandbox_may_run_on_nor_the_user_it_runs_as(
    cluster, objects, operator, unique_name, seeds
):
    def run(case):
        with ExitStack() as stack:
            sides = []
            for suffix in ("pooled", "plain"):
                namespace = stack.enter_context(temporary_namespace(f"{unique_name}-{case.seed}-{suffix}", objects))
                node_group = stack.enter_context(node_group_in(cluster, objects, namespace, operator))
                sides.append(Side(case, objects, node_group))
            return compare_case(case, *sides)

    with ThreadPoolExecutor(len(seeds)) as threads:
        runs = [(case, threads.submit(run, case)) for case in map(generate, seeds)]

    failures = [f"seed {case.seed}: {each.exception()!r}\n{pformat(case)}" for case, each in runs if each.exception()]
    assert not failures, "\n\n".join(failures)
    assert sum(each.result() for _, each in runs) > 0, "no Sandbox started warm, so these seeds have tested nothing"
