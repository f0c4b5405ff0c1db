"""Drives a program without the wrapper: a command in an image that has no shell, or the one that `attach` joins."""

from sandberth.client import channels
from sandberth.client.commands.arguments import Command
from sandberth.client.commands.connections import Break, Chunk, ExecConnection, FinalStatus
from sandberth.client.commands.containers import Container
from sandberth.client.commands.inputs import InputWriter
from sandberth.client.commands.state import ProcessState
from sandberth.client.commands.supervising import Supervisor
from sandberth.client.errors import ExecError
from sandberth.kube.api.websocket import PingingWebSocket


class DirectDriver:
    def __init__(self, socket: PingingWebSocket, command: Command, container: Container | None) -> None:
        self.state = ProcessState(command.display_words)
        self._connection = ExecConnection(socket, self.state.program)
        self._supervisor = Supervisor(self.state, container, command.timeout_seconds)
        self.input = InputWriter(self._connection, self._send)
        self.takes_input = command.stdin

    async def start(self) -> None:
        self._supervisor.timer.start()

    async def abandon(self) -> None:
        await self._supervisor.timer.stop()

    async def read(self) -> None:
        async with self._supervisor.time_limit():
            match await self._connection.receive():
                case Chunk() as chunk:
                    self.state.unread.append(chunk)
                case FinalStatus(content):
                    await self._finish(content)
                case Break(symptom):
                    await self._supervisor.raise_if_timed_out()
                    await self._supervisor.interrupt(symptom)

    async def _send(self, message: bytes) -> None:
        async with self._supervisor.time_limit():
            await self._connection.send(message)

    async def _finish(self, status: bytes) -> None:
        try:
            exit_code = channels.exit_code_of(status)
        except channels.NotStarted as error:
            exit_code = error.exit_code
            self.state.unread.append(Chunk("stderr", f"{error}\n".encode()))
        except ExecError as error:
            await self._supervisor.interrupt(str(error))  # This always raises.
        await self._supervisor.finish(exit_code)
