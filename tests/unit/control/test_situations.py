"""A table of situations in which features meet, played through the real controllers, with their outcomes.

Like `core/usage/test_situations.py`, it records what happens today, including the price of the rules and their limits.
"""

from dataclasses import replace
from math import inf

import pytest

from sandberth.kube.podbuilding.warmpod import slot_of
from tests.support.playing import play
from tests.support.worlds import Job, Kind, Node, Pool, World, batch, one_size, teacher

ONE_NODE = [Node("a")]
AGENT = Kind(uses=3)
HEAVY = Kind(limit=8, uses=7)
LIGHT = Kind(limit=8, uses=0.2)
CPU_CEILING = {"best_of_k_cpu_ceiling": 100}


def session(uses, *, at, life=inf, ramp=10):
    return Job("session", Kind("ops", memory=2, limit=14, uses=uses, ramp=ramp), at, life)


# --- pools ---


def claims_while_the_pool_refills_up_to_the_ceiling():
    return World(ONE_NODE, [teacher(Kind()), *batch(Kind(), 6, at=240, gap=2)], [Pool(Kind(), 6, at=120)])


def claims_while_a_heavy_pool_fills():
    server = Kind("web", uses=3, ramp=20)
    jobs = [teacher(AGENT), teacher(server), *batch(AGENT, 4, at=209)]
    return World(ONE_NODE, jobs, [Pool(AGENT, 4, at=90), Pool(server, 4, share=1, at=206)])


def first_claim_beside_a_heavy_pool():
    server = Kind("web", uses=3)
    jobs = [teacher(HEAVY), teacher(server), Job("job", HEAVY, 400)]
    return World(ONE_NODE, jobs, [Pool(HEAVY, 1, at=90), Pool(server, 4, share=1, at=200)])


def pool_of_slowly_loading_servers():
    server = Kind(ramp=55)
    return World(ONE_NODE, [Job("job", server, 0)], [Pool(server, 12, share=1, at=110)], min_seconds=300)


def burst_beyond_the_pool():
    return World(ONE_NODE, [teacher(AGENT), *batch(AGENT, 8, at=200, life=50)], [Pool(AGENT, 2, at=80)])


def idle_pool_in_a_steady_stream():
    return World(ONE_NODE, [teacher(AGENT), *batch(AGENT, 20, at=200, gap=10, life=15)], [Pool(AGENT, 4, at=80)])


def idle_pool_with_only_totals():
    pool = Pool(Kind("web"), 8, start="OnClaim")
    jobs = [replace(teacher(AGENT), at=20), *batch(AGENT, 8, at=200, life=50)]
    return World(ONE_NODE, jobs, [pool], reports_only_totals=True)


# --- the queue ---


def claims_beside_a_waiter_that_never_fits():
    small = Kind(limit=1, uses=0.1)
    jobs = [Job("session", one_size(8), 0), Job("large", one_size(12), 100), *batch(small, 8, at=130, gap=15, life=20)]
    return World(ONE_NODE, jobs, [Pool(small, 8)], patience=100)


def large_waiter_behind_a_stream_of_claims():
    small = one_size(2, namespace="team")
    jobs = [*batch(small, 16, at=30, gap=20, life=70, name="small"), Job("job", one_size(14), 100)]
    return World(ONE_NODE, jobs, [Pool(small, 4)], patience=100)


def urgent_waiter_at_the_cpu_ceiling_behind_a_stream_of_claims():
    build = one_size(0.5, 0.1, "team", uses_cpu=1000)
    urgent = Job("job", one_size(0.5, cpu=2000, uses_cpu=2000, priority="high"), 400)
    jobs = [*batch(build, 20, at=300, gap=10.1, life=80, name="build"), urgent]
    return World(ONE_NODE, jobs, [Pool(build, 20)], CPU_CEILING, patience=60)


def claim_beside_a_waiter_for_which_warm_pods_give_way():
    small = one_size(2, namespace="team")
    jobs = [Job("urgent", one_size(6, priority="high"), 100.1), Job("job", small, 100.3)]
    return World(ONE_NODE, jobs, [Pool(small, 8)])


# --- unequal nodes ---


def heavy_backlog_beside_a_node_with_foreign_load(is_declared=True, **fields):
    loaded = Node("loaded", foreign_memory=11, is_declared=is_declared, at=100)
    kind = Kind(limit=8, uses=6)
    return World([Node("a"), loaded], [teacher(kind), *batch(kind, 6, at=130, life=100)], **fields)


def heavy_backlog_beside_an_empty_small_node():
    kind = Kind(limit=16, uses=12)
    jobs = [*batch(kind, 2, at=0, gap=110, life=100, name="first"), Job("session", one_size(10, 10), 300, 1800)]
    return World([Node("a"), Node("small", 8, at=400)], jobs + batch(kind, 8, at=900, life=60), patience=2000)


def wide_builds_beside_a_small_node():
    jobs = batch(one_size(0.5, cpu=8000, uses_cpu=8000), 2, at=0, gap=5, life=60)
    return World([Node("small", cpu=2000), Node("large")], jobs, flags=CPU_CEILING)


def broken_node_beside_a_full_one(failing_starts, full_seconds):
    jobs = [Job("first", one_size(12), 0, full_seconds), Job("job", one_size(12), 60)]
    return World([Node("a"), Node("b", failing_starts=failing_starts, at=50)], jobs, patience=1200)


# --- hidden memory ---


def one_size_beside_hidden_memory(hidden, **fields):
    return World([Node("a", foreign_memory=hidden)], batch(one_size(1, 0.8), 16, at=0), patience=200, **fields)


def first_reservation_exceeds_what_hidden_memory_leaves():
    return World([Node("a", foreign_memory=11)], [Job("job", one_size(6, 6), 0)], patience=60)


def slow_growth_beside_foreign_load(is_declared):
    jobs = batch(one_size(2, 1.9, ramp=900), 7, at=0)
    return World([Node("a", foreign_memory=6, is_declared=is_declared)], jobs, patience=1200)


# --- old estimates ---


def light_jobs_after_an_outlier():
    outlier = Job("outlier", replace(LIGHT, uses=7.8), 100, 300)
    return World(ONE_NODE, [session(6, at=0), outlier, *batch(LIGHT, 3, at=1000)])


def light_jobs_after_an_outlier_beside_a_database():
    light = replace(LIGHT, limit=16)
    outlier = Job("outlier", replace(light, uses=7.8), 0, 100, preferred_node="a")
    neighbour = Job("neighbour", one_size(10, 10), 150, preferred_node="a")
    nodes = [Node("a"), Node("database", foreign_memory=9, is_declared=True)]
    return World(nodes, [outlier, neighbour, *batch(light, 3, at=800, gap=20, life=30)], patience=100)


def second_heavy_wave():
    kind = Kind(limit=8, uses=6)
    return World(ONE_NODE, [teacher(kind), *batch(kind, 8, at=700, life=60)])


def second_heavy_wave_after_light_history():
    heavy = replace(LIGHT, uses=4, ramp=0.5)
    jobs = [*batch(LIGHT, 20, at=0, gap=1, life=300, name="light"), *batch(heavy, 3, at=400, life=200, name="first")]
    return World(ONE_NODE, jobs + batch(heavy, 10, at=800, life=60))


def heavy_wave_while_no_node_has_room():
    first = batch(HEAVY, 3, at=0, gap=80, life=70, name="first")
    sessions = batch(Kind("ops", memory=5, limit=6, uses=5), 2, at=300, life=1800, name="session")
    return World(ONE_NODE, first + sessions + batch(HEAVY, 8, at=900, life=60), patience=2000)


def heavy_job_whose_limit_does_not_fit_beside_a_session():
    return World(ONE_NODE, [teacher(HEAVY), session(10, at=100, life=700), Job("job", HEAVY, 700)])


def periodic_job_grows_beside_a_large_neighbour():
    kind = Kind(limit=8, uses=4)
    return World(ONE_NODE, [teacher(kind), session(11.5, at=100, life=900), Job("job", replace(kind, uses=5), 650)])


def periodic_job_beside_a_growing_neighbour():
    kind = Kind(limit=8, uses=4)
    jobs = [teacher(kind), session(13, at=100, life=1200, ramp=700), Job("job", kind, 650, 300)]
    return World(ONE_NODE, jobs, patience=900)


def summary(outcome):
    """Count all losses, and the rest only for the jobs whose name begins with "job". Zeros are left out."""
    waits = [wait for name, wait in outcome.waits.items() if name.startswith("job")]
    counts = {
        "lost": len(outcome.lost) + outcome.lost_warm_pods,
        "waiting": waits.count(inf),
        "warm": sum(name.startswith("job") for name in outcome.warm),
        "longest wait": round(max((wait for wait in waits if wait < inf), default=0)),
    }
    return {key: count for key, count in counts.items() if count}


def row(situation, outcome, **variation):
    name = "-".join([situation.__name__, *(f"{key}={value}" for key, value in variation.items())])
    return pytest.param(situation(**variation), outcome, id=name)


SITUATIONS = [
    row(claims_while_the_pool_refills_up_to_the_ceiling, {"warm": 6, "longest wait": 2}),
    row(claims_while_a_heavy_pool_fills, {"warm": 4, "longest wait": 1}),
    row(first_claim_beside_a_heavy_pool, {"warm": 1, "longest wait": 2}),
    row(pool_of_slowly_loading_servers, {"longest wait": 1}),
    row(burst_beyond_the_pool, {"warm": 2, "longest wait": 52}),
    row(idle_pool_in_a_steady_stream, {"warm": 20}),
    row(idle_pool_with_only_totals, {"longest wait": 52}),
    row(large_waiter_behind_a_stream_of_claims, {"longest wait": 63}),
    row(urgent_waiter_at_the_cpu_ceiling_behind_a_stream_of_claims, {"longest wait": 33}),
    row(claim_beside_a_waiter_for_which_warm_pods_give_way, {"warm": 1}),
    row(heavy_backlog_beside_a_node_with_foreign_load, {"longest wait": 203}),
    row(heavy_backlog_beside_a_node_with_foreign_load, {"longest wait": 203}, is_declared=False),
    row(heavy_backlog_beside_a_node_with_foreign_load, {"longest wait": 203}, reports_only_totals=True),
    row(heavy_backlog_beside_an_empty_small_node, {"longest wait": 1630}),
    row(broken_node_beside_a_full_one, {"longest wait": 592}, failing_starts=inf, full_seconds=650),
    row(one_size_beside_hidden_memory, {"waiting": 8, "longest wait": 1}, hidden=8),
    row(one_size_beside_hidden_memory, {"longest wait": 1}, hidden=1.5),
    row(one_size_beside_hidden_memory, {"longest wait": 1}, hidden=3, reports_only_totals=True),
    row(first_reservation_exceeds_what_hidden_memory_leaves, {"waiting": 1}),
    row(slow_growth_beside_foreign_load, {"waiting": 2, "longest wait": 1}, is_declared=True),
    row(second_heavy_wave, {"longest wait": 184}),
    row(second_heavy_wave_after_light_history, {"longest wait": 184}),
    row(heavy_wave_while_no_node_has_room, {"longest wait": 1385}),
    row(heavy_job_whose_limit_does_not_fit_beside_a_session, {"longest wait": 102}),
    row(periodic_job_grows_beside_a_large_neighbour, {"longest wait": 352}),
    row(periodic_job_beside_a_growing_neighbour, {"longest wait": 652}),
    # The price of the rules.
    row(claims_beside_a_waiter_that_never_fits, {"warm": 8, "longest wait": 30}),
    row(wide_builds_beside_a_small_node, {"longest wait": 1}),
    row(broken_node_beside_a_full_one, {"longest wait": 303}, failing_starts=2, full_seconds=inf),
    row(broken_node_beside_a_full_one, {"waiting": 1}, failing_starts=inf, full_seconds=1000),
    row(one_size_beside_hidden_memory, {"waiting": 2, "longest wait": 1}, hidden=1.8),
    row(light_jobs_after_an_outlier, {"longest wait": 164}),
    row(light_jobs_after_an_outlier_beside_a_database, {"waiting": 3}),
    # Their limits.
    row(slow_growth_beside_foreign_load, {"lost": 2, "longest wait": 64}, is_declared=False),
    row(
        heavy_backlog_beside_a_node_with_foreign_load,
        {"lost": 4, "longest wait": 11},
        is_declared=False,
        reports_only_totals=True,
    ),
]


@pytest.mark.slow
@pytest.mark.smoke
@pytest.mark.parametrize(("world", "expected"), SITUATIONS)
def test_situation_has_its_recorded_outcome(world, expected):
    assert summary(play(world)) == expected


def test_job_that_waits_for_a_larger_node_is_told_its_estimate_and_the_way_out():
    message = play(light_jobs_after_an_outlier_beside_a_database()).messages["job-0"]

    assert "expected to use about 8Gi (learned from 1 similar Sandbox)" in message
    assert "add a larger node, or lower its memoryLimit" in message


def test_light_pool_of_a_heavy_kind_replaces_no_pod_while_it_fills():
    jobs = [teacher(AGENT), Job("session", one_size(0.1), 0)]
    world = World([Node("a"), Node("b", at=170)], jobs, [Pool(AGENT, 8, at=90)], min_seconds=400)

    pods = [pod for pod in play(world).pods if pod.warm]

    assert sorted(map(slot_of, pods)) == list(range(1, 9))
