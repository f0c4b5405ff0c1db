"""Ends the processes of a wrapped command, by running `kill.sh` over another connection."""

import asyncio

from sandberth.client.commands.arguments import KillScope
from sandberth.client.commands.containers import SCRIPT_SECONDS, Container
from sandberth.client.commands.reports import Reports
from sandberth.client.commands.wrapper import DONE, HAS_ENDED, Preparation, Wrapper


class Killer:
    def __init__(self, container: Container, wrapped: Wrapper, preparation: Preparation, reports: Reports) -> None:
        self._container = container
        self._wrapper = wrapped
        self._shell_preparation = preparation
        self._reports = reports
        self._task: asyncio.Task[bytes | None] | None = None

    @property
    def has_started(self) -> bool:
        return self._task is not None

    @property
    def has_reached_container(self) -> bool:
        """Whether the script of `kill` has run, even if something in the container has killed it too."""
        return self._task is not None and self._task.done() and self._task.result() is not None

    @property
    def knows_wrapper_pid(self) -> bool:
        return self._preparation.has_pid

    async def kill(self, scope: KillScope, seconds: float = SCRIPT_SECONDS) -> bool:
        """Kill the command, once. Return whether that is confirmed within `seconds`."""
        if self._task is None:
            script = self._wrapper.kill_script(self._preparation, scope)
            self._task = asyncio.create_task(self._container.run_script(script, seconds))
        answer = await asyncio.shield(self._task)
        # Without the wrapper's process ID, the script may have missed a command that was just starting.
        return answer == DONE and self.knows_wrapper_pid

    async def terminate(self) -> bool | None:
        """Let the command clean up, and kill it. Return whether that is confirmed, or None if it was not running."""
        start = self._reports.start
        if start is None or self._reports.end is not None:
            return None
        scope = self._wrapper.command.kill
        script = self._wrapper.kill_script(self._preparation, scope, is_timeout=True, command_pid=start.pid)
        seconds = SCRIPT_SECONDS
        if self._preparation.stores_output:
            seconds = max(seconds, self._container.sockets.requests.outages.reconnect_seconds)
        answer = await self._container.run_script(script, seconds)
        if answer == HAS_ENDED:
            return None
        return answer == DONE

    @property
    def _preparation(self) -> Preparation:
        """The shell's preparation. With a terminal, the wrapper's process ID comes only from the start report."""
        if self._reports.start is None:
            return self._shell_preparation
        return self._shell_preparation._replace(pid=self._reports.start.wrapper_pid)
