"""Makes sure that an exit code is the command's own, and otherwise raises an error that names the cause."""

from contextlib import AbstractAsyncContextManager
from typing import NoReturn

from sandberth.client.commands.containers import SCRIPT_SECONDS, Container
from sandberth.client.commands.killing import Killer
from sandberth.client.commands.reservations import reserves_cpu
from sandberth.client.commands.state import OutOfMemory, ProcessState
from sandberth.client.commands.timeouts import Timer
from sandberth.client.errors import ExecError, ExecInterrupted, ExecTimeout, SandboxEnded, WrapperKilled

# The exit codes for SIGKILL and SIGTERM. They may mean that the whole container has ended, not only the command.
_SIGNAL_EXIT_CODES = frozenset({137, 143})


class Supervisor:
    """Checks a command's end against its timeout and its container.

    An image without a shell has no `killer`, and the caller of `attach` checks the `container` itself.
    """

    def __init__(
        self,
        state: ProcessState,
        container: Container | None,
        timeout_seconds: float | None,
        killer: Killer | None = None,
    ) -> None:
        self.timer = Timer(timeout_seconds, self._expire)
        self._state = state
        self._container = container
        self._killer = killer

    def time_limit(self) -> AbstractAsyncContextManager[None]:
        """Fail a read or write if the command times out meanwhile."""
        return self.timer.limit(self._state.fail)

    async def finish(self, exit_code: int, out_of_memory: OutOfMemory | None = None) -> None:
        if exit_code in _SIGNAL_EXIT_CODES and self._container and not await self._container.is_running():
            await self.interrupt(f"{self._state.program} was killed, and its container does not respond")
        await self.timer.stop()
        self._state.finish(exit_code, out_of_memory)

    async def interrupt(
        self, symptom: str, kill_seconds: float = SCRIPT_SECONDS, *, has_wrapper_failed: bool = False
    ) -> NoReturn:
        """Kill a command whose result is unknown, and raise its error.

        `has_wrapper_failed` says that the result is missing because of the wrapper, and not of a connection.
        """
        await self.timer.stop()
        if self._container is None:
            self._state.fail(ExecInterrupted(symptom))
        # A survivor in another process group could treat truncated input as complete.
        killed = self._killer is not None and await self._killer.kill("all", kill_seconds)
        # If the command could be killed, its container is still running, so do not wait for the container's status to
        # show an exit.
        ended = await self._container.ended_error(self._state.program, wait=not killed)
        # A node that shuts down kills the wrapper too, long before a status shows it. But it runs no kill script.
        is_container_running = self._killer is not None and self._killer.has_reached_container
        error_class = WrapperKilled if has_wrapper_failed and is_container_running else ExecInterrupted
        self._state.fail(ended or error_class.with_fate(symptom, killed=killed))

    async def raise_if_timed_out(self) -> None:
        if error := await self.timer.error():
            self._state.fail(error)

    async def timeout_error(self, *, killed: bool) -> ExecTimeout | SandboxEnded:
        if not killed and self._container is not None:
            ended = await self._container.ended_error(self._state.program, wait=False)
            if ended is not None:
                return ended
        return ExecTimeout(self._state.command, self.timer.seconds or 0.0, killed=killed, shares_cpu=self._shares_cpu())

    def _shares_cpu(self) -> bool:
        if self._container is None:
            return False
        spec = self._container.locator.last_read().manifest.get("spec") or {}
        return not reserves_cpu(spec, self._container.name)

    async def _expire(self) -> ExecError | None:
        """End a command whose time is up, and return the error for its caller. Return None if it has ended already."""
        killed = await self._killer.terminate() if self._killer else False
        if killed is None:
            return None
        return await self.timeout_error(killed=killed)
