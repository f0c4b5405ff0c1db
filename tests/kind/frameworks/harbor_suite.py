"""Tests of the environment for Harbor that need Harbor, but no cluster."""

import os
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from harbor.environments.base import SandboxBuildFailedError
from harbor.models.task.config import EnvironmentConfig
from harbor.models.trial.error_policy import policy_for
from harbor.models.trial.paths import TrialPaths

from sandberth.client import ExecInterrupted, FileError, Unreachable
from sandberth.frameworks.evaluations.compose import NO_IMAGES
from sandberth.frameworks.evaluations.plan import ConfigError, Plan, Service
from sandberth.frameworks.evaluations.running import RunningSample
from sandberth.frameworks.harbor import SandberthEnvironment
from sandberth.frameworks.harbor.downloads import remove_unsafe_entries
from sandberth.frameworks.harbor.environment import RuntimeRequestError
from sandberth.frameworks.harbor.jobs import job_for
from sandberth.frameworks.harbor.options import Options, framework_of
from sandberth.frameworks.harbor.planning import task_plan

SIZED = {"docker_image": "a:1", "cpus": 2, "memory_mb": 2048, "storage_mb": 10240}


@pytest.fixture
def plan(tmp_path):
    def plan(compose=None, task=SIZED, **options):
        if compose is not None:
            (tmp_path / "docker-compose.yaml").write_text(compose)
        paths = TrialPaths(tmp_path / "trial")
        environment = SandberthEnvironment(tmp_path, "task", "trial", paths, EnvironmentConfig(**task), **options)
        return task_plan(framework_of(environment.options), environment._task(force_build=False), NO_IMAGES)

    return plan


@pytest.mark.parametrize("error", [RuntimeRequestError, SandboxBuildFailedError])
def test_harbor_retries_a_trial_with_our_error_and_does_not_grade_it(error):
    policy = policy_for(error.__name__)

    assert (policy.should_retry, policy.should_grade, policy.has_valid_reward) == (True, False, False)


@pytest.mark.parametrize(
    ("options", "sizes", "reserves_cpu"),
    [
        ({}, ("2", "512Mi", "2Gi", None), False),
        ({"cpu_enforcement_policy": "guarantee"}, ("2", "512Mi", "2Gi", None), True),
        ({"memory_enforcement_policy": "guarantee"}, ("2", "2Gi", None, None), False),
        ({"max_reserved_memory": "1g", "limit_storage": True}, ("2", "1Gi", "2Gi", "10Gi"), False),
        ({"override_memory_mb": 256, "ephemeral_storage": "1g"}, ("2", "256Mi", None, "1Gi"), False),
        ({"cpu_enforcement_policy": "ignore", "cpu": 0.5, "reserve_cpu": True}, ("500m", "512Mi", "2Gi", None), True),
    ],
)
def test_sizes_of_a_task_are_limits_unless_they_are_guaranteed(plan, options, sizes, reserves_cpu):
    planned = plan(**options)

    assert tuple(map(planned.fields.get, ("cpu", "memory", "memory_limit", "ephemeral_storage"))) == sizes
    assert planned.reserves_cpu == reserves_cpu
    assert planned.services[0].reserves_its_memory == (sizes[2] is None)


def test_sizes_of_the_compose_file_come_first_and_a_guarantee_reserves_them(plan):
    limits = "limits: {cpus: '${CPUS}', memory: 1g}, reservations: {memory: 64m}"
    compose = "services: {main: {deploy: {resources: {" + limits + "}}}}"

    fields = plan(compose, memory_enforcement_policy="guarantee").fields

    assert (fields["cpu"], fields["memory"], fields.get("memory_limit")) == ("2", "1Gi", None)


def test_gpus_and_options_for_nodes_reach_the_sandbox(plan):
    fields = plan(task=SIZED | {"gpus": 2}, node_selector="a=b", tolerations="dedicated=sandboxes").fields

    assert (fields["extended"], fields["node_selector"]) == ({"nvidia.com/gpu": 2}, {"a": "b"})
    assert fields["tolerations"][0]["key"] == "dedicated"


@pytest.mark.parametrize("own", ["[OWN=1, PRICE=0]", "{OWN: 1, PRICE: 0}"])
def test_variables_of_a_task_stay_text_and_join_those_of_its_compose_file(plan, own):
    planned = plan("services: {main: {environment: " + own + "}}", persistent_env={"PRICE": "$5 $(HOME)"})

    assert planned.fields["env"] == {"OWN": "1", "PRICE": "$5 $(HOME)"}


def test_own_file_is_mounted_read_only_with_a_warning_and_log_folders_are_left_to_harbor(plan):
    volumes = "['./run.sh:/run.sh', '${HOST_AGENT_LOGS_PATH}:${ENV_AGENT_LOGS_PATH}']"

    planned = plan("services: {main: {volumes: " + volumes + "}}")

    assert [copy.source.name for copy in planned.copies] == ["run.sh"]
    assert planned.warnings == (
        "services.main.volumes: ./run.sh:/run.sh is mounted read-only, which can change a result",
    )


@pytest.mark.parametrize(
    ("compose", "problem"),
    [
        ("services: {main: {dns: 192.0.2.1}}", "services.main.dns is not supported: remove it$"),
        ("services: {main: {volumes: ['${HOST_ARTIFACTS_PATH}:/out']}}", "services.main.volumes"),
        ("services: [main]", "services must be a map"),
        ("services: {main: {deploy: none}}", "deploy must be a map"),
        ("services: {main: {", "docker-compose.yaml"),
    ],
)
def test_compose_file_that_cannot_run_is_rejected_with_the_cause(plan, compose, problem):
    with pytest.raises(ConfigError, match=problem):
        plan(compose)


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ({"cpu_enforcement_policy": "request"}, "pass `guarantee`"),
        ({"mounts": [{"type": "bind", "source": "/a", "target": "/a"}]}, "--mounts"),
        ({"registri": "localhost:5001"}, "Unknown option"),
    ],
)
def test_option_that_cannot_be_honoured_is_rejected(plan, options, problem):
    with pytest.raises(ValueError, match=problem):
        plan(**options)


@pytest.mark.parametrize("option", ["cpu", "memory", "max_reserved_memory", "node_selector"])
def test_wrong_value_of_an_option_ends_the_job_before_its_first_trial(option):
    with pytest.raises(SystemExit, match=f"--ek {option}"):
        SandberthEnvironment.preflight({option: "some more"})


def test_download_keeps_only_the_links_that_stay_in_its_folder(tmp_path):
    folder = tmp_path / "logs"
    (folder / "inner").mkdir(parents=True)
    (tmp_path / "secret").write_text("1")
    links = {"inner/near": "../inner", "reward.txt": tmp_path / "secret", "up": "..", "inner/chain": "../up/secret"}
    for name, target in links.items():
        Path(folder, name).symlink_to(target)
    os.mkfifo(folder / "pipe")
    (folder / "inner").chmod(0o111)

    remove_unsafe_entries(folder)

    assert (os.listdir(folder), os.listdir(folder / "inner")) == (["inner"], ["near"])  # noqa: PTH208
    assert (folder / "inner").stat().st_mode & 0o700 == 0o700  # Otherwise only root would have found its link.
    assert (tmp_path / "secret").exists()


@pytest.fixture
def started(tmp_path):
    """Return an environment whose Sandbox is a mock."""

    def started(job=None):
        environment = SandberthEnvironment(tmp_path, "task", "trial", TrialPaths(tmp_path), EnvironmentConfig(**SIZED))
        environment.context_id = "trial"
        environment._job = job or AsyncMock(losses={})
        sandbox = AsyncMock()
        sandbox.executor.cause_of_earlier_kill.return_value = None
        environment._sample = RunningSample(framework_of(environment.options), sandbox, Plan({}, (Service("main"),)))
        return environment

    return started


async def test_download_that_a_kill_has_broken_off_is_a_loss(started, tmp_path):
    environment = started()
    environment._sample.sandbox.files.download.side_effect = FileError("tar was killed")
    environment._sample.sandbox.executor.cause_of_earlier_kill.side_effect = [None, "node"]

    with pytest.raises(RuntimeRequestError, match="its node ran out of memory"):
        await environment.download_dir("/app", tmp_path / "app")


async def test_trial_that_cannot_be_checked_for_kills_is_not_graded(started, tmp_path):
    environment = started()
    environment._sample.sandbox.executor.cause_of_earlier_kill.side_effect = Unreachable("GET", "/", OSError())

    with pytest.raises(RuntimeRequestError, match="could not be checked"):
        await environment.download_dir("/logs", tmp_path / "logs")


async def test_agents_environment_raises_the_loss_of_a_separate_verifier_when_it_stops(started):
    agent = started()
    verifier = started(agent._job)
    verifier._sample.sandbox.exec.side_effect = ExecInterrupted("its Pod was lost")
    with pytest.raises(RuntimeRequestError):
        await verifier.exec("true")

    with pytest.raises(RuntimeRequestError, match="its Pod was lost"):
        await agent.stop(delete=True)


async def test_trials_of_one_event_loop_share_a_client_unless_their_options_differ():
    first, second, other = (job_for(Options(namespace=name)) for name in ("a", "a", "b"))

    assert first.samples.client is second.samples.client
    assert first.samples.client is not other.samples.client
