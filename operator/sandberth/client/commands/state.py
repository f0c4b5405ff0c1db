"""Holds what is known about a running command. It does no I/O."""

from collections import deque
from typing import Literal, NoReturn

from sandberth.client.commands.connections import Chunk
from sandberth.core.errors import SandberthError

OutOfMemory = Literal["node", "sandbox-or-node"]


class ProcessState:
    """A command's unread output, and in the end either its exit code or an error."""

    def __init__(self, command: tuple[str, ...]) -> None:
        self.command = command
        self.unread: deque[Chunk] = deque()
        self.exit_code: int | None = None
        self.out_of_memory: OutOfMemory | None = None
        self.error: SandberthError | None = None

    @property
    def program(self) -> str:
        return self.command[0]

    @property
    def is_over(self) -> bool:
        return self.exit_code is not None or self.error is not None

    def finish(self, exit_code: int, out_of_memory: OutOfMemory | None = None) -> None:
        self.exit_code = exit_code
        self.out_of_memory = out_of_memory

    def fail(self, error: SandberthError) -> NoReturn:
        """Raise an error now and at every later read."""
        self.error = self.error or error
        raise self.error from None
