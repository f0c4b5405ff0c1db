"""Generates, from a seed, the nodes, rules, pools and Sandboxes that `test_pool_equivalence.py` runs."""

from dataclasses import dataclass, replace
from enum import Enum, auto
from random import Random

from tests.integration.support.applying import a_template_spec, an_image_spec

HOSTNAME = "kubernetes.io/hostname"
ZONE = "example.com/zone"
TAINT = "example.com/reserved"
LARGE_NODE_GIB = 64  # A node with this much memory has room for all Sandboxes and warm Pods of a test case.


class Avoids(Enum):
    """Says which Pods a Sandbox's required anti-affinity keeps away from it."""

    NOBODY = auto()
    ITS_OWN_KIND = auto()  # The Sandbox has the label "alone" and avoids Pods with that label.
    THE_LONE_KIND = auto()  # The Sandbox avoids Pods with the label "alone", but lacks that label itself.
    OTHER_TENANTS = auto()
    THE_RED_TENANT = auto()


@dataclass(frozen=True)
class Workload:
    """Describes a Sandbox or a pool's template. The tenant is a label whose key is free in every pool."""

    image: str
    gib: int
    is_non_root: bool
    has_pod_template: bool
    avoids: Avoids = Avoids.NOBODY
    topology_key: str = HOSTNAME
    tolerates_taints: bool = False
    has_deadline: bool = False  # A Pod with activeDeadlineSeconds is in the quota scope Terminating.
    tenant: str | None = None

    def labels(self, tenant_key):
        labels = {"alone": "yes"} if self.avoids is Avoids.ITS_OWN_KIND else {}
        return labels | ({tenant_key: self.tenant} if self.tenant else {})

    def spec(self, tenant_key, node_selector):
        program = {"image": self.image, "command": ["run"]}
        size = {"cpu": "1", "memory": f"{self.gib}Gi"}
        placement = {"placement": {"nodeSelector": node_selector}}
        if not self.has_pod_template:
            return an_image_spec(**size, **program, **placement, runAs="NonRoot" if self.is_non_root else "Root")
        pod = {"containers": [{"name": "main", **program, "resources": {"limits": size}}]}
        if self.is_non_root:
            pod["securityContext"] = {"runAsNonRoot": True, "runAsUser": 1000}
        if self.tolerates_taints:
            pod["tolerations"] = [{"key": TAINT, "operator": "Exists"}]
        if self.has_deadline:
            pod["activeDeadlineSeconds"] = 3600
        if self.avoids is not Avoids.NOBODY:
            term = {"topologyKey": self.topology_key, **self._avoided_pods(tenant_key)}
            pod["affinity"] = {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}
        return a_template_spec(**pod) | placement

    def _avoided_pods(self, tenant_key):
        if self.avoids is Avoids.OTHER_TENANTS:
            any_tenant = {"matchExpressions": [{"key": tenant_key, "operator": "Exists"}]}
            return {"labelSelector": any_tenant, "mismatchLabelKeys": [tenant_key]}
        labels = {tenant_key: "red"} if self.avoids is Avoids.THE_RED_TENANT else {"alone": "yes"}
        return {"labelSelector": {"matchLabels": labels}}


@dataclass(frozen=True)
class PoolPlan:
    template: Workload
    ready: int
    start: str


@dataclass(frozen=True)
class NodePlan:
    gib: int
    zone: str
    taint_effect: str | None
    limits: dict


@dataclass(frozen=True)
class Case:
    """Holds one generated case. Its rules are the taints, the node limits, the quota and the Pod Security level."""

    seed: int
    nodes: list[NodePlan]
    pools: list[PoolPlan]
    sandboxes: list[Workload]
    quota: dict | None
    # The namespace starts with the Pod Security level `first_security_level`. The test later changes it to
    # `security_level`.
    first_security_level: str
    security_level: str
    # The test applies its restrictions (taints, node limits, quota, Pod Security level) after it has started
    # `rules_before` Sandboxes. With 0, it applies them once the warm pools have filled. With None, it applies them
    # before the pools exist.
    rules_before: int | None

    @property
    def tenant_key(self):
        """A label key of this case alone, because anti-affinity over a key affects the pools of every namespace."""
        return f"tenant-{self.seed}"


def generate(seed):
    rng = Random(seed)
    nodes = [_node(rng) for _ in range(rng.randint(1, 3))]
    pools = [_pool(rng, nodes) for _ in range(rng.choice([1, 1, 2]))]
    sandboxes = [_sandbox(rng, rng.choice(pools).template) for _ in range(rng.randint(4, 6))]
    levels = rng.choice(["baseline"] * 4 + ["restricted"]), rng.choice(["baseline"] * 2 + ["restricted"])
    quota = _quota(rng) if rng.random() < 0.5 else None
    return Case(seed, nodes, pools, sandboxes, quota, *levels, rules_before=rng.choice([None, 0, 0, 0, 2]))


def _node(rng):
    limits = rng.choice([{}, {}, {}, {"maxSandboxes": rng.randint(0, 2)}, {"overcommitPercent": 25}])
    taint_effect = rng.choice([None, None, None, "NoSchedule", "PreferNoSchedule", "PreferNoSchedule"])
    return NodePlan(rng.choice([4, LARGE_NODE_GIB]), rng.choice("ab"), taint_effect, limits)


def _workload(rng):
    workload = Workload("busybox", rng.choice([1, 1, 2]), rng.random() < 0.4, has_pod_template=rng.random() < 0.6)
    if not workload.has_pod_template:
        return workload
    avoids = rng.choices(list(Avoids), weights=[2, 4, 1, 1, 1])[0]
    topology_key = rng.choice([HOSTNAME, HOSTNAME, ZONE])
    return replace(workload, avoids=avoids, topology_key=topology_key, tolerates_taints=rng.random() < 0.3)


def _pool(rng, nodes):
    template = _workload(rng)
    ready = rng.randint(2, 4)
    if template.avoids is Avoids.ITS_OWN_KIND:
        # These warm Pods have anti-affinity to each other, so size the pool for one Pod per node or per zone.
        ready = len(nodes) if template.topology_key == HOSTNAME else len({node.zone for node in nodes})
    return PoolPlan(template, ready, rng.choice(["AtOnce", "OnClaim"]))


def _sandbox(rng, template):
    """Return a Sandbox that matches a pool's template, competes with its Pods, or has nothing to do with it."""
    matching = [template] * 6
    competing = [
        replace(template, image="python"),
        replace(template, image="python", gib=3),
        replace(template, has_pod_template=True, has_deadline=True),
        replace(template, has_pod_template=True, avoids=Avoids.THE_RED_TENANT),
        replace(template, has_pod_template=True, avoids=Avoids.ITS_OWN_KIND),
    ]
    return replace(rng.choice([*matching, *competing, _workload(rng)]), tenant=rng.choice(["red", "blue"]))


def _quota(rng):
    amount = rng.randint(1, 4)
    hard = rng.choice([{"pods": str(amount)}, {"limits.cpu": str(amount)}, {"requests.memory": f"{amount + 1}Gi"}])
    return {"hard": hard, "scopes": rng.choice([[], [], ["NotTerminating"], ["Terminating"], ["NotBestEffort"]])}
