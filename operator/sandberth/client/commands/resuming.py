"""Replaces the lost connection of a command whose output the wrapper stores (`store.sh`)."""

import asyncio
from collections import Counter

from sandberth.client import channels
from sandberth.client.commands.arguments import Command
from sandberth.client.commands.connections import Chunk, Stream
from sandberth.client.commands.containers import Container
from sandberth.client.commands.shells import Shell
from sandberth.client.commands.wrapper import WITHDRAWN, Wrapper
from sandberth.client.errors import ExecError, ExecInterrupted
from sandberth.kube.api import clock
from sandberth.kube.api.retries import backoff_seconds

# A command may print nothing for hours, so a connection that lasts this long counts as progress, as output does.
_MIN_STABLE_SECONDS = 5.0
_MAX_FAILED_FOLLOWERS = 2  # One failure proves nothing, because Kubernetes can drop a follower's last output.
_KILLED = 137


class Withdrawn(ExecInterrupted):
    """The connection was lost before the command started, and it never will. So it may be sent again."""


class Resumer:
    def __init__(self, container: Container, wrapped: Wrapper, shell: Shell) -> None:
        self.shell = shell  # The command's own shell, and later its newest follower.
        self.is_withdrawn = False
        self.has_wrapper_died = False  # The node has reported a failure of the command's own shell.
        self.has_connection_failed = False  # A stream has ended, and not because of its shell.
        self._container = container
        self._wrapper = wrapped
        self._own_shell = shell
        self._received_bytes: Counter[Stream] = Counter()
        self._failed_followers = 0  # Counted since the last output.
        self._attempts = 0  # Counted since the last progress.
        self._connected_at = 0.0
        self._gives_up_at = 0.0

    @property
    def has_found_no_result(self) -> bool:
        return self._failed_followers >= _MAX_FAILED_FOLLOWERS

    def record_output(self, chunk: Chunk) -> None:
        self._received_bytes[chunk.stream] += len(chunk.data)
        self._failed_followers = 0
        self._attempts = 0

    def record_status(self, content: bytes) -> None:
        """Take note of how the command's own shell or a follower has ended, without an end report."""
        try:
            exit_code = channels.exit_code_of(content)
        except ExecError:
            self.record_break()  # Kubernetes has ended the stream, which is not the shell's failure.
            return
        if exit_code == 0:
            self.record_break()  # Neither kind of shell ends like this, but a restarting kubelet reports it.
        elif self.shell is self._own_shell:
            self.has_wrapper_died = True
        elif exit_code == WITHDRAWN:
            self.is_withdrawn = True
        # A follower kills itself when its input ends, which says nothing about the stored output.
        elif exit_code != _KILLED:
            self._failed_followers += 1

    def record_break(self) -> None:
        self.has_connection_failed = True

    async def reconnect(self) -> None:
        """Replace `shell` with a new follower. Raises SandberthError if that fails for too long."""
        await self.shell.connection.aclose()
        remaining_seconds = await self._back_off()
        # Opening a shell needs a command to prepare for, but this one is never run.
        placeholder = Wrapper(Command(("true",), self._container.name))
        self.shell = await self._container.open_shell(placeholder, remaining_seconds)
        self._connected_at = clock.now()
        script = self._wrapper.follow_script(
            self._own_shell.preparation, self._received_bytes["stdout"], self._received_bytes["stderr"]
        )
        await self.shell.send(script)
        self.shell.socket.confirm_sent()

    async def remove_stored_output(self) -> None:
        await self._container.run_script(self._wrapper.release_script(self._own_shell.preparation))

    async def close(self) -> None:
        if self.shell is not self._own_shell:
            await self.shell.connection.aclose()

    async def _back_off(self) -> float:
        """Wait until the next attempt is due, and return the seconds that remain for it."""
        now = clock.now()
        # This counts from the first lost connection since the last progress.
        reconnect_seconds = self._container.sockets.requests.outages.reconnect_seconds
        was_stable = now - self._connected_at >= _MIN_STABLE_SECONDS
        if self._attempts == 0 or was_stable:
            self._attempts = 1
            self._gives_up_at = now + reconnect_seconds
            return reconnect_seconds
        delay_seconds = backoff_seconds(self._attempts, first_seconds=0.1, max_seconds=2.0)
        remaining_seconds = self._gives_up_at - now - delay_seconds
        if remaining_seconds <= 0:
            raise ExecInterrupted(f"every new connection broke too, for {reconnect_seconds:g} s")
        self._attempts += 1
        await asyncio.sleep(delay_seconds)
        return remaining_seconds
