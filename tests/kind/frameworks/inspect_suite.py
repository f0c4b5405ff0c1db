"""Inspect's own tests for sandbox providers, and tests of what they leave out."""

import os
import runpy
from contextlib import asynccontextmanager
from pathlib import Path

import anyio
import pytest
from inspect_ai import eval_async
from inspect_ai.util import (
    ComposeConfig,
    ComposeHealthcheck,
    ComposeService,
    OutputLimitExceededError,
    SandboxTimeoutError,
    SandboxUnavailableError,
    SandboxUserUnsupportedError,
)
from inspect_ai.util._sandbox.events import SandboxEnvironmentProxy
from inspect_ai.util._sandbox.limits import override_max_exec_output_size
from inspect_ai.util._sandbox.self_check import *  # noqa: F403
from scripted import shell_model

from sandberth import AsyncClient
from sandberth.frameworks.inspect_ai.provider import SandberthEnvironment
from sandberth.frameworks.inspect_ai.samples import StartError

IMAGE = os.environ["SANDBOX_IMAGE"]
EXAMPLE = Path(__file__).parents[3] / "docs/examples/inspect"
# The ABOUT_FILE_MODES tests must run as a non-root user, because root ignores file permissions.
ABOUT_FILE_MODES = {
    "test_read_file_not_allowed",
    "test_write_text_file_without_permissions",
    "test_write_binary_file_without_permissions",
}


def compose(**keys):
    service = ComposeService(image=IMAGE, entrypoint=[], command="tail -f /dev/null", cpus=0.5, **keys)
    return ComposeConfig(services={"default": service})


@asynccontextmanager
async def started(config, sample="sample"):
    await SandberthEnvironment.task_init("suite", config)
    try:
        yield (await SandberthEnvironment.sample_init("suite", config, {"__sample_id__": sample}))["default"]
    finally:
        await SandberthEnvironment.task_cleanup("suite", config, cleanup=True)


async def sandboxes_of(sample):
    async with AsyncClient() as client:
        return await client.list(labels={"inspect.sandberth.dev/sample": sample})


@pytest.fixture(scope="module")
async def root():
    async with started(IMAGE, "root") as environment:
        assert ("gvisor" in await environment.read_file("/proc/version")) == ("SANDBOX_RUNTIME_CLASS" in os.environ)
        yield environment


@pytest.fixture(scope="module")
async def nobody():
    async with started(compose(user="nobody", working_dir="/tmp")) as environment:
        yield environment


@pytest.fixture
def sandbox_env(request, root, nobody):
    return nobody if request.node.originalname in ABOUT_FILE_MODES else root


async def test_inspect_provider_test_image_has_a_working_ps_command(root):
    assert "a-marker" in (await root.exec(["sh", "-c", "ps aux; : a-marker"])).stdout


async def test_inspect_provider_creates_an_isolated_sandbox_by_default(root):
    (sandbox,) = await sandboxes_of("root")

    assert sandbox.manifest["spec"]["network"] == "Isolated"
    assert (await root.exec(["sh", "-c", "touch /tmp/owned && chown nobody /tmp/owned"])).success
    assert f" {sandbox.name} -- " in (await root.connection()).command


async def test_inspect_provider_runs_commands_as_the_compose_files_user_unless_root_is_requested(nobody):
    assert (await nobody.exec(["whoami"])).stdout == "nobody\n"
    assert (await nobody.exec(["whoami"], user="root")).stdout == "root\n"


async def test_inspect_provider_raises_the_output_limit_error_for_too_much_output(root):
    with override_max_exec_output_size(1024), pytest.raises(OutputLimitExceededError, match="1 KiB"):
        await root.exec(["yes"])


async def test_inspect_provider_puts_the_output_so_far_into_a_timeout_error(root):
    with pytest.raises(SandboxTimeoutError) as raised:
        await root.exec(["sh", "-c", "echo so far; sleep 60"], timeout=3)

    assert (raised.value.truncated_output, raised.value.reason) == ("so far\n", "command")


async def test_inspect_provider_kills_a_cancelled_command(root):
    async def is_running():
        return "sleep 987" in (await root.exec(["ps", "aux"])).stdout

    with anyio.fail_after(60):
        async with anyio.create_task_group() as group:
            group.start_soon(root.exec, ["sleep", "987"])
            while not await is_running():  # noqa: ASYNC110
                await anyio.sleep(0.1)
            group.cancel_scope.cancel()

    assert not await is_running()


@pytest.mark.parametrize(
    ("command", "cwd", "code"),
    [
        (["nonesuch"], None, 127),
        (["bash", "-c", "/etc/passwd"], None, 126),
        (["true"], "/nonesuch", 126),
        (["echo", "a\0b"], None, 126),
    ],
)
async def test_inspect_provider_returns_a_failed_result_for_a_bad_command_or_cwd(root, command, cwd, code):
    result = await root.exec(command, cwd=cwd)

    assert (result.success, result.returncode) == (False, code)


async def test_inspect_provider_handles_invalid_utf8_like_the_docker_provider(root):
    await root.write_file("/tmp/latin", b"caf\xe9")

    assert (await root.exec(["cat", "/tmp/latin"])).stdout == "caf\ufffd"
    with pytest.raises(UnicodeDecodeError):
        await root.read_file("/tmp/latin")


async def test_inspect_provider_runs_exec_remote_commands_as_the_compose_files_user(nobody):
    as_in_a_task = SandboxEnvironmentProxy(nobody)

    assert (await as_in_a_task.exec_remote(["whoami"], stream=False)).stdout == "nobody\n"


async def test_inspect_provider_creates_the_sandbox_from_a_manifest_file(tmp_path):
    manifest = tmp_path / "sandberth.yaml"
    manifest.write_text(f"""
apiVersion: sandberth.dev/v1alpha1
kind: Sandbox
spec: {{image: "{IMAGE}", runAs: NonRoot, resources: {{cpu: 200m, memory: 64Mi}}}}
""")

    async with started(str(manifest), "manifest") as environment:
        assert (await environment.exec(["id", "-u"])).stdout == "65532\n"
        with pytest.raises(SandboxUserUnsupportedError):
            await environment.exec(["true"], user="root")
        async with AsyncClient() as client:
            await client.delete((await sandboxes_of("manifest"))[0].name)
        with pytest.raises(SandboxUnavailableError):
            await environment.exec(["sleep", "60"])


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"healthcheck": ComposeHealthcheck(test="echo not yet; false", interval="100ms")}, "exit code 1 not yet"),
        ({"entrypoint": ["nonesuch"]}, "nonesuch was not found"),
    ],
)
async def test_inspect_provider_names_the_cause_of_a_failed_start_and_deletes_the_sandbox(keys, message):
    config = ComposeConfig(services={"default": compose().services["default"].model_copy(update=keys)})
    await SandberthEnvironment.task_init("suite", config)

    with pytest.raises(StartError, match=message):
        await SandberthEnvironment.sample_init("suite", config, {"__sample_id__": "failing"})

    assert await sandboxes_of("failing") == []
    await SandberthEnvironment.task_cleanup("suite", config, cleanup=True)


async def test_inspect_provider_runs_the_example_task_from_the_manual(tmp_path):
    task = runpy.run_path(str(EXAMPLE / "task.py"))["count_lines"]()
    sandbox = ("sandberth", str(EXAMPLE / "compose.yaml"))

    (log,) = await eval_async(task, shell_model("wc -l /tmp/task/notes.txt"), sandbox=sandbox, log_dir=str(tmp_path))

    assert log.status == "success", log.error
    assert (log.samples[0].output.completion, log.samples[0].scores["includes"].value) == (
        "3 /tmp/task/notes.txt\n",
        "C",
    )
