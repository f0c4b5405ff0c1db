"""Tests which ends of a service fail its sample. The programs run in real shells."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from sandberth.frameworks.evaluations import endings
from sandberth.frameworks.evaluations.plan import Plan, Service
from sandberth.frameworks.evaluations.running import RunningSample
from sandberth.frameworks.inspect_ai.framework import INSPECT


@pytest.fixture
def sandbox(tmp_path):
    async def run(words, **_):
        words = [word.replace(endings._RECORD, str(tmp_path / "record")) for word in words]
        process = await asyncio.create_subprocess_exec(*words, stdout=asyncio.subprocess.PIPE)
        return SimpleNamespace(stdout=(await process.communicate())[0].decode())

    return SimpleNamespace(name="box", exec=run, logs=AsyncMock(return_value="its last words"), executor=AsyncMock())


async def loss_of(sandbox, service, **options):
    sample = RunningSample(INSPECT, sandbox, Plan({}, (service,), **options))
    await sample.look_for_endings()
    return sample.loss


@pytest.mark.parametrize(
    ("script", "restart", "problem"),
    [
        ("exit 0", "", ""),
        ("exit 100", "", "exit code 100"),
        ("/nonesuch", "", "its last words"),
        ("ulimit -c 0; kill -SEGV $$", "", "exit code 139"),
        ("exit 255", "", "exit code 255"),
        ("kill $$", "", ""),
        ("kill -9 $PPID", "", ""),
        ("exit 0", "on-failure:3", ""),
        ("exit 0", "always", "`restart`"),
        ("kill -9 $PPID", "unless-stopped", "`restart`"),
    ],
)
async def test_program_that_has_failed_or_should_restart_fails_its_sample(sandbox, script, restart, problem):
    service = Service(program=("sh", "-c", script), restart=restart)
    assert not await loss_of(sandbox, service)

    await sandbox.exec(endings.recorded(service))

    loss = await loss_of(sandbox, service)
    assert problem in loss
    assert bool(loss) == bool(problem)
    assert not await loss_of(sandbox, service, accepts_differences=True)


@pytest.mark.parametrize(
    ("restart", "is_sidecar", "code", "is_lost"),
    [
        ("", False, 1, False),
        ("", True, None, False),
        ("", True, 1, True),
        ("always", True, 1, False),
        ("always", False, 0, True),
        ("on-failure", True, 1, False),
        ("on-failure", False, 1, True),
        ("on-failure", False, 0, False),
    ],
)
async def test_container_fails_its_sample_only_if_docker_would_have_restarted_it_differently(
    sandbox, restart, is_sidecar, code, is_lost
):
    state = {} if code is None else {"terminated": {"exitCode": code}}
    statuses, key = ("initContainerStatuses", "lastState") if is_sidecar else ("containerStatuses", "state")
    sandbox.executor.read_pod.return_value = {"status": {statuses: [{"name": "db", key: state}]}}

    assert bool(await loss_of(sandbox, Service("db", "db", restart=restart, is_sidecar=is_sidecar))) == is_lost
