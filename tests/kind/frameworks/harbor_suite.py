"""Tests of the environment for Harbor that need Harbor, but no cluster."""

import asyncio
import os
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
from harbor.environments.base import SandboxBuildFailedError
from harbor.job import Job
from harbor.models.job.config import JobConfig
from harbor.models.task.config import EnvironmentConfig, NetworkPolicy
from harbor.models.trial.error_policy import policy_for
from harbor.models.trial.paths import TrialPaths

from sandberth.client import (
    AsyncClient,
    ExecInterrupted,
    ExecResult,
    FileError,
    FileNotFound,
    Unreachable,
    UserUnavailable,
)
from sandberth.frameworks.evaluations.compose import NO_IMAGES
from sandberth.frameworks.evaluations.plan import ConfigError, Plan, Service
from sandberth.frameworks.evaluations.running import RunningSample
from sandberth.frameworks.evaluations.samples import Samples
from sandberth.frameworks.harbor import SandberthEnvironment
from sandberth.frameworks.harbor.downloads import remove_unsafe_entries
from sandberth.frameworks.harbor.jobs import job_for
from sandberth.frameworks.harbor.options import Options, framework_of
from sandberth.frameworks.harbor.planning import task_plan
from sandberth.frameworks.harbor.reporting import RuntimeRequestError
from sandberth.kube.resources.sandbox import GatewayStatus, SandboxStatus

DONE = ExecResult(("sh",), 0, b"", b"")
SIZED = {"docker_image": "a:1", "cpus": 2, "memory_mb": 2048, "storage_mb": 10240}
INSTALLED_AGENT = {
    "name": "claude-code",
    "model_name": "anthropic/mock",
    "env": {"ANTHROPIC_BASE_URL": "http://model.example:8000", "ANTHROPIC_API_KEY": "mock"},
}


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
        ({}, ("2", "2Gi", None, None), True),
        ({"cpu_enforcement_policy": "limit"}, ("2", "2Gi", None, None), False),
        ({"memory_enforcement_policy": "limit"}, ("2", "512Mi", "2Gi", None), True),
        ({"max_reserved_memory": "1g", "limit_storage": True}, ("2", "1Gi", "2Gi", "10Gi"), True),
        ({"override_memory_mb": 256, "ephemeral_storage": "1g"}, ("2", "256Mi", None, "1Gi"), True),
        ({"cpu_enforcement_policy": "ignore", "cpu": 0.5, "reserve_cpu": False}, ("500m", "2Gi", None, None), False),
        ({"cpu_enforcement_policy": "ignore", "memory_enforcement_policy": "ignore"}, ("2", "4Gi", None, None), True),
        ({"task": {"docker_image": "a:1"}, "memory_enforcement_policy": "guarantee"}, (None, "4Gi", None, None), True),
    ],
)
def test_sizes_of_a_task_are_reserved_unless_they_are_only_limits(plan, options, sizes, reserves_cpu):
    planned = plan(**options)

    assert tuple(map(planned.fields.get, ("cpu", "memory", "memory_limit", "ephemeral_storage"))) == sizes
    assert planned.reserves_cpu == reserves_cpu
    assert planned.services[0].reserves_its_memory == (sizes[2] is None)


@pytest.mark.parametrize(
    ("options", "is_chosen"),
    [
        ({}, True),
        ({"task": {"docker_image": "a:1"}}, False),
        ({"task": {"docker_image": "a:1"}, "memory": "8g"}, False),
        ({"task": {"docker_image": "a:1"}, "memory_limit": "1g"}, True),
        ({"task": {"docker_image": "a:1"}, "override_memory_mb": 256}, True),
        ({"memory_enforcement_policy": "ignore"}, False),
        ({"memory_enforcement_policy": "ignore", "task": SIZED | {"memory_mb": 8192}}, False),
        ({"memory_enforcement_policy": "ignore", "memory_limit": "1g"}, True),
        ({"memory_enforcement_policy": "ignore", "compose": "services: {main: {mem_limit: 1g}}"}, True),
    ],
)
async def test_kill_for_memory_is_graded_only_at_a_limit_that_the_task_or_the_user_chose(
    plan, started, options, is_chosen
):
    environment = started()
    environment._sample.plan = plan(**options)
    environment._sample.sandbox.exec.return_value = ExecResult(("sh",), 137, b"", b"", out_of_memory="sandbox-or-node")

    with nullcontext() if is_chosen else pytest.raises(RuntimeRequestError, match=r"set --ek memory_limit$"):
        await environment.exec("build")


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

    assert (planned.fields["env"], planned.services[0].env) == ({"OWN": "1"}, {"PRICE": "$5 $(HOME)"})


def test_only_the_variables_that_a_task_spells_out_are_in_its_sandbox(plan, monkeypatch):
    monkeypatch.setenv("MINE", "made-up")

    planned = plan(task=SIZED | {"env": {"KEY": "${MINE:-none}", "MODE": "$5", "TAG": "${UNSET:-1}"}})

    assert (planned.fields["env"], planned.services[0].env) == ({"MODE": "$5", "TAG": "1"}, {"KEY": "made-up"})


@pytest.mark.parametrize("source", ["MINE", "KEY"], ids=["directly", "through task.toml"])
def test_build_argument_is_rejected_only_if_its_value_comes_from_the_environment(plan, monkeypatch, source):
    compose = "services: {main: {build: {context: ., args: {TOKEN: '${" + source + ":-1}'}}}}"
    task = {"env": {"KEY": "${MINE:-1}"}}
    assert plan(compose, task).builds[0].args == (("TOKEN", "1"),)

    monkeypatch.setenv("MINE", "made-up")

    with pytest.raises(ConfigError, match="takes TOKEN from your environment"):
        plan(compose, task, accept_differences=True)


def test_own_file_is_mounted_as_a_writable_copy_and_log_folders_are_left_to_harbor(plan):
    volumes = "['./run.sh:/run.sh', '${HOST_AGENT_LOGS_PATH}:${ENV_AGENT_LOGS_PATH}']"

    planned = plan("services: {main: {volumes: " + volumes + "}}")

    assert [copy.source.name for copy in planned.copies] == ["run.sh"]
    assert planned.fields["template"]["spec"]["containers"][0]["volumeMounts"][0]["readOnly"] is False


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
        environment._job = job or AsyncMock(losses={}, agents={})
        sandbox = AsyncMock()
        sandbox.exec.return_value = DONE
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


@pytest.mark.parametrize(
    ("error", "service", "raised"),
    [
        (FileNotFound("no such file"), None, FileNotFound),
        (FileError("the image has no tar"), None, RuntimeRequestError),
        (None, "completed", RuntimeRequestError),
    ],
)
async def test_artifact_that_cannot_be_collected_is_a_loss_unless_it_is_missing(
    started, tmp_path, error, service, raised
):
    environment = started()
    environment._sample.sandbox.files.download.side_effect = error

    with pytest.raises(raised):
        await environment.service_download_file("/answer", tmp_path / "answer", service=service)

    assert bool(environment._job.losses) == (raised is RuntimeRequestError)


async def test_artifact_that_is_a_link_counts_as_missing(started, tmp_path):
    environment = started()
    (tmp_path / "link").symlink_to(__file__)

    async def run_here(words, **_):
        process = await asyncio.create_subprocess_exec(*words, stdout=asyncio.subprocess.PIPE)
        return ExecResult(words, 0, (await process.communicate())[0], b"")

    environment._sample.sandbox.exec = run_here

    with pytest.raises(FileNotFound, match="link"):
        await environment.download_file(str(tmp_path / "link"), tmp_path / "copy")


async def test_command_for_a_user_that_only_docker_could_switch_to_is_a_loss(started):
    environment = started()
    errors = ["user: the image has no user typo; give a name", "user: only root can switch to root"]
    environment._sample.sandbox.exec.side_effect = map(UserUnavailable, errors)

    assert (await environment.exec("true", user="typo")).return_code == 126
    with pytest.raises(RuntimeRequestError, match="cannot run as root"):
        await environment.exec("true", user="root")


async def test_command_with_a_value_that_linux_cannot_pass_is_a_loss(started):
    with pytest.raises(RuntimeRequestError, match="the variable ARCHIVE has"):
        await started().exec("true", env={"ARCHIVE": "a" * 140_000})


async def run_job(folder, environments, agent=None, **options):
    """Run a real job with a task for each text of [environment], and return each trial's error."""
    for name, text in environments.items():
        files = {"task.toml": f'[environment]\ndocker_image = "a:1"\n{text}', "instruction.md": "", "tests/test.sh": ""}
        for path, content in (files | {"environment/.keep": ""}).items():
            (folder / name / path).parent.mkdir(parents=True, exist_ok=True)
            (folder / name / path).write_text(content)
    config = JobConfig(
        jobs_dir=folder / "jobs",
        quiet=True,
        agents=[agent or {"name": "nop"}],
        verifier={"disable": True},
        tasks=[{"path": folder / name} for name in environments],
        environment={"import_path": "sandberth.frameworks.harbor:SandberthEnvironment", "kwargs": options},
    )
    result = await (await Job.create(config)).run()
    return {trial.task_name: trial.exception_info for trial in result.trial_results}


async def test_wait_for_room_outlasts_harbors_limit_but_another_wait_fails_with_its_cause(tmp_path, monkeypatch):
    """This relies on the order of Harbor's calls: it must not run the agent before `run_healthcheck`."""
    events = []

    async def start(samples, planner, task, sample):
        wait = samples.waiting_room.wait_of(sample)
        wait.obstacle = "no node is large enough"
        if task == "queued":
            await wait.count_lack_of_room(0, "the cluster is full")
        await asyncio.sleep(3 if task == "queued" else 300)
        events.append("started")
        sandbox = AsyncMock()
        sandbox.exec.return_value = DONE
        sandbox.executor.cause_of_earlier_kill.return_value = None
        return RunningSample(samples.waiting_room.framework, sandbox, planner({}))

    monkeypatch.setattr(Samples, "start", start)
    monkeypatch.setattr(Samples, "delete", AsyncMock())
    monkeypatch.setattr("harbor.agents.nop.NopAgent.setup", AsyncMock(side_effect=lambda **_: events.append("agent")))

    errors = await run_job(tmp_path, dict.fromkeys(("queued", "large"), "build_timeout_sec = 2"))

    assert (errors["queued"], events) == (None, ["started", "agent"])
    assert "no node is large enough" in errors["large"].exception_traceback


async def test_trial_whose_network_the_cluster_takes_away_is_not_graded_unless_it_needs_none(tmp_path, monkeypatch):
    message = "runs on a; its network is Isolated, because an administrator has set that"
    placed = {"type": "Placed", "status": "True", "reason": "Placed", "lastTransitionTime": "2000-01-01T00:00:00Z"}
    sandbox = AsyncMock(status=SandboxStatus.model_validate({"conditions": [placed | {"message": message}]}))
    sandbox.exec.return_value = DONE
    sandbox.executor = Mock(cause_of_earlier_kill=AsyncMock(return_value=None))
    monkeypatch.setattr(AsyncClient, "create", AsyncMock(return_value=sandbox))
    monkeypatch.setattr(Samples, "_look_up", AsyncMock())
    monkeypatch.setattr(Samples, "delete", AsyncMock())

    errors = await run_job(tmp_path, {"public": "", "offline": 'network_mode = "no-network"'})

    assert errors["offline"] is None
    assert errors["public"].exception_type == "RuntimeRequestError"
    assert "--ek accept_differences=true" in errors["public"].exception_message


@pytest.fixture
def listed(monkeypatch):
    """Return the mock that stands for every trial's Sandbox. `lists` has each list that it was given."""
    sandbox = AsyncMock(status=SandboxStatus(), lists=[])
    sandbox.exec.return_value = DONE
    sandbox.executor = Mock(cause_of_earlier_kill=AsyncMock(return_value=None))

    def set_allowed_hosts(hosts, **_):
        if sandbox.lists[-1:] != [hosts]:
            sandbox.lists.append(hosts)

    sandbox.set_allowed_hosts.side_effect = set_allowed_hosts
    monkeypatch.setattr(AsyncClient, "create", AsyncMock(return_value=sandbox))
    monkeypatch.setattr(Samples, "_look_up", AsyncMock())
    monkeypatch.setattr(Samples, "delete", AsyncMock())
    return sandbox


async def test_installed_agent_of_a_closed_task_reaches_its_model_only_in_its_own_phase(listed, tmp_path):
    errors = await run_job(tmp_path, {"closed": 'network_mode = "no-network"'}, INSTALLED_AGENT)

    assert errors["closed"] is None
    assert listed.lists == [[], ["model.example"], []]


async def test_public_phases_have_all_hosts_if_differences_are_accepted(listed, tmp_path):
    errors = await run_job(tmp_path, {"phases": '[agent]\nnetwork_mode = "no-network"'}, accept_differences=True)

    assert errors["phases"] is None
    assert listed.lists == [["*"], [], ["*"]]


async def test_trial_whose_model_the_gateway_does_not_serve_is_not_graded(listed, tmp_path):
    refused = ExecResult(("bash",), 1, b"", b"")
    listed.exec.side_effect = lambda command, **_: refused if "model.example" in command else DONE

    errors = await run_job(tmp_path, {"closed": 'network_mode = "no-network"'}, INSTALLED_AGENT)

    assert errors["closed"].exception_type == "RuntimeRequestError"
    assert "names model.example:8000" in errors["closed"].exception_message


@pytest.mark.parametrize(
    "end", [ExecResult(("sh",), 1, b"", b""), asyncio.CancelledError()], ids=["failure", "timeout"]
)
async def test_interruption_of_the_gateway_is_blamed_before_the_agent(started, end):
    environment = started()
    sandbox = environment._sample.sandbox
    sandbox.status = SandboxStatus(gateway=GatewayStatus(interruption="a replica was lost"))
    sandbox.exec.side_effect = [end]
    listing = Plan({"allowed_hosts": ["a.example"]}, (Service("main"),))
    environment._sample = RunningSample(framework_of(environment.options), sandbox, listing)

    with pytest.raises(RuntimeRequestError, match="a replica was lost"):
        await environment.exec("agent")


def test_service_that_docker_would_exempt_from_the_list_is_a_difference(plan):
    policy = NetworkPolicy(network_mode="allowlist", allowed_hosts=["a.example"])

    with pytest.raises(ConfigError, match=r"services\.main has its own network.*accept_differences"):
        plan("services: {main: {networks: [default]}}", network_policy=policy)


async def test_unsupported_tasks_fail_their_own_trials(tmp_path):
    environments = {
        "hosts": 'network_mode = "allowlist"\nallowed_hosts = ["192.0.2.0/24"]',
        "phases": '[agent]\nnetwork_mode = "no-network"',
        "tpu": 'tpu = {type = "v6e", topology = "2x4"}',
    }

    errors = await run_job(tmp_path, environments)

    assert [errors[name].exception_type for name in environments] == ["SandboxBuildFailedError"] * 3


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
