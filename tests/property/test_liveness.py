"""Whatever features meet, a Sandbox that fits starts. `make liveness` runs this for many more seeds.

Each seed is a random history of a small cluster. Once that has come to rest, the test judges each waiting Sandbox by
its own spec. The safety net is off, so that it cannot hide a missed wake-up.
"""

import asyncio
import os
from math import inf
from random import Random

import pytest

from sandberth.control.pools import controller, preemption, refill
from sandberth.control.sandboxes import waiting
from sandberth.control.scheduling.requirements import requirements_of
from sandberth.control.settings import Settings
from sandberth.core.placement import keeping
from sandberth.core.resources import Resources
from tests.support.builders import GIB
from tests.support.seeds import FIRST_SEED
from tests.support.virtualcluster import PRIORITIES, a_spec, virtual_cluster
from tests.support.virtualtime import in_virtual_time

SEED_COUNT = int(os.environ.get("SANDBERTH_SEEDS", "30"))
TURNS_CHANGE_DURING_A_TAKEOVER = 641
SEEDS = sorted({*range(FIRST_SEED, FIRST_SEED + SEED_COUNT), TURNS_CHANGE_DURING_A_TAKEOVER})
SIZES = [
    ("100m", "512Mi", "8Gi"),
    ("2", "1Gi", "6Gi"),
    ("4", "2Gi", None),
    ("1", "6Gi", None),
    ("6", "12Gi", None),
    ("10m", "16Mi", None),
]
SETTLING_SECONDS = 100
CHECK_SECONDS = 15
MAX_HOLD_SECONDS = 3600


@pytest.fixture(autouse=True)
def _no_safety_net_and_slower_polls(monkeypatch):
    monkeypatch.setattr(waiting, "SAFETY_NET_PAUSE_SECONDS", inf)
    monkeypatch.setattr(keeping, "TAKE_WITHIN_SECONDS", inf)
    # These polls would take most of the test's time.
    monkeypatch.setattr(preemption, "_INTERVAL_SECONDS", 3.0)
    monkeypatch.setattr(preemption, "_PAUSE_FACTOR", 0)
    monkeypatch.setattr(refill, "_NO_NODE_RETRY_SECONDS", 10.0)
    monkeypatch.setattr(controller, "_RECHECK_SECONDS", 10.0)


async def play_history(cluster, rng, priorities):
    namespaces = [f"team-{number}" for number in range(rng.randint(2, 4))]
    specs = [a_spec(*size, priority=rng.choice(priorities)) for size in rng.sample(SIZES, rng.randint(1, 3))]
    specs.append(a_spec(*rng.choice(SIZES[:2])))
    for namespace in namespaces:
        cluster.shares[namespace] = (rng.choice([0.02, 0.4, 1]), rng.choice([0.02, 0.3, 0.7]))
        if rng.random() < 0.2:
            cluster.api.quotas[namespace] = rng.randint(0, 4)
        if rng.random() < 0.15:
            cluster.add_pool(namespace, rng.choice(specs), ready=rng.randint(1, 3))
    cluster.add_node("first")
    standby = cluster.new_replica() if rng.random() < 0.3 else None
    takeover_step = rng.randrange(60)

    for step in range(40):
        if step == takeover_step:
            await cluster.hand_over_to(standby or cluster.new_replica())
        if rng.random() < 0.6:
            spec = rng.choice(specs) | {"recovery": "Recreate"}
            cluster.submit(rng.choice(namespaces), f"box-{step}", spec)
        else:
            disturb(cluster, rng, step)
        await asyncio.sleep(rng.choice([0, 0.02, 0.5, 3, 15]))
    cluster.background.clear()


def disturb(cluster, rng, step):
    sandboxes = list(cluster.leader.state.stores.sandboxes)
    nodes = list(cluster.reporters)
    match rng.choice(["end"] * 5 + ["peak", "peak", "new node", "lost node", "quota", "usage"]):
        case "end" if sandboxes:
            seen = rng.choice(sandboxes)
            cluster.delete(seen.namespace, seen.name)
        case "peak":
            cluster.background[rng.choice(nodes)] = Resources(rng.choice([0, 6000]), rng.choice([0, 4, 12]) * GIB)
        case "new node" if len(nodes) < 3:
            cluster.add_node(f"node-{step}", cpu=rng.choice(["2", "8"]), memory=rng.choice(["8Gi", "16Gi"]))
        case "lost node" if len(nodes) > 1:
            cluster.remove_node(rng.choice(nodes))
        case "quota" if cluster.api.quotas:
            cluster.api.quotas[rng.choice(list(cluster.api.quotas))] += 2
        case "usage":
            cluster.shares[rng.choice(list(cluster.shares))] = (rng.random(), rng.random())


def waiting_requirements(cluster):
    """Return the requirements of each Sandbox that has no node although its quota allows a Pod, by UID."""
    state = cluster.leader.state
    found = {}
    for seen in state.stores.sandboxes:
        if seen.phase in {"Starting", "Running"}:
            continue
        assert seen.waiting_reason, f"{seen.name} does not say why it waits"
        if state.pod_of(seen.uid) is not None or not cluster.api.is_at_quota(seen.namespace):
            found[seen.uid] = requirements_of(seen.parse().spec, namespace=seen.namespace)
    return found


def fits(state, requirements, node):
    without_warm_pods = node.with_only(each for each in node.account.allocations.values() if not each.warm)
    return state.request(requirements).rejection(without_warm_pods) is None


def is_rightly_held(cluster, node, overtaker):
    """Return whether a node is held for a Sandbox of at least this priority that can use it once others have ended."""
    state = cluster.leader.state
    for uid, node_uid in cluster.leader.sandboxes.waits._kept.nodes().items():
        seen = state.stores.sandboxes.get(uid)
        if node_uid != node.facts.uid or seen is None or seen.phase != "Pending":
            continue
        holder = requirements_of(seen.parse().spec, namespace=seen.namespace)
        is_ahead = PRIORITIES[holder.priority_class] >= PRIORITIES[overtaker.priority_class]
        if is_ahead and fits(state, holder, node.with_only([])) and not fits(state, holder, node):
            return True
    return False


async def assert_all_that_fit_start(cluster):
    state = cluster.leader.state
    suspects = set()
    for _ in range(MAX_HOLD_SECONDS // CHECK_SECONDS):
        fitting = {
            (uid, node): requirements
            for uid, requirements in waiting_requirements(cluster).items()
            for node in state.fleet.nodes.values()
            if fits(state, requirements, node)
        }
        if not fitting:
            return
        # A hold or an estimate may have changed just now, so a Sandbox has until the next check.
        unexcused = {uid for (uid, node), each in fitting.items() if not is_rightly_held(cluster, node, each)}
        assert not [state.stores.sandboxes.get(uid).name for uid in unexcused & suspects], "they fit, but still wait"
        suspects = unexcused
        await asyncio.sleep(CHECK_SECONDS)
    raise AssertionError("a node is still held, although nothing has ended there for an hour")


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
@in_virtual_time
async def test_no_sandbox_that_fits_keeps_waiting(seed):
    rng = Random(seed)
    has_unbound_pods = rng.random() < 0.2
    settings = Settings(scheduler_after_seconds=5 if has_unbound_pods else None)
    # Beside unbound Pods, a Sandbox that can preempt others goes to kube-scheduler, which the model lacks.
    priorities = [""] if has_unbound_pods else ["", *PRIORITIES]
    flags = {
        "best_of_k_cpu_ceiling": rng.choice([0, 100]),
        "best_of_k_memory_ceiling": rng.choice([0, 60, 80, 80]),
        "best_of_k_target_load": rng.choice([0, 0, 75]),
        "best_of_k_too_many_starting": rng.random() < 0.2,
    }
    async with virtual_cluster(seed, settings, **flags) as cluster:
        await play_history(cluster, rng, priorities)
        await asyncio.sleep(SETTLING_SECONDS)
        await assert_all_that_fit_start(cluster)
