"""Runs the recipes of `docs/sizing.md` against recorded builds, with the sizes that the page gives.

If a change of placement fails one of these tests, users who follow the page lose builds or density. The tests whose
names begin with `test_control` show that the model has the faults which the recipes prevent.
"""

import asyncio
from copy import deepcopy
from functools import cache
from random import Random
from statistics import fmean
from typing import NamedTuple

import pytest

from sandberth.control.scheduling.requirements import requirements_of
from sandberth.kube.resources.sandbox import SandboxSpec
from tests.support.builders import GIB
from tests.support.examples import ROOT, objects_in
from tests.support.recordedbuilds import BUILDS, advice_for
from tests.support.tracecluster import NODE_CPUS, NODES, TraceCluster
from tests.support.tracedjobs import a_build, an_agent
from tests.support.virtualcluster import virtual_cluster
from tests.support.virtualtime import in_virtual_time

PAGE = ROOT / "docs/sizing.md"
CPUS = NODES * NODE_CPUS
BATCH_SIZE = 4 * CPUS
AGENTS_PER_CPU = 4
MAX_SLOWDOWN = 1.1
CPU_CEILING = {"best_of_k_cpu_ceiling": 100}

each_seed = pytest.mark.parametrize("seed", [1, 2, 3], ids="seed={}".format)
each_node_size = pytest.mark.parametrize("gib_per_cpu", [4, 2], ids="{}GiB-per-CPU".format)
with_and_without_downloads = pytest.mark.parametrize("download_seconds", [0, 120], ids="downloads={}s".format)


@cache
def specs_of_the_page():
    return {each["metadata"]["name"]: each["spec"] for each in objects_in(PAGE) if each.get("kind") == "Sandbox"}


def recipe(name, **changes):
    """Return the spec of a Sandbox of the page. `changes` replace its `resources`."""
    spec = deepcopy(specs_of_the_page()[name])
    spec["resources"].update(changes)
    return spec


def requirements(spec, namespace="builds"):
    return requirements_of(SandboxSpec.model_validate(spec), namespace=namespace)


@cache
def agent_requirements():
    return requirements(recipe("agent"), namespace="agents")


def advised_bytes(build):
    """Return the memory that a user reserves after a trial with an agent's size."""
    trial_bytes = agent_requirements().nominal.memory_bytes
    return advice_for(build, reserved_bytes=trial_bytes) or trial_bytes


class Outcome(NamedTuple):
    lost: int
    slowdown: float  # The mean of those that finished.
    started_at_once: int
    seconds: int


class Scene:
    """A cluster on which a number of agents always run, and which has not seen a build yet."""

    def __init__(self, *, gib_per_cpu, seed=1, agents=CPUS, **flags):
        self._rng = Random(seed)
        self._cluster = TraceCluster(gib_per_cpu=gib_per_cpu, seed=seed, **flags)
        self._cluster.keep_running(agents, self._new_agent)
        self._cluster.run(200)

    def run_builds(self, spec, build="vite", *, download_seconds=0):
        """Run a batch to its end, and leave the cluster a minute without builds."""
        jobs = self._new_builds(spec, build, BATCH_SIZE, download_seconds)
        started_at_once = self._submit(jobs)
        seconds = self._cluster.run_until_ended(jobs)
        self._cluster.run(60)
        lost = sum(job.is_lost for job in jobs)
        slowdown = fmean(job.slowdown for job in jobs if not job.is_lost)
        return Outcome(lost, slowdown, started_at_once, seconds)

    def start_builds(self, spec, number):
        """Submit builds, and return how many start at once."""
        return self._submit(self._new_builds(spec, "vite", number, download_seconds=0))

    def start_agents(self, number):
        """Submit agents, and return how many start at once."""
        return self._submit([self._new_agent() for _ in range(number)])

    def run(self, seconds):
        self._cluster.run(seconds)

    def _submit(self, jobs):
        self._cluster.submit(jobs)
        return sum(job.pod is not None for job in jobs)

    def _new_builds(self, spec, build, number, download_seconds):
        needs = requirements(spec)
        return [a_build(self._rng, needs, build, download_seconds=download_seconds) for _ in range(number)]

    def _new_agent(self):
        return an_agent(self._rng, agent_requirements())


def assert_unharmed(outcome):
    assert outcome.lost == 0
    assert outcome.slowdown < MAX_SLOWDOWN


# --- builds ---


def test_memory_of_the_recipe_is_the_advice_for_the_vite_build():
    assert requirements(recipe("build")).nominal.memory_bytes == advised_bytes("vite")


@in_virtual_time
async def test_operator_gives_each_build_a_whole_cpu():
    async with virtual_cluster() as cluster:
        cluster.add_node("node", cpu="8", memory="32Gi")
        await asyncio.sleep(1)

        for number in range(12):
            cluster.submit("builds", f"build-{number}", recipe("build"))
        await asyncio.sleep(10)

        requested = [pod.requests.cpu_millicores for pod in cluster.api.pods.values() if pod.bound]
        assert requested == [1000] * 8


@each_seed
@with_and_without_downloads
@each_node_size
def test_two_waves_of_vite_builds_beside_agents_are_unharmed(gib_per_cpu, download_seconds, seed):
    scene = Scene(gib_per_cpu=gib_per_cpu, seed=seed)

    first = scene.run_builds(recipe("build"), download_seconds=download_seconds)
    second = scene.run_builds(recipe("build"), download_seconds=download_seconds)

    assert_unharmed(first)
    assert_unharmed(second)


@each_node_size
@pytest.mark.parametrize("build", [name for name in BUILDS if name != "vite"])
def test_other_builds_with_their_advised_memory_beside_agents_are_unharmed(build, gib_per_cpu):
    spec = recipe("build", memory=str(advised_bytes(build)))

    outcome = Scene(gib_per_cpu=gib_per_cpu).run_builds(spec, build)

    assert_unharmed(outcome)


@each_seed
def test_control_builds_that_share_their_cpu_are_lost_and_slowed(seed):
    outcome = Scene(gib_per_cpu=4, seed=seed).run_builds(recipe("build", minCpu=None))

    assert outcome.lost > BATCH_SIZE / 10
    assert outcome.slowdown > 1.5


# --- builds, with other flags ---


@each_seed
@pytest.mark.parametrize(
    ("flags", "gib_per_cpu"),
    [
        pytest.param(CPU_CEILING, 4, id="ceiling-4GiB"),
        pytest.param(CPU_CEILING, 2, id="ceiling-2GiB"),
        pytest.param({"best_of_k_max_overcommit": 200}, 4, id="ratio=2-4GiB"),
        pytest.param({"best_of_k_max_overcommit": 200}, 2, id="ratio=2-2GiB"),
        # At this ratio agents request so little that a seventh build fits. With 2 GiB per CPU a few are then lost.
        pytest.param({"best_of_k_max_overcommit": 800}, 4, id="ratio=8-4GiB"),
    ],
)
def test_builds_beside_agents_are_unharmed_with_other_flags(flags, gib_per_cpu, seed):
    outcome = Scene(gib_per_cpu=gib_per_cpu, seed=seed, **flags).run_builds(recipe("build"))

    assert_unharmed(outcome)


@pytest.mark.parametrize(
    "flags",
    [CPU_CEILING, {"best_of_k_max_overcommit": 200}, {"best_of_k_max_overcommit": 800}],
    ids=["ceiling", "ratio=2", "ratio=8"],
)
def test_builds_keep_their_density_with_other_flags(flags):
    as_installed = Scene(gib_per_cpu=4, agents=0).run_builds(recipe("build"))

    outcome = Scene(gib_per_cpu=4, agents=0, **flags).run_builds(recipe("build"))

    assert outcome.started_at_once == CPUS
    assert outcome.seconds < 1.1 * as_installed.seconds


# --- builds that must not be lost ---


@each_seed
def test_builds_that_reserve_their_limit_are_unharmed_on_small_nodes_without_agents(seed):
    limit_bytes = requirements(recipe("build")).profile.memory_limit_bytes
    scene = Scene(gib_per_cpu=2, seed=seed, agents=0)

    outcome = scene.run_builds(recipe("build", memory=str(limit_bytes)))

    assert_unharmed(outcome)
    assert outcome.started_at_once * limit_bytes == CPUS * 2 * GIB  # They fill the nodes completely.


@each_seed
def test_control_a_few_builds_with_the_advised_memory_are_lost_on_small_nodes_without_agents(seed):
    outcome = Scene(gib_per_cpu=2, seed=seed, agents=0).run_builds(recipe("build"))

    assert 0 < outcome.lost < BATCH_SIZE / 10


# --- agents ---


def test_first_burst_of_agents_starts_four_per_cpu():
    scene = Scene(gib_per_cpu=4, agents=0)

    assert scene.start_agents(200) == AGENTS_PER_CPU * CPUS


def test_agents_start_four_per_cpu_after_a_batch_of_builds():
    scene = Scene(gib_per_cpu=4, agents=0)
    scene.run_builds(recipe("build"))

    assert scene.start_agents(200) == AGENTS_PER_CPU * CPUS


def test_agents_start_four_per_cpu_that_running_builds_leave():
    scene = Scene(gib_per_cpu=4, agents=0)
    builds = scene.start_builds(recipe("build"), CPUS // 2)
    scene.run(40)

    assert scene.start_agents(200) == AGENTS_PER_CPU * (CPUS - builds)
