from dataclasses import replace
from random import Random

import pytest

from sandberth.core.resources import Requests, Resources
from sandberth.lab.sim.cpu import CpuSettings, replay_all
from sandberth.lab.sim.cpujobs import NODE, STEP_SECONDS, JobGenerator
from sandberth.lab.sim.cpunode import CpuNode
from sandberth.lab.sim.options import CpuWorkload
from sandberth.lab.sim.placers import ReplayedPod
from sandberth.lab.sim.scenarios import SCENARIOS

IDLE_AGENT = [0.05] * 200


def replay(workload, *, nodes=1, duration=400):
    """Return each figure by the way in which the jobs ran."""
    settings = replace(SCENARIOS["cpu"], nodes=nodes, duration=duration)
    rows = replay_all(settings, CpuSettings((workload,), traces=[IDLE_AGENT]))
    return {figure: {row["run_as"]: row[figure] for row in rows} for figure in rows[0]}


def a_pod(name, request_millicores):
    return ReplayedPod(name, "node", Resources(4000, 0), Requests(request_millicores, 0))


@pytest.mark.parametrize("workload", [CpuWorkload.BACKLOG, CpuWorkload.WAVES])
def test_builds_are_slowed_unless_the_ceiling_is_on_or_requests_are_ideal(workload):
    slowed = replay(workload)["slowed_percent"]

    assert slowed["sandboxes+ceiling"] <= 5
    assert slowed["pods-ideal"] == 0
    assert slowed["sandboxes"] > 30
    assert slowed["pods-quarter"] > 30


def test_ceiling_delays_a_first_burst_of_idle_agents_only_until_their_usage_is_known():
    found = replay(CpuWorkload.FIRST_BURST)

    assert found["mean_wait_seconds"]["sandboxes"] == 0
    assert found["last_finish_seconds"]["sandboxes"] == len(IDLE_AGENT)
    assert found["mean_wait_seconds"]["sandboxes+ceiling"] > 20
    assert found["last_finish_seconds"]["sandboxes+ceiling"] <= len(IDLE_AGENT) + 120


@pytest.mark.slow
def test_hidden_load_slows_pods_with_ideal_requests_more_than_sandboxes():
    slowed = replay(CpuWorkload.HIDDEN_LOAD, nodes=4, duration=900)["slowed_percent"]

    assert slowed["sandboxes+ceiling"] < slowed["pods-ideal"] / 2


def test_run_in_which_no_job_arrives_ends_at_once():
    assert set(replay(CpuWorkload.MIXED, duration=0.1)["last_finish_seconds"].values()) == {0}


@pytest.mark.parametrize(
    ("workload", "namespaces", "load"),
    [(CpuWorkload.MIXED, 2, 0.65), (CpuWorkload.ONE_NAMESPACE, 1, 0.65), (CpuWorkload.LOOK_ALIKE, 1, 0.7)],
)
def test_steady_workloads_need_about_two_thirds_of_the_cluster(workload, namespaces, load):
    settings = replace(SCENARIOS["cpu"], nodes=50)

    jobs = JobGenerator(settings, [IDLE_AGENT], Random(0)).generate(workload)

    mean_millicores = STEP_SECONDS * sum(sum(job.demand_millicores) for job in jobs) / settings.duration
    assert mean_millicores / settings.nodes / NODE.cpu_millicores == pytest.approx(load, abs=0.1)
    assert len({job.kind.namespace for job in jobs}) == namespaces


def test_saturated_node_divides_what_modest_jobs_leave_in_proportion_to_requests():
    node = CpuNode("node", hidden_millicores=12_500)
    node.start(a_pod("large", 200), [4000] * 5)
    node.start(a_pod("small", 100), [4000] * 5)
    node.start(a_pod("modest", 100), [500] * 5)

    finished = [pod.attempt_id for _ in range(5) for pod in node.advance()]

    assert finished == ["modest"]
    assert node.measured_millicores() == {"large": 2000, "small": 1000, "modest": 500}
    assert node.slowed_work / node.work == 3000 / 3500
