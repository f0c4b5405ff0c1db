"""Gives the items of `map` their Sandboxes, which reserve their CPU and wait for room."""

import asyncio
import re
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

from sandberth.client.errors import SandboxNotPlaced
from sandberth.client.fields import SandboxFields, batch_fields, check_wait, is_zero_cpu
from sandberth.client.leftovers import leftovers_advice, may_be_leftover
from sandberth.client.longwaits import LOG
from sandberth.client.milestones import Snapshot
from sandberth.client.sandbox import START_SECONDS, AsyncSandbox
from sandberth.client.tasks import cancel
from sandberth.client.waitingroom import StartTimeoutError, Wait, WaitingRoom
from sandberth.core.errors import SandberthError
from sandberth.core.wording import one_line
from sandberth.kube.api import clock
from sandberth.kube.names import PlacedReason
from sandberth.kube.phrases import insufficient_resources, lacking_resources

if TYPE_CHECKING:
    from sandberth.client.asynchronous import AsyncClient

_POLL_SECONDS = 5.0  # It only delays errors and warnings, and thousands of items may be waiting.
_OPERATOR_LACKS_CPU = re.compile(r"InsufficientCpu|request less CPU")
_QUOTAS_ON_CPU_REQUESTS = frozenset({"cpu", "requests.cpu"})  # Sharing does not help under one on `limits.cpu`.
_NO_NAME = "<new>"  # For errors about a Sandbox that has not been created.
_NESTED = (
    "This `map` runs inside another, whose items keep their room until it returns. "
    "If they hold all of it, neither can go on, so lower the `limit` of the outer one"
)
_ENCLOSING_BATCH: ContextVar[BatchStarts | None] = ContextVar("enclosing_batch", default=None)


class BatchStarts(WaitingRoom):
    """The starts of one call of `map`. Create it in the thread or task that makes the call."""

    def __init__(self, client: AsyncClient, timeout_seconds: float | None, fields: SandboxFields) -> None:
        super().__init__(timeout_seconds=timeout_seconds, timeout_option="timeout", max_start_seconds=START_SECONDS)
        self._client = client
        self._fields = fields
        self._outer = _ENCLOSING_BATCH.get()
        self._has_warned_of_inner_batch = False

    @contextmanager
    def enclosing(self) -> Iterator[None]:
        """Let a `map` that is called within the block know that it runs inside this one."""
        token = _ENCLOSING_BATCH.set(self)
        try:
            yield
        finally:
            _ENCLOSING_BATCH.reset(token)

    @asynccontextmanager
    async def open(self, image: str | None) -> AsyncIterator[AsyncSandbox]:
        """Yield a Sandbox that is ready, and delete it afterwards."""
        namespace = self._client.namespace
        fields = batch_fields(image, self._fields)
        options: dict[str, Any] = dict(fields)  # They may include those of `open`, such as `prefix`.
        check_wait(namespace, _NO_NAME, "ready", timeout=self.timeout_seconds)
        wait = Wait(self)
        async with AsyncExitStack() as stack:

            async def create() -> AsyncSandbox:
                return await stack.enter_async_context(self._client.sandbox(until=None, **options))

            try:
                sandbox = await wait.create_within_quota(create)
            except StartTimeoutError as error:
                text = f"could not be created within {error.seconds:g} s: {wait.obstacle}"
                reason = PlacedReason.QUOTA_EXCEEDED
                raise SandboxNotPlaced(namespace, _NO_NAME, text, reason=reason, message=wait.obstacle) from None
            wait.begin(fields)  # The create has validated them.
            await self._wait_until_ready(sandbox, wait, options.get("placed_within"))
            yield sandbox

    async def _wait_until_ready(self, sandbox: AsyncSandbox, wait: Wait, placed_within: float | None) -> None:
        counted_until = clock.now()
        waiting = asyncio.create_task(sandbox.wait(timeout=None, placed_within=placed_within))
        try:
            while True:
                await asyncio.wait([waiting], timeout=wait.within_timeout(_POLL_SECONDS))
                if waiting.done():
                    break
                seconds = clock.now() - counted_until
                counted_until += seconds
                await wait.count_status(seconds, sandbox)
            await waiting
        except StartTimeoutError as error:
            raise self._client.long_waits.timeout_error(Snapshot(sandbox.manifest), "ready", error.seconds) from None
        finally:
            sandbox.is_wait_explained = False
            await cancel(waiting)

    def warn_of_size(self, obstacle: str) -> None:
        LOG.warning("The items of `map` cannot start: %s", one_line(obstacle))

    def with_shrinking_advice(self, cause: str) -> str:
        if self._would_sharing_help(cause):
            return f"{cause}. Each reserves its CPU, so lower `cpu` or `min_cpu`"
        return cause

    async def warn_of_room(self, cause: str) -> None:
        if self._outer is None:
            remedy = await self._remedy(cause)
        elif self._outer.take_warning_of_inner_batch():
            remedy = _NESTED
        else:
            return
        LOG.warning("Items of `map` wait for room, for up to %s: %s. %s", self.limit_text, one_line(cause), remedy)

    def take_warning_of_inner_batch(self) -> bool:
        """Return True only once, because each item of this batch may run an inner one."""
        is_first = not self._has_warned_of_inner_batch
        self._has_warned_of_inner_batch = True
        return is_first

    async def _remedy(self, cause: str) -> str:
        if await self._has_leftovers():
            return leftovers_advice(self._client.namespace)
        if self._would_sharing_help(cause):
            return "Each reserves its CPU. If they mostly idle, pass min_cpu=0 to share it"
        return "To run more at once, add nodes or quota"

    async def _has_leftovers(self) -> bool:
        with suppress(SandberthError):
            unfinished = (each for each in await self._client.list() if not each.phase.is_terminal)
            return any(may_be_leftover(each.manifest["metadata"].get("labels") or {}) for each in unfinished)
        return False

    def _would_sharing_help(self, cause: str) -> bool:
        min_cpu = batch_fields(None, self._fields).get("min_cpu", 0)
        return not is_zero_cpu(min_cpu) and _lacks_cpu(cause)


def _lacks_cpu(cause: str) -> bool:
    """Return whether the operator, kube-scheduler or a quota has no room for a Sandbox's CPU request."""
    if _OPERATOR_LACKS_CPU.search(cause) or "cpu" in insufficient_resources(cause):
        return True
    return not _QUOTAS_ON_CPU_REQUESTS.isdisjoint(lacking_resources(cause))
