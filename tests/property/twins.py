"""Generates twins: a random world, and the same with one difference."""

from dataclasses import replace
from math import inf

from tests.support.virtualcluster import MISSING_IMAGE
from tests.support.worlds import Job, Kind, Node, Pool, World, batch, one_size, teacher

GIB_BELOW_CEILING = 12.8  # On a node of 16Gi.


def _nodes(rng, **fields):
    return [Node(f"node-{number}", **fields) for number in range(rng.choice([1, 1, 2]))]


def _world(rng, nodes, jobs, **fields):
    defaults = {
        "seed": rng.randrange(2**32),
        "reports_only_totals": rng.random() < 0.25,
        "start_seconds": rng.choice([1, 1, 1, 8]),
        "grace_seconds": rng.choice([0, 2]),
        "fault_rate": rng.choice([0, 0, 0.05]),
    }
    return World(nodes, jobs, **defaults | fields)


def _ramp(rng):
    return rng.choice([10, 10, 30, 55])


def _pool(rng, kind, ready, at):
    if rng.random() < 0.25:
        return Pool(kind, ready, start="OnClaim", at=at)
    return Pool(kind, ready, share=rng.choice([0.005, 0.005, 0.5, 1]), at=at)


def with_a_pool(rng):
    nodes = _nodes(rng)
    kind = Kind(limit=rng.choice([4, 8]), uses=rng.choice([2, 3, 4]), uses_cpu=rng.choice([100, 1000]), ramp=_ramp(rng))
    room = len(nodes) * int(GIB_BELOW_CEILING / kind.uses)
    life = kind.ramp + rng.choice([30, 60, 90])
    if rng.random() < 0.3:
        gap = life / room * rng.choice([1, 1.5])
        jobs = batch(kind, 16, at=210, gap=gap, life=life, name="stream")
    else:
        gap = rng.choice([0, 2, 6])
        jobs = batch(kind, min(14, room + rng.choice([0, 2, 6])), at=210, gap=gap, life=life)
    jobs.insert(0, teacher(kind))

    others_arrive = 211 + gap * room + rng.uniform(0, 20)
    priority = rng.choice(["high", "high", ""])
    match rng.choice(["nobody", "another kind", "another kind", "one that never fits", "a typo"]):
        case "another kind":
            size = rng.choice([3, 5, 7])
            jobs.append(Job("other", one_size(size, uses=size, priority=priority), others_arrive, life))
        case "one that never fits":
            jobs += [Job(f"session-{node.name}", one_size(1, 0.1), 130, preferred_node=node.name) for node in nodes]
            name, size = rng.choice([("blocked-for-ever", 15.5), ("too-large", 20)])
            jobs.append(Job(name, one_size(size, priority=priority), others_arrive))
        case "a typo":
            jobs.append(Job("typo", one_size(0.25, image=MISSING_IMAGE), others_arrive))

    world = _world(rng, nodes, jobs, flags={"best_of_k_cpu_ceiling": rng.choice([0, 0, 100])})
    pool = _pool(rng, kind, ready=rng.choice([2, room, room + 3]), at=rng.choice([135, 195]))
    if rng.random() < 0.3:
        during_a_claim = rng.choice(jobs[1:4]).at + rng.uniform(0, 0.1)
        change = rng.choice(["renew", "scale", "evict", "background", "foreground", "orphan"])
        pool = replace(pool, changes={during_a_claim: change})
    return world, replace(world, pools=[pool])


def with_another_node(rng):
    nodes = _nodes(rng, cpu=3920)
    cpu_ceiling = rng.choice([0, 90])
    cpu = rng.choice([1000, 4000, 4000]) if cpu_ceiling else 1000
    kind = Kind(limit=8, uses=rng.choice([3, 6, 7]), cpu=cpu, uses_cpu=cpu, ramp=_ramp(rng))
    life = kind.ramp + rng.choice([30, 60])
    jobs = [teacher(kind), *batch(kind, rng.randint(3, 6), at=180, gap=rng.choice([0, 3, 15, 40]), life=life)]
    world = _world(rng, nodes, jobs, flags={"best_of_k_cpu_ceiling": cpu_ceiling}, patience=900)

    scale = rng.choice([0.25, 0.5, 1, 2, 2])
    extra = Node("extra", 16 * scale, int(3920 * scale), at=150)
    is_declared = rng.random() < 0.5
    flaws = [
        {},
        {"foreign_cpu": int(0.95 * extra.cpu), "is_declared": is_declared},
        {"foreign_memory": 0.9 * extra.memory, "is_declared": is_declared},
        {"foreign_memory": 0.7 * extra.memory, "is_declared": is_declared},
        {"is_cordoned": True},
        {"failing_starts": inf},
        {"reports_until": 0},
        {"settings": {"maxSandboxes": 1}},
        {"settings": {"overcommitPercent": 50}},
    ]
    if rng.random() < 0.125:
        resident = Job("resident", one_size(extra.memory - 0.25, cpu=100), 155, preferred_node="extra")
        return world, replace(world, nodes=[*nodes, extra], jobs=[*jobs, resident])
    return world, replace(world, nodes=[*nodes, replace(extra, **rng.choice(flaws))])


def with_an_outlier(rng):
    """The outlier has ended ten minutes before the job "first", whose whole limit fits beside the sessions."""
    nodes = _nodes(rng)
    light = Kind(limit=8, uses=0.2, ramp=_ramp(rng))
    outlier = Job("outlier", replace(light, uses=rng.choice([5, 7.8])), at=200, life=rng.choice([50, 300, 1200]))
    ends = outlier.at + outlier.life
    session = Kind("ops", memory=2, limit=12, uses=rng.choice([3, 6, 7.5]))
    jobs = batch(light, rng.choice([0, 0, 3, 16]), at=0, gap=2, life=150, name="before")
    jobs += [Job(f"session-{node.name}", session, ends + 30, preferred_node=node.name) for node in nodes]
    jobs.append(Job("first", light, ends + 600, life=100))
    jobs += batch(light, 3, at=ends + 601, gap=rng.choice([0, 20]), life=100)
    pools = [_pool(rng, light, ready=2, at=0)] if rng.random() < 0.25 else []
    world = _world(rng, nodes, jobs, pools=pools, patience=150)
    return world, replace(world, jobs=[*jobs, outlier])


def with_hidden_load(rng):
    nodes = [replace(node, foreign_memory=rng.choice([3, 6, 8, 11]), is_declared=True) for node in _nodes(rng)]
    sizes = rng.choice([(0.5, 4, 3), (0.5, 8, 3), (1, 2, 1.8), (2, 2, 1.9), (4, 4, 3.5), (6, 8, 6)])
    kind = Kind("team", *sizes, ramp=_ramp(rng))
    jobs = [teacher(kind), *batch(kind, rng.randint(4, 8), at=150, gap=rng.choice([0, 3, 15]), life=kind.ramp + 60)]
    pools = [_pool(rng, kind, ready=4, at=130)] if rng.random() < 0.25 else []
    world = _world(rng, nodes, jobs, pools=pools, reports_only_totals=False, patience=150)
    return world, replace(world, nodes=[replace(node, is_declared=False) for node in nodes])


def _heavy_wave(rng, nodes, *, at):
    """Return a resident for each node, which teaches its usage, and a later wave that would overfill them all."""
    kind = Kind(limit=8, uses=rng.choice([3, 4]), ramp=_ramp(rng))
    residents = [Job(f"resident-{node.name}", kind, at=0, preferred_node=node.name) for node in nodes]
    return residents + batch(kind, 6 * len(nodes), at=at, gap=rng.choice([0, 1]), life=kind.ramp + 30, name="wave")


def with_a_flag_set_late(rng):
    return rng.choice([_flag_set_beside_waiters, _flag_set_beside_waiters, flag_set_before_a_heavy_wave])(rng)


def flag_set_before_a_heavy_wave(rng):
    nodes = _nodes(rng)
    jobs = _heavy_wave(rng, nodes, at=rng.choice([121, 200]))
    flags = {"best_of_k_memory_ceiling": rng.choice([60, 80])}
    world = _world(rng, nodes, jobs, flags=flags, min_seconds=1000)
    return world, replace(world, flags={"best_of_k_memory_ceiling": 0}, flag_changes={120: flags})


def _flag_set_beside_waiters(rng):
    """Either residents fill the nodes while the flag changes and jobs wait, or the jobs come afterwards."""
    flag, values = rng.choice(
        [
            ("best_of_k_max_overcommit", [100, 200, 400]),
            ("best_of_k_max_overcommit", [100, 200, 400]),
            ("best_of_k_cpu_ceiling", [0, 100]),
            ("best_of_k_memory_ceiling", [0, 60, 80]),
        ]
    )
    old, new = rng.sample(values, 2)
    nodes = _nodes(rng, cpu=4000, settings=rng.choice([{}, {}, {}, {"overcommitPercent": 200}]))
    cpu = rng.choice([2000, 4000])
    kind = Kind(memory=1.5, limit=rng.choice([1.5, 4]), uses=1.5, cpu=cpu, uses_cpu=cpu)
    count = rng.choice([0, 2, 10])
    if rng.random() < 0.5:
        resident = one_size(16, cpu=100)
        jobs = [Job(f"resident-{node.name}", resident, 0, rng.choice([100, 100, inf]), node.name) for node in nodes]
        jobs += batch(kind, count, at=20, gap=1)
    else:
        jobs = batch(kind, count, at=400, gap=1)
    pools = [_pool(rng, kind, ready=rng.choice([2, 8]), at=10)] if rng.random() < 0.6 else []
    after = rng.choice([None, 5, 5])
    world = _world(rng, nodes, jobs, pools=pools, flags={flag: new}, scheduler_after=after, min_seconds=600, patience=0)
    return world, replace(world, flags={flag: old}, flag_changes={80: {flag: new}})


def with_a_restart(rng):
    return rng.choice([_restart_beside_steady_pods, _restart_beside_steady_pods, restart_around_a_heavy_wave])(rng)


def restart_around_a_heavy_wave(rng):
    """The wave has ended when the run does, so that both runs end with the same Pods."""
    nodes = _nodes(rng)
    world = _world(rng, nodes, _heavy_wave(rng, nodes, at=200), min_seconds=800)
    return world, replace(world, restarts=[rng.uniform(150, 260)])


def _restart_beside_steady_pods(rng):
    """All Pods have their nodes before the restart, so that both runs end with the same ones."""
    nodes = [replace(node, reports_until=rng.choice([inf, inf, 150])) for node in _nodes(rng)]
    nodes[0] = replace(nodes[0], foreign_memory=rng.choice([0, 2]), foreign_cpu=500, is_declared=rng.random() < 0.5)
    kind = Kind(memory=0.25, uses=rng.choice([0.2, 1]), uses_cpu=rng.choice([50, 500]), ramp=_ramp(rng))
    pools = [_pool(rng, rng.choice([kind, replace(kind, namespace="web")]), 4, at=0)] if rng.random() < 0.6 else []
    lives = [rng.choice([130, 250, inf]) for _ in range(rng.randint(1, 5))]
    jobs = [Job(f"job-{number}", kind, 30 + number, life) for number, life in enumerate(lives)]
    flags = {"sandbox_placement_id_reconciliation": rng.random() < 0.3}
    restart = rng.uniform(70, 400)
    all_expired = max(restart, 150) + 650
    world = _world(rng, nodes, jobs, pools=pools, flags=flags, min_seconds=all_expired)
    return world, replace(world, restarts=[restart])
