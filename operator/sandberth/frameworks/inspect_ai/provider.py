"""The sandbox provider `sandberth`, which Inspect finds through an entry point. See docs/frameworks.md."""

import asyncio
import logging
import math
import os
import posixpath
import re
import shlex
import sys
from collections.abc import Coroutine, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from functools import lru_cache
from pathlib import Path
from typing import Any, Literal, TypeVar, overload

import anyio
from dotenv import dotenv_values
from inspect_ai.util import (
    ComposeConfig,
    ExecResult,
    OutputLimitExceededError,
    SandboxConnection,
    SandboxEnvironment,
    SandboxEnvironmentConfigType,
    SandboxEnvironmentLimits,
    SandboxTimeoutError,
    SandboxUnavailableError,
    SandboxUserUnsupportedError,
    sandboxenv,
)

from sandberth.client import (
    AsyncClient,
    AsyncSandbox,
    CwdUnavailable,
    ExecInterrupted,
    ExecTimeout,
    FileTooLarge,
    OutputTooLarge,
    SandberthError,
    SandboxError,
    Unreachable,
    UserUnavailable,
)
from sandberth.frameworks.inspect_ai.compose import compose_plan
from sandberth.frameworks.inspect_ai.config import FILES, plan_of
from sandberth.frameworks.inspect_ai.plan import ConfigError, Plan
from sandberth.frameworks.inspect_ai.samples import TASK_KEY, Samples
from sandberth.frameworks.inspect_ai.variables import metadata_variables
from sandberth.kube import defaults

T = TypeVar("T")

LOG = logging.getLogger(__name__)
NAME = "sandberth"
_SAMPLE_ID = "__sample_id__"  # The metadata key under which Inspect passes a sample's ID when the sample starts.
_START_SECONDS = 900  # The time limit for starting a Sandbox, including the wait for a node and the image pull.
_FILE_SECONDS = 600  # The time limit for reading or writing a file, the same as in Inspect's Docker provider.
_CANNOT_START = 126
# `task_init` sets this context variable. Inspect passes its value on to the samples, to `task_cleanup` and to later
# calls of `task_init`.
_SAMPLES: ContextVar[Samples | None] = ContextVar("sandberth_samples", default=None)


class SandberthEnvironment(SandboxEnvironment):
    """One sample's Sandbox. Errors and limits follow Inspect's Docker provider."""

    def __init__(self, samples: Samples, sandbox: AsyncSandbox, plan: Plan) -> None:
        super().__init__()
        self._samples = samples
        self._sandbox = sandbox
        self._plan = plan.services[0]

    @classmethod
    def config_files(cls) -> list[str]:
        """Return the files that Inspect looks for in a task's folder."""
        return list(FILES)

    @classmethod
    async def task_init_environment(
        cls, config: SandboxEnvironmentConfigType | None, metadata: dict[str, str]
    ) -> dict[str, str]:
        """Check a sample's configuration. Inspect calls this for every sample before the first one starts."""
        _plan(config, {_SAMPLE_ID: "1", **metadata})
        return {}

    @classmethod
    async def task_init(cls, task_name: str, config: SandboxEnvironmentConfigType | None) -> None:  # noqa: ARG003
        """Connect to the cluster once for a run, and check that it serves Sandboxes to this user."""
        if _SAMPLES.get() is not None:
            return
        keep_alive = _seconds("SANDBERTH_INSPECT_KEEP_ALIVE", defaults.KEEP_ALIVE_SECONDS)
        start = _seconds("SANDBERTH_INSPECT_START_TIMEOUT", _START_SECONDS)
        async with AsyncClient() as client:
            await client.list(labels=TASK_KEY)
        runtime_class = os.environ.get("SANDBERTH_INSPECT_RUNTIME_CLASS", "")
        _SAMPLES.set(Samples(client, keep_alive_seconds=keep_alive, start_seconds=start, runtime_class=runtime_class))

    @classmethod
    async def sample_init(
        cls, task_name: str, config: SandboxEnvironmentConfigType | None, metadata: dict[str, str]
    ) -> dict[str, SandboxEnvironment]:
        """Start a sample's Sandbox."""
        samples, plan = _SAMPLES.get(), _plan(config, metadata)
        if samples is None:
            raise RuntimeError("task_init must be called before sample_init")
        sandbox = await _in_own_task(samples.start(plan, task_name, metadata.get(_SAMPLE_ID, "")))
        return {plan.services[0].name: cls(samples, sandbox, plan)}

    @classmethod
    async def sample_cleanup(
        cls,
        task_name: str,  # noqa: ARG003
        config: SandboxEnvironmentConfigType | None,  # noqa: ARG003
        environments: dict[str, SandboxEnvironment],
        interrupted: bool,  # noqa: ARG003
    ) -> None:
        """Delete a sample's Sandbox. A failure is left to `task_cleanup`, so that the sample keeps its score."""
        for environment in environments.values():
            await environment.as_type(cls).delete()

    async def delete(self) -> None:
        """Delete the Sandbox, and only log a failure."""
        try:
            await self._samples.delete(self._sandbox.name)
        except SandberthError as error:
            LOG.warning("Sandbox %s could not be deleted yet: %s", self._sandbox.name, error)

    @classmethod
    async def task_cleanup(cls, task_name: str, config: SandboxEnvironmentConfigType | None, cleanup: bool) -> None:  # noqa: ARG003
        """Delete the run's remaining Sandboxes, or keep them after `--no-sandbox-cleanup`."""
        samples = _SAMPLES.get()
        if samples is not None and (kept := await samples.close(keep=not cleanup)):
            # Print to stderr, because Inspect may be writing JSON to stdout.
            print(
                f"Kept for a day: {' '.join(kept)}\nTo delete: inspect sandbox cleanup {NAME} [NAME]", file=sys.stderr
            )

    @classmethod
    async def cli_cleanup(cls, id: str | None) -> None:  # noqa: A002
        """Delete the namespace's Sandboxes of Inspect, also those of running evaluations, or the one named `id`."""
        try:
            async with AsyncClient() as client:
                found = [each for each in await client.list(labels=TASK_KEY) if id in {None, each.name}]
                await asyncio.gather(*(each.delete() for each in found))
        except SandberthError as error:
            sys.exit(str(error))
        if id is not None and not found:
            sys.exit(f"Inspect has no Sandbox {id} in namespace {client.namespace}; see `sandberth list`")
        print(f"Deleted {len(found)} of Inspect's Sandboxes in namespace {client.namespace}")

    async def exec(  # noqa: PLR0917
        self,
        cmd: list[str],
        input: str | bytes | None = None,  # noqa: A002
        cwd: str | None = None,
        env: dict[str, str] | None = None,
        user: str | None = None,
        timeout: int | None = None,  # noqa: ASYNC109
        timeout_retry: bool = True,  # noqa: ARG002 - A command that has timed out is never repeated, as under Docker.
        concurrency: bool = True,  # noqa: ARG002 - It limits local processes, and this call starts none.
    ) -> ExecResult[str]:
        """Run a command."""
        running = self._sandbox.exec(
            cmd,
            stdin=input,
            env=env,
            cwd=self._plan.working_dir if cwd is None else self._path(cwd),
            user=user or self._plan.user,
            timeout=timeout or None,
            # The client limits stdout and stderr together, whereas Inspect limits each, so allow twice Inspect's limit.
            max_output_bytes=2 * SandboxEnvironmentLimits.MAX_EXEC_OUTPUT_SIZE,
        )
        try:
            with _as_inspect_errors():
                done = await _in_own_task(running)
        except (CwdUnavailable, ValueError) as error:
            # Return a failed result that the model can react to, because an exception would end the Inspect sample.
            return ExecResult(False, _CANNOT_START, "", str(error))
        # Exit code 126 can also come from a command inside a script, so check that the error names the program itself.
        denial = rf"[^\n]*{re.escape(cmd[0])}\W?: permission denied\s*"
        if done.exit_code == _CANNOT_START and not done.stdout and re.fullmatch(denial, done.stderr, re.IGNORECASE):
            raise PermissionError(f"Permission denied executing command: {cmd[0]}")
        return ExecResult(done.exit_code == 0, done.exit_code, done.stdout, done.stderr)

    async def write_file(self, file: str, contents: str | bytes, *, user: str | None = None) -> None:
        """Write a file, and create missing folders."""
        files, user = self._sandbox.files, self._file_user(user)
        with _as_inspect_errors():
            await _in_own_task(files.write(self._path(file), contents, user=user, timeout=_FILE_SECONDS))

    @overload
    async def read_file(self, file: str, text: Literal[True] = True, *, user: str | None = None) -> str: ...

    @overload
    async def read_file(self, file: str, text: Literal[False], *, user: str | None = None) -> bytes: ...

    async def read_file(self, file: str, text: bool = True, *, user: str | None = None) -> str | bytes:
        """Return a file's content. Raises UnicodeDecodeError if `text` is set and the file is not UTF-8."""
        files, user, limit = self._sandbox.files, self._file_user(user), SandboxEnvironmentLimits.MAX_READ_FILE_SIZE
        with _as_inspect_errors():
            reading = files.read_bytes(self._path(file), max_bytes=limit, user=user, timeout=_FILE_SECONDS)
            content = await _in_own_task(reading)
        return content.decode() if text else content

    async def connection(self, *, user: str | None = None) -> SandboxConnection:
        """Return the command that opens a shell in the Sandbox."""
        user, folder = user or self._plan.user, self._plan.working_dir
        command = ["sandberth", "exec", "-it", "--namespace", self._sandbox.namespace]
        command += [*(["--user", user] if user else []), *(["--workdir", folder] if folder else [])]
        return SandboxConnection(type=NAME, command=shlex.join([*command, self._sandbox.name, "--", "bash", "-l"]))

    def _path(self, path: str) -> str:
        # Prefix a relative path with ".", so that the Sandberth client treats "~/" literally, as Docker does.
        return posixpath.join(self._plan.working_dir or ".", path)

    def _file_user(self, user: str | None) -> str | None:
        if user == "":
            raise SandboxUserUnsupportedError("The user of a file operation must not be empty.")
        return user or self._plan.user


sandboxenv(name=NAME)(SandberthEnvironment)


def _plan(config: SandboxEnvironmentConfigType | None, metadata: Mapping[str, Any]) -> Plan:
    variables = {**os.environ, **metadata_variables(metadata)}
    if isinstance(config, ComposeConfig):
        plan = compose_plan(config.model_dump(by_alias=True, exclude_unset=True), variables)
    elif isinstance(config, str | None):
        # Like Docker Compose, also read variables from the .env file next to the Compose file.
        beside = dotenv_values(Path(config).with_name(".env")) if config and Path(config).is_file() else {}
        plan = plan_of(config, {key: value for key, value in beside.items() if value is not None} | variables)
    else:
        raise ConfigError(f"{type(config).__name__} is not supported: use an image name, a file or a ComposeConfig")
    for warning in plan.warnings:
        _warn_once(warning)
    return plan


@lru_cache(maxsize=1000)
def _warn_once(warning: str) -> None:
    LOG.warning("%s", warning)


def _seconds(variable: str, default: float) -> float:
    try:
        seconds = float(os.environ.get(variable) or default)
    except ValueError:
        seconds = math.nan
    if not defaults.SHORTEST_KEEP_ALIVE_SECONDS <= seconds <= 86_400:
        raise ConfigError(
            f"{variable} must be a number of seconds from {defaults.SHORTEST_KEEP_ALIVE_SECONDS} to 86400"
        )
    return seconds


@contextmanager
def _as_inspect_errors() -> Iterator[None]:
    """Translate the client's errors into those that Inspect shows to a model. Its file errors are OSErrors already."""
    try:
        yield
    except FileTooLarge as error:
        raise OutputLimitExceededError(SandboxEnvironmentLimits.MAX_READ_FILE_SIZE_STR, None) from error
    except OutputTooLarge as error:
        limit = SandboxEnvironmentLimits.MAX_EXEC_OUTPUT_SIZE_STR
        raise OutputLimitExceededError(limit, error.stdout + error.stderr) from error
    except ExecTimeout as error:
        output = error.stdout + error.stderr or None
        raise SandboxTimeoutError(str(error), output, reason="command" if error.killed else "unknown") from error
    except UserUnavailable as error:
        raise SandboxUserUnsupportedError(str(error)) from error
    except (ExecInterrupted, SandboxError, Unreachable) as error:
        raise SandboxUnavailableError(str(error)) from error


async def _in_own_task(call: Coroutine[Any, Any, T]) -> T:
    """Await a call of the client, and cancel it at most once so that it can kill its command or delete its Sandbox.

    Inspect cancels with anyio, which would also cancel each `await` of that cleanup.
    """
    task = asyncio.create_task(call)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        task.cancel()
        with anyio.CancelScope(shield=True):
            await asyncio.gather(task, return_exceptions=True)
        raise
