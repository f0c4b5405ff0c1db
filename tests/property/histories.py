"""Generates the histories of the liveness check: a small cluster, and forty things that happen to it."""

import asyncio
from itertools import count
from random import Random

from sandberth.control.settings import Settings
from sandberth.core.resources import Resources
from sandberth.kube.api.paths import pod_path, pool_path
from sandberth.kube.names import NAMESPACE
from tests.support.builders import GIB
from tests.support.virtualcluster import MISSING_COMMAND, MISSING_IMAGE, PRIORITIES, a_spec

STEPS = 40
SIZES = [
    ("100m", "512Mi", "8Gi"),
    ("2", "1Gi", "6Gi"),
    ("4", "2Gi", None),
    ("1", "6Gi", None),
    ("6", "12Gi", None),
    ("10m", "16Mi", None),
]
SIZES_WITH_A_LIMIT = SIZES[:2]
NODE_SETTINGS = [
    {},
    {},
    {},
    {"overcommitPercent": 100},
    {"overcommitPercent": 200},
    {"overcommitPercent": 800},
    {"maxSandboxes": 3},
]
FLAG_CHANGES = [
    ("best_of_k_max_overcommit", [100, 200, 400]),
    ("best_of_k_memory_ceiling", [0, 60, 80]),
    ("best_of_k_cpu_ceiling", [0, 100]),
]
DAEMON_SET = {"apiVersion": "apps/v1", "kind": "DaemonSet", "name": "daemon", "uid": "daemon", "controller": True}
SYSTEM_PODS = {"daemon": [DAEMON_SET], "operator": []}  # With their owners.
LESSON_SECONDS = 90  # A Sandbox that runs for so long teaches its usage.


class History:
    def __init__(self, rng):
        self._rng = rng
        self._restarts_rng = Random(str(rng.getstate()))  # Restarts happen beside the steps, and do not change them.
        has_unbound_pods = rng.random() < 0.35
        self.settings = Settings(scheduler_after_seconds=5 if has_unbound_pods else None)
        self.flags = {
            "best_of_k_cpu_ceiling": rng.choice([0, 100]),
            "best_of_k_memory_ceiling": rng.choice([0, 60, 80, 80]),
            "best_of_k_target_load": rng.choice([0, 0, 75]),
            "best_of_k_too_many_starting": rng.random() < 0.2,
        }
        # Beside unbound Pods, a Sandbox that can preempt others goes to kube-scheduler, which the model lacks.
        priorities = [""] if has_unbound_pods else ["", *PRIORITIES]
        self._namespaces = [f"team-{number}" for number in range(rng.randint(2, 4))]
        self._specs = [a_spec(*size, priority=rng.choice(priorities)) for size in rng.sample(SIZES, rng.randint(1, 3))]
        self._specs.append(a_spec(*rng.choice(SIZES_WITH_A_LIMIT)) | {"command": ["work"]})
        self._pool_specs = {}  # By namespace.
        self._submitted = 0
        self._claimed_uids = set()
        self._is_playing = True
        self._cluster = None

    async def play(self, cluster):
        rng = self._rng
        self._cluster = cluster
        cluster.api.grace_seconds = rng.choice([0, 2, 30])
        cluster.flaky_writes.rate = rng.choice([0, 0.1, 0.4])
        cluster.api.watchers.append(self._watch_claims)
        self._add_node("first", cpu="8", memory="16Gi")
        for namespace in self._namespaces:
            await self._set_up(namespace)
        standby = cluster.new_replica() if rng.random() < 0.3 else None
        takeover_step = rng.randrange(60)
        restarts = asyncio.create_task(self._restart_system_pods())

        for step in range(STEPS):
            if step == takeover_step:
                await cluster.hand_over_to(standby or cluster.new_replica())
            if rng.random() < 0.5:
                self._submit(rng.choice(self._namespaces), rng.choice(self._specs))
            else:
                await self._disturb(step)
            await asyncio.sleep(rng.choice([0, 0.02, 0.5, 3, 15]))
        restarts.cancel()
        self._end()

    async def _restart_system_pods(self):
        """In half of the histories, replace a daemon or an operator now and then. Its successor may differ or fail."""
        rng = self._restarts_rng
        cluster = self._cluster
        if rng.random() < 0.5:
            return
        for number in count():
            await asyncio.sleep(rng.choice([1, 7, 20]))
            node = rng.choice(list(cluster.reporters))
            name, owners = rng.choice(list(SYSTEM_PODS.items()))
            for pod in cluster.pods_on(node):
                if pod.name.startswith(name):
                    cluster.api.remove(pod_path(pod.namespace, pod.name))
            await asyncio.sleep(rng.choice([0.05, 2]))
            if node in cluster.reporters and rng.random() < 0.7:
                requests = {"cpu": "500m", "memory": rng.choice(["256Mi", "2Gi", "5Gi"])}
                spec = {"nodeName": node, "containers": [{"name": "main", "resources": {"requests": requests}}]}
                metadata = {"name": f"{name}-{number}", "namespace": NAMESPACE, "ownerReferences": owners}
                body = {"metadata": metadata, "spec": spec, "status": {"phase": "Pending"}}
                cluster.api.store(pod_path(NAMESPACE, metadata["name"]), body)

    async def _set_up(self, namespace):
        rng = self._rng
        cluster = self._cluster
        cluster.shares[namespace] = (rng.choice([0.02, 0.4, 1]), rng.choice([0.02, 0.3, 0.7]))
        if rng.random() < 0.2:
            cluster.api.quotas[namespace] = rng.randint(0, 4)
        match rng.choice(["no pool"] * 11 + ["pool"] * 4 + ["heavy pool"] * 4 + ["pool with a typo"]):
            case "pool":
                self._add_pool(namespace, rng.choice(self._specs))
            case "heavy pool":
                cluster.shares[namespace] = (rng.choice([0.02, 1]), 0.9)
                teacher = self._submit(namespace, self._specs[-1])
                await asyncio.sleep(LESSON_SECONDS)
                cluster.delete(namespace, teacher)
                self._add_pool(namespace, self._specs[-1])
            case "pool with a typo":
                self._add_pool(namespace, self._spec_with_a_typo())

    def _add_pool(self, namespace, spec):
        rng = self._rng
        start = rng.choice(["AtOnce", "OnClaim", "OnClaim"]) if spec.get("command") == ["work"] else "AtOnce"
        max_age = rng.choice(["1h"] * 7 + ["70s"])
        self._cluster.add_pool(namespace, spec, rng.choice([1, 3, 8]), start, max_age)
        self._pool_specs[namespace] = spec

    def _add_node(self, name, **size):
        self._cluster.set_node_settings(name, **self._rng.choice(NODE_SETTINGS))
        self._cluster.add_node(name, **size)
        if self._rng.random() < 0.3:
            self._cluster.add_other_pod(name, cpu="1500m", memory="256Mi")

    def _spec_with_a_typo(self):
        """Its size is that of no other spec, because the model does not run the command of a claimed Pod."""
        typo = self._rng.choice([{"image": MISSING_IMAGE}, {"command": MISSING_COMMAND}])
        lifetime = {"startDeadlineSeconds": self._rng.choice([60, 600])}
        return a_spec("200m", self._rng.choice(["256Mi", "5Gi"])) | typo | {"lifetime": lifetime}

    def _submit(self, namespace, spec):
        self._submitted += 1
        kind = "typo" if spec.get("image") == MISSING_IMAGE or spec.get("command") == MISSING_COMMAND else "box"
        name = f"{kind}-{self._submitted}"
        self._cluster.submit(namespace, name, spec | {"recovery": self._rng.choice(["Recreate", "Never"])})
        return name

    def _watch_claims(self, path, body, deleted):
        """Let something happen to the pool just before or after a hand-over, whose response may be lost too."""
        placement = body.get("status", {}).get("placement", {})
        pod_uid = placement.get("podUID")
        if "/sandboxes/" not in path or deleted or pod_uid is None or pod_uid in self._claimed_uids:
            return
        self._claimed_uids.add(pod_uid)
        if self._is_playing and self._rng.random() < 0.2:
            delay_seconds = self._rng.choice([0, 0.01, 0.03, 0.3])
            asyncio.get_running_loop().call_later(delay_seconds, self._disturb_pool, body["metadata"]["namespace"])

    def _disturb_pool(self, namespace):
        rng = self._rng
        cluster = self._cluster
        pool = cluster.api.objects.get(pool_path(namespace, "pool"))
        if pool is None:
            self._add_pool(namespace, self._pool_specs[namespace])
            return
        if "deletionTimestamp" in pool["metadata"]:
            return
        match rng.choice(["delete", "delete", "evict", "evict", "renew", "scale", "edit"]):
            case "delete":
                cluster.delete_pool(namespace, rng.choice(["background", "foreground", "orphan"]))
            case "evict":
                for pod in list(cluster.api.pods.values()):
                    if pod.namespace == namespace and pod.warm and pod.bound:
                        cluster.evict(pod)
            case "renew":
                cluster.renew_pool(namespace)
            case "scale":
                cluster.edit_pool(namespace, ready=rng.choice([0, 2, 8]))
            case "edit":
                self._pool_specs[namespace] = rng.choice(self._specs)
                cluster.edit_pool(namespace, start="AtOnce", template={"spec": self._pool_specs[namespace]})

    def _disturb_nodes(self, event, step):
        rng = self._rng
        cluster = self._cluster
        nodes = list(cluster.reporters)
        match event:
            case "new node" if len(nodes) < 3:
                self._add_node(f"node-{step}", cpu=rng.choice(["2", "8"]), memory=rng.choice(["8Gi", "16Gi"]))
            case "lost node" if len(nodes) > 1:
                cluster.remove_node(rng.choice(nodes))
            case "node settings":
                cluster.set_node_settings(rng.choice(nodes), **rng.choice(NODE_SETTINGS))
            case "cordon":
                cluster.cordon(rng.choice(nodes), is_cordoned=rng.random() < 0.3)

    async def _disturb(self, step):
        rng = self._rng
        cluster = self._cluster
        sandboxes = list(cluster.leader.state.stores.sandboxes)
        nodes = list(cluster.reporters)
        often = ["end"] * 5 + ["peak", "claims"] * 2
        rarely = ["new node", "lost node", "node settings", "cordon", "quota", "usage", "flag", "typo", "pool"]
        match rng.choice(often + rarely):
            case "end" if sandboxes:
                seen = rng.choice(sandboxes)
                cluster.delete(seen.namespace, seen.name)
            case "peak":
                cluster.background[rng.choice(nodes)] = Resources(rng.choice([0, 6000]), rng.choice([0, 4, 12]) * GIB)
            case "claims" if self._pool_specs:
                await self._claim_while_the_pool_refills()
            case "pool" if self._pool_specs:
                self._disturb_pool(rng.choice(list(self._pool_specs)))
            case "new node" | "lost node" | "node settings" | "cordon" as event:
                self._disturb_nodes(event, step)
            case "quota" if cluster.api.quotas:
                cluster.api.quotas[rng.choice(list(cluster.api.quotas))] += 2
            case "usage":
                cluster.shares[rng.choice(list(cluster.shares))] = (rng.random(), rng.random())
            case "flag":
                flag, values = rng.choice(FLAG_CHANGES)
                cluster.set_flags(**{flag: rng.choice(values)})
            case "typo":
                self._submit(rng.choice(self._namespaces), self._spec_with_a_typo())

    async def _claim_while_the_pool_refills(self):
        namespace = self._rng.choice(list(self._pool_specs))
        names = []
        for _ in range(4):
            names.append(self._submit(namespace, self._pool_specs[namespace]))
            await asyncio.sleep(self._rng.uniform(1, 2))
        for name in names[1:]:
            self._cluster.delete(namespace, name)

    def _end(self):
        """Leave the cluster busy, or to its pools. Foreign load stays, ends, or takes most of each node."""
        rng = self._rng
        cluster = self._cluster
        self._is_playing = False
        cluster.flaky_writes.rate = 0
        if rng.random() < 0.4:
            for seen in cluster.leader.state.stores.sandboxes:
                cluster.delete(seen.namespace, seen.name)
        match rng.choice(["stays", "ends", "ends", "grows", "grows"]):
            case "ends":
                cluster.background.clear()
            case "grows":
                for node in cluster.leader.state.fleet.nodes.values():
                    cluster.background[node.facts.name] = Resources(0, int(0.75 * node.facts.allocatable.memory_bytes))
