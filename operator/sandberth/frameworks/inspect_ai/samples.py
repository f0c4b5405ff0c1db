"""Creates, prepares and deletes the Sandboxes of the samples of one Inspect run."""

import asyncio
import re
from datetime import timedelta
from itertools import count

from sandberth.client import AsyncClient, AsyncSandbox, ExecError, ExecTimeout, SandberthError, SandboxNotFound
from sandberth.client.fields import a_name, idle_fields
from sandberth.frameworks.inspect_ai.plan import HealthCheck, Plan, Service
from sandberth.kube.api.retries import backoff_seconds
from sandberth.kube.names import INSPECT_PREFIX

TASK_KEY = f"{INSPECT_PREFIX}task"
SAMPLE_KEY = f"{INSPECT_PREFIX}sample"
KEPT_FOR = timedelta(days=1)
_LONGEST_LABEL = 63
_LONGEST_ANNOTATION = 4096
_SHOWN_OUTPUT = 2000
_MAKE_FOLDER = 'PATH=/usr/bin:/bin:$PATH; [ -d "$1" ] || mkdir -p "$1"'


class StartError(SandberthError):
    """A sample's Sandbox runs, but its working folder, command or health check failed."""


def marks(task: str, sample: object) -> tuple[dict[str, str], dict[str, str]]:
    """Return labels and annotations that name a task and a sample. Labels allow fewer characters than IDs have."""
    texts = {TASK_KEY: task, SAMPLE_KEY: str(sample)}
    return (
        {key: re.sub(r"[^A-Za-z0-9._-]+", "-", text)[:_LONGEST_LABEL].strip("._-") for key, text in texts.items()},
        {key: text[:_LONGEST_ANNOTATION].encode(errors="backslashreplace").decode() for key, text in texts.items()},
    )


class Samples:
    def __init__(
        self, client: AsyncClient, *, keep_alive_seconds: float, start_seconds: float, runtime_class: str = ""
    ) -> None:
        self.client = client
        self._keep_alive_seconds = keep_alive_seconds
        self._start_seconds = start_seconds
        self._runtime_class = runtime_class
        self._names: set[str] = set()

    async def start(self, plan: Plan, task: str, sample: object) -> AsyncSandbox:
        """Return a Sandbox that is ready for a sample. After an error or cancellation it is deleted."""
        labels, annotations = marks(task, sample)
        fields = idle_fields(None, plan.fields, keep=False)
        fields["keep_alive"] = self._keep_alive_seconds
        if self._runtime_class:
            fields["runtime_class_name"] = self._runtime_class
        fields["labels"] = {**(fields.get("labels") or {}), **labels}
        fields["annotations"] = {**(fields.get("annotations") or {}), **annotations}
        name = a_name("inspect")
        self._names.add(name)
        creation = asyncio.create_task(self.client.create(name=name, **fields))
        try:
            sandbox = await asyncio.shield(creation)
            await sandbox.wait(timeout=self._start_seconds)
            await _prepare(sandbox, plan.services[0])
        except BaseException:
            # Wait for the create request, because a delete that overtakes it would leave the Sandbox behind.
            await asyncio.gather(creation, return_exceptions=True)
            # Ignore a failed delete, because `close` tries to delete the Sandbox again.
            await asyncio.gather(self.delete(name), return_exceptions=True)
            raise
        return sandbox

    async def delete(self, name: str) -> None:
        await self.client.delete(name)
        self._names.discard(name)

    async def close(self, *, keep: bool) -> list[str]:
        """Delete the remaining Sandboxes, or with `keep` leave them for a day. Return the names of those kept."""
        names, self._names = sorted(self._names), set()
        # Close the client, so that it stops postponing the Sandboxes' shutdown times. With `keep`, the code below sets
        # those times a day ahead, and the client would otherwise reset them to only minutes ahead.
        await self.client.close()
        if not names:
            return []
        async with self.client:
            calls = (self.client.get(name, keep_alive=KEPT_FOR) if keep else self.delete(name) for name in names)
            results = await asyncio.gather(*calls, return_exceptions=True)
        for result in results:
            if isinstance(result, BaseException) and not isinstance(result, SandboxNotFound):
                raise result
        return [result.name for result in results if isinstance(result, AsyncSandbox)]


async def _prepare(sandbox: AsyncSandbox, plan: Service) -> None:
    if plan.working_dir:
        made = await sandbox.exec(["/bin/sh", "-c", _MAKE_FOLDER, "sh", plan.working_dir])
        if made.exit_code:
            fix = "create it in the image, or set `user`"
            raise StartError(f"working_dir cannot be created ({made.stderr.strip()}); {fix}")
    if plan.program:
        try:
            await sandbox.exec(plan.program, cwd=plan.working_dir, user=plan.user, check=True, detach=True)
        except ExecError as error:
            raise StartError(f"the service's command did not start: {error}") from error
    if plan.health_check:
        await _wait_until_healthy(sandbox, plan, plan.health_check)


async def _wait_until_healthy(sandbox: AsyncSandbox, plan: Service, check: HealthCheck) -> None:
    loop_time = asyncio.get_running_loop().time
    deadline = loop_time() + check.deadline_seconds
    for tries in count(1):
        is_last = loop_time() >= deadline
        try:
            done = await sandbox.exec(
                check.command, cwd=plan.working_dir, user=plan.user, timeout=check.timeout_seconds
            )
        except ExecTimeout as error:
            problem = str(error)
        else:
            if done.exit_code == 0:
                return
            problem = f"exit code {done.exit_code} {(done.stdout + done.stderr)[-_SHOWN_OUTPUT:]}".strip()
        if is_last:
            raise StartError(f"healthcheck did not pass within {check.deadline_seconds:g} s: {problem}")
        await asyncio.sleep(backoff_seconds(tries, first=0.1, longest=check.pause_seconds))
