"""The limits of the twins' promises, as docs/reference/placement.md states them: where each applies, and an example."""

from dataclasses import replace

from tests.support.worlds import Job, Kind, Node, Pool, World, batch, one_size, teacher

ONE_NODE = [Node("a")]


# --- where they apply ---


def _has_busy_pool(world):
    return any(pool.share >= 0.5 for pool in world.pools)


def totals_hide_a_busy_pool(world):
    return world.reports_only_totals and _has_busy_pool(world)


def totals_mix_two_kinds(world):
    return world.reports_only_totals and len({job.kind for job in world.jobs}) > 1


def totals_hide_foreign_memory(world):
    return world.reports_only_totals and any(node.foreign_memory and not node.is_declared for node in world.nodes)


def totals_dilute_a_short_history(world):
    return world.reports_only_totals and bool(world.restarts) and any(job.name == "wave-0" for job in world.jobs)


def node_is_kept_in_vain(world):
    names = {job.name for job in world.jobs}
    return {"stream-0", "blocked-for-ever"} <= names


def ceiling_meets_a_busy_pool(world):
    changes_ceiling = any("ceiling" in flag for flag in world.flags)
    return changes_ceiling and _has_busy_pool(world)


# --- examples, each a world and its twin ---


def burst_beside_a_busy_pool():
    """The teacher is charged with the pool's memory, so the burst seems eight times as heavy."""
    kind = Kind(limit=8, uses=1)
    jobs = [replace(teacher(kind), at=60), *batch(kind, 10, at=200, life=60)]
    world = World(ONE_NODE, jobs, reports_only_totals=True)
    return world, replace(world, pools=[Pool(kind, 8, share=1)])


def _teacher_that_a_pool_draws_to(sessions, kind, burst):
    """The teacher runs alone on the second node, unless it claims a warm Pod beside the sessions on the first."""
    jobs = [*sessions, replace(teacher(kind), at=100), *batch(kind, burst, at=250, life=100)]
    world = World([Node("a"), Node("b", at=80)], jobs, reports_only_totals=True)
    return world, replace(world, pools=[Pool(kind, 1, start="OnClaim")])


def light_burst_after_heavy_session():
    session = Job("session", Kind("ops", limit=8, uses=8), at=0, life=200)
    return _teacher_that_a_pool_draws_to([session], Kind(limit=8, uses=0.5), burst=12)


def heavy_burst_after_light_sessions():
    sessions = batch(Kind("ops", limit=8, uses=0.1), 4, at=0, life=200, name="session")
    return _teacher_that_a_pool_draws_to(sessions, Kind(limit=8, uses=4), burst=12)


def stream_beside_a_blocked_job():
    """The node is kept while the second job waits, and again only if the first has ended before the third comes."""
    kind = Kind(limit=1, uses=0.1)
    jobs = [
        Job("session", one_size(1, 0.1), at=0),
        Job("stream-0", kind, at=200, life=80),
        Job("blocked-for-ever", one_size(15.5), at=205),
        Job("stream-1", kind, at=230),
        Job("stream-2", kind, at=284),
    ]
    world = World(ONE_NODE, jobs, start_seconds=8, patience=100)
    return world, replace(world, pools=[Pool(kind, 2)])


def burst_on_a_loaded_node():
    kind = Kind(limit=8, uses=3, ramp=30)
    world = World(ONE_NODE, [teacher(kind), *batch(kind, 6, at=180, life=60)], reports_only_totals=True)
    return world, replace(world, nodes=[*ONE_NODE, Node("loaded", memory=4, foreign_memory=2.8, at=150)])


def restart_during_a_wave():
    """The resident's usage is divided among those that have not grown yet, and the new leader knows little else."""
    kind = Kind(limit=8, uses=4, ramp=55)
    jobs = [Job("resident", kind, at=0), *batch(kind, 6, at=400, life=100, name="wave")]
    world = World(ONE_NODE, jobs, reports_only_totals=True)
    return world, replace(world, restarts=[422])


def late_cpu_ceiling():
    pool = Pool(Kind(uses=1, cpu=4000, uses_cpu=4000), 8, share=0.5, at=10)
    ceiling = {"best_of_k_cpu_ceiling": 100}
    world = World([Node("a", cpu=4000)], [], [pool], ceiling, min_seconds=600)
    return world, replace(world, flags={"best_of_k_cpu_ceiling": 0}, flag_changes={80: ceiling})
